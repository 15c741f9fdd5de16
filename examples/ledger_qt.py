"""A household ledger that syncs between your computers: `python ledger_qt.py`. `ledger.py` has its data.

It needs `pip install sqlmodel meshnode[qt]`. Two computers that both have entries can be paired at any time.
The parts of `meshnode.qt` pair, show the state of sync, resolve conflicts and undo. Try `meshnode --app ledger status`
while it runs.
"""

import sys
from collections.abc import Callable
from datetime import date
from decimal import Decimal
from functools import partial
from typing import Unpack

from ledger import BALANCES, LINES, Balance, Ledger, LedgerError, Line
from PySide6.QtCore import QDate, Qt
from PySide6.QtGui import QCloseEvent
from PySide6.QtWidgets import (
    QApplication,
    QComboBox,
    QDateEdit,
    QDialog,
    QDoubleSpinBox,
    QFormLayout,
    QHeaderView,
    QLabel,
    QLineEdit,
    QMainWindow,
    QPushButton,
    QSplitter,
    QTreeView,
)

from meshnode import BlockingNode, MeshError, Settings, qt

LABELS = {"account": "account", "transfer": "transfer", "leg": "leg", "leg.account_id": "account"}


def money(cents: int) -> str:
    return f"{Decimal(cents) / 100:,.2f}"


def amount_box(cents: int = 0) -> QDoubleSpinBox:
    return QDoubleSpinBox(maximum=99_999_999.99, value=cents / 100)


BALANCE_COLUMNS: dict[str, str | Callable[[Balance], object]] = {
    "Account": "name",
    "Balance": lambda balance: money(balance.cents),
}
LINE_COLUMNS: dict[str, str | Callable[[Line], object]] = {
    "Date": "day",
    "Memo": "memo",
    "From": "source",
    "To": "target",
    "Amount": lambda line: money(line.cents),
    "Cleared": lambda line: "✓" if line.cleared else "",
}


def table(model: qt.QueryModel, *, wide: int) -> QTreeView:
    """Return a view in which one column takes the spare width."""
    view = QTreeView()
    view.setRootIsDecorated(False)
    view.setModel(model)
    view.header().setStretchLastSection(False)
    view.header().setSectionResizeMode(QHeaderView.ResizeMode.ResizeToContents)
    view.header().setSectionResizeMode(wide, QHeaderView.ResizeMode.Stretch)
    return view


class Window(QMainWindow):
    """The accounts, the transfers and the state of sync."""

    def __init__(self, **settings: Unpack[Settings]) -> None:
        super().__init__()
        self.setWindowTitle("Ledger")
        self.node = BlockingNode.open(app="ledger", control=True, **settings)
        self.ledger = Ledger(self.node)
        self.worker = qt.Worker(self)
        db = self.ledger.db
        self.balances = qt.QueryModel(db, BALANCES, columns=BALANCE_COLUMNS, key="name", row=Balance, parent=self)
        self.lines = qt.QueryModel(db, LINES, columns=LINE_COLUMNS, row=Line, parent=self)
        self.history = qt.UndoActions(db, self.worker)
        self.sync = qt.StatusIndicator(self.node, labels=LABELS, role="authority")
        self.lay_out()

    def lay_out(self) -> None:
        self.resize(860, 420)
        self.transfers = table(self.lines, wide=1)
        self.setCentralWidget(panes := QSplitter())
        panes.addWidget(table(self.balances, wide=0))
        panes.addWidget(self.transfers)
        panes.setSizes([220, 640])
        self.statusBar().addPermanentWidget(self.sync, 1)

        tools = self.addToolBar("Ledger")
        tools.setMovable(False)
        tools.addAction("New account…", lambda: NewAccount(self).open())
        tools.addAction("New transfer…", lambda: NewTransfer(self).open())
        tools.addSeparator()
        self.line_actions = [
            tools.addAction("Change amount…", lambda: ChangeAmount(self, self.selected()).open()),
            tools.addAction("Toggle cleared", self.toggle_cleared),
            tools.addAction("Delete", self.delete),
        ]
        tools.addSeparator()
        tools.addActions([self.history.undo, self.history.redo])
        self.transfers.selectionModel().selectionChanged.connect(self.enable_actions)
        self.enable_actions()

    def accounts(self) -> list[str]:
        return [self.balances.row(self.balances.index(at, 0)).name for at in range(self.balances.rowCount())]

    def selected(self) -> Line:
        line: Line = self.lines.row(self.transfers.selectionModel().selectedRows()[0])
        return line

    def enable_actions(self) -> None:
        for action in self.line_actions:
            action.setEnabled(self.transfers.selectionModel().hasSelection())

    def toggle_cleared(self) -> None:
        line = self.selected()
        self.worker.start(partial(self.ledger.set_cleared, line.id, not line.cleared))

    def delete(self) -> None:
        self.worker.start(partial(self.ledger.delete_transfer, self.selected().id))

    def closeEvent(self, event: QCloseEvent) -> None:
        self.worker.wait()  # for the changes that the user has made
        self.ledger.close()
        self.node.close()


class Dialog(QDialog):
    """A form that stays open, with what the user typed, until it has been saved."""

    def __init__(self, main: Window, title: str) -> None:
        super().__init__(main)
        self.setWindowTitle(title)
        self.setMinimumWidth(420)
        self.setAttribute(Qt.WidgetAttribute.WA_DeleteOnClose)
        self.main, self.form = main, QFormLayout(self)
        self.message = QLabel(textFormat=Qt.TextFormat.PlainText, wordWrap=True)  # it may quote the user's text

    def add_button(self, save: Callable[[], object]) -> None:
        self.form.addRow(button := QPushButton("Save"))
        self.form.addRow(self.message)
        button.clicked.connect(lambda: save())

    def start(self, work: Callable[[], object]) -> None:
        self.setEnabled(False)
        self.main.worker.start(work, lambda _: self.accept(), self.tell)

    def tell(self, text: str) -> None:
        self.setEnabled(True)
        self.message.setText(text)

    def reject(self) -> None:
        if self.isEnabled():  # stay open until the work has reported its result
            super().reject()


class NewAccount(Dialog):
    def __init__(self, main: Window) -> None:
        super().__init__(main, "New account")
        self.name = QLineEdit()
        self.form.addRow("Name", self.name)
        self.add_button(self.save)

    def save(self) -> None:
        self.start(partial(self.main.ledger.add_account, self.name.text().strip()))


class NewTransfer(Dialog):
    def __init__(self, main: Window) -> None:
        super().__init__(main, "New transfer")
        self.day, self.memo, self.amount = QDateEdit(QDate.currentDate()), QLineEdit(), amount_box()
        self.day.setCalendarPopup(True)
        self.day.setDisplayFormat("yyyy-MM-dd")
        self.source, self.target = QComboBox(), QComboBox()
        for choice in self.source, self.target:
            choice.addItems(main.accounts())
        self.form.addRow("Date", self.day)
        self.form.addRow("Memo", self.memo)
        self.form.addRow("From", self.source)
        self.form.addRow("To", self.target)
        self.form.addRow("Amount", self.amount)
        self.add_button(self.save)

    def save(self) -> None:
        # Read the widgets here, because the worker thread must not touch them.
        day = date.fromisoformat(self.day.date().toString(Qt.DateFormat.ISODate))
        memo, cents = self.memo.text(), round(self.amount.value() * 100)
        source, target = self.source.currentText(), self.target.currentText()
        self.start(partial(self.main.ledger.add_transfer, day, memo, source, target, cents))


class ChangeAmount(Dialog):
    def __init__(self, main: Window, line: Line) -> None:
        super().__init__(main, "Change amount")
        self.line, self.amount = line, amount_box(line.cents)
        self.form.addRow("Amount", self.amount)
        self.add_button(self.save)

    def save(self) -> None:
        self.start(partial(self.main.ledger.set_amount, self.line.id, round(self.amount.value() * 100)))


if __name__ == "__main__":
    application = QApplication(sys.argv)
    try:
        window = Window()
    except LedgerError as error:
        sys.exit(str(error))
    except MeshError as error:  # for example, the ledger is already open
        sys.exit(error.text)
    window.show()
    sys.exit(application.exec())
