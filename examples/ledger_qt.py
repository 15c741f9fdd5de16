"""A household ledger that syncs between your computers: `python ledger_qt.py`. `ledger.py` has its data.

It needs `pip install sqlmodel PySide6-Essentials`. Two computers that both have entries can be paired at any time.
While the window is open, the GUI thread never waits: a worker thread makes every call that can, and a queued signal
brings back its results and the node's callbacks. Try `meshnode --app ledger status` while it runs.
"""

import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import date
from decimal import Decimal
from functools import partial
from typing import Any, Unpack

from ledger import Balance, Ledger, LedgerError, Line
from PySide6.QtCore import QDate, Qt, Signal
from PySide6.QtGui import QCloseEvent, QKeySequence
from PySide6.QtWidgets import (
    QApplication,
    QComboBox,
    QDateEdit,
    QDialog,
    QDoubleSpinBox,
    QFormLayout,
    QHBoxLayout,
    QHeaderView,
    QLabel,
    QLineEdit,
    QMainWindow,
    QPlainTextEdit,
    QPushButton,
    QTreeWidget,
    QTreeWidgetItem,
    QVBoxLayout,
    QWidget,
)
from sqlalchemy.exc import DBAPIError

from meshnode import (
    BlockingNode,
    CardSide,
    ConflictCard,
    MemberView,
    MeshError,
    PairingState,
    RevertReport,
    Settings,
    SettleReceipt,
    SyncStatus,
)

COLORS = {"up to date": "seagreen", "syncing": "steelblue", "needs attention": "darkorange"}
RIGHT = Qt.AlignmentFlag.AlignRight | Qt.AlignmentFlag.AlignVCenter


def money(cents: int) -> str:
    return f"{Decimal(cents) / 100:,.2f}"


def label(text: str = "", **properties: Any) -> QLabel:
    """Return a label that never interprets its text as HTML, because users and other devices write some of it."""
    return QLabel(text, textFormat=Qt.TextFormat.PlainText, wordWrap=True, **properties)


def button(text: str, action: Callable[[], object]) -> QPushButton:
    widget = QPushButton(text.replace("&", "&&"))  # a single ampersand would mark a shortcut
    widget.clicked.connect(lambda: action())
    return widget


def amount_box(cents: int = 0) -> QDoubleSpinBox:
    return QDoubleSpinBox(maximum=99_999_999.99, value=cents / 100)


class Table(QTreeWidget):
    """Rows of plain text. One column has amounts, and one takes the spare width."""

    def __init__(self, *headings: str, amounts: int, wide: int) -> None:
        super().__init__()
        self.setRootIsDecorated(False)
        self.amounts = amounts
        self.setHeaderLabels(headings)
        self.headerItem().setTextAlignment(amounts, RIGHT)
        self.setStyleSheet("QTreeView::item { padding: 3px 6px }")
        self.header().setStretchLastSection(False)
        self.header().setSectionResizeMode(QHeaderView.ResizeMode.ResizeToContents)
        self.header().setSectionResizeMode(wide, QHeaderView.ResizeMode.Stretch)

    def add_row(self, *cells: str) -> QTreeWidgetItem:
        item = QTreeWidgetItem(self, cells)
        item.setTextAlignment(self.amounts, RIGHT)
        return item


class Window(QMainWindow):
    """The accounts, the transfers and the state of sync."""

    posted = Signal(object)  # runs a function on the GUI thread

    def __init__(self, **settings: Unpack[Settings]) -> None:
        super().__init__()
        self.setWindowTitle("Ledger")
        self.posted.connect(self.run_posted, Qt.ConnectionType.QueuedConnection)
        self.worker = ThreadPoolExecutor(max_workers=1)  # one, so that changes and undos keep their order
        self.node = BlockingNode.open(app="ledger", control=True, deliver=self.posted.emit, **settings)
        self.ledger = Ledger(self.node)
        self.accounts: list[str] = []
        self.lay_out()
        # These report this device's changes too, so nothing else refreshes the window.
        self.ledger.on_balances(self.show_balances)
        self.ledger.on_lines(self.show_lines)
        self.node.on_status(self.show_status)

    def lay_out(self) -> None:
        self.resize(860, 420)
        self.balances = Table("Account", "Balance", amounts=1, wide=0)
        self.lines = Table("Date", "Memo", "From", "To", "Amount", "Cleared", amounts=4, wide=1)
        panes = QHBoxLayout()
        panes.addWidget(self.balances, 1)
        panes.addWidget(self.lines, 3)
        self.welcome = label("Add two accounts to record a transfer, or pair with a computer that has some.")
        self.setCentralWidget(central := QWidget())
        page = QVBoxLayout(central)
        page.addWidget(self.welcome)
        page.addLayout(panes, 1)
        self.welcome.hide()

        tools = self.addToolBar("Ledger")
        tools.setMovable(False)
        tools.toggleViewAction().setVisible(False)
        tools.addAction("New account…", lambda: NewAccount(self).open())
        tools.addAction("New transfer…", lambda: NewTransfer(self).open())
        tools.addSeparator()
        self.line_actions = [
            tools.addAction("Change amount…", lambda: ChangeAmount(self, self.selected()).open()),
            tools.addAction("Toggle cleared", self.toggle_cleared),
            tools.addAction("Delete", lambda: self.start(partial(self.ledger.delete_transfer, self.selected().id))),
        ]
        tools.addSeparator()
        undo = tools.addAction("Undo", lambda: self.start(self.ledger.db.undo, self.show_undone))
        undo.setShortcut(QKeySequence.StandardKey.Undo)
        redo = tools.addAction("Redo", lambda: self.start(self.ledger.db.redo))
        redo.setShortcut(QKeySequence.StandardKey.Redo)
        tools.addAction("Pair…", lambda: Pairing(self).open())
        tools.addAction("Devices…", lambda: self.start(self.node.members, lambda found: Devices(self, found).open()))
        self.lines.itemSelectionChanged.connect(self.enable_actions)
        self.enable_actions()

        self.light, self.sync = QLabel("●"), QLabel(textFormat=Qt.TextFormat.PlainText)
        self.resolve = button("Resolve…", lambda: self.start(self.first_card, self.show_card))
        for widget in self.light, self.sync, self.resolve:
            self.statusBar().addPermanentWidget(widget)
        self.resolve.hide()

    def start(
        self,
        work: Callable[[], object],
        done: Callable[[Any], object] = lambda _: None,
        failed: Callable[[str], object] | None = None,
    ) -> None:
        """Run `work` on the worker thread. Then, on the GUI thread, pass on its result or why it failed."""

        def finish(future: Future[object]) -> None:
            try:
                result = future.result()
            except (LedgerError, MeshError, DBAPIError) as error:
                (failed or self.tell)(user_text(error))
            else:
                done(result)

        self.worker.submit(work).add_done_callback(lambda future: self.posted.emit(partial(finish, future)))

    def run_posted(self, call: Callable[[], object]) -> None:
        call()

    def tell(self, text: str) -> None:
        self.statusBar().showMessage(text, 10_000)

    def show_balances(self, balances: list[Balance]) -> None:
        self.accounts = [each.name for each in balances]
        self.welcome.setVisible(len(balances) < 2)
        self.balances.clear()
        for each in balances:
            self.balances.add_row(each.name, money(each.cents))

    def show_lines(self, lines: list[Line]) -> None:
        """Fill the table again, and keep its selection and scroll position."""
        selected = self.selected().id if self.lines.selectedItems() else None
        position = self.lines.verticalScrollBar().value()
        self.lines.clear()
        for line in lines:
            cleared = "✓" if line.cleared else ""
            item = self.lines.add_row(str(line.day), line.memo, line.source, line.target, money(line.cents), cleared)
            item.setData(0, Qt.ItemDataRole.UserRole, line)
            if line.id == selected:
                self.lines.setCurrentItem(item)
        self.lines.doItemsLayout()  # gives the scroll bar its range
        self.lines.verticalScrollBar().setValue(position)

    def show_status(self, status: SyncStatus) -> None:
        self.light.setStyleSheet(f"color: {COLORS[status.state]}")
        self.sync.setText(status.text)
        self.resolve.setVisible(status.conflicts > 0)

    def show_undone(self, report: RevertReport) -> None:
        self.tell(" ".join(["Undone.", *report.warnings]))

    def selected(self) -> Line:
        line: Line = self.lines.selectedItems()[0].data(0, Qt.ItemDataRole.UserRole)
        return line

    def enable_actions(self) -> None:
        for action in self.line_actions:
            action.setEnabled(bool(self.lines.selectedItems()))

    def toggle_cleared(self) -> None:
        line = self.selected()
        self.start(partial(self.ledger.set_cleared, line.id, not line.cleared))

    def first_card(self) -> list[ConflictCard]:
        """Return the newest conflict's card, if any. It also covers the other conflicts of the same transactions."""
        return self.node.explain_conflicts([conflict.id for conflict in self.node.conflicts()[:1]])

    def show_card(self, cards: list[ConflictCard]) -> None:
        for card in cards:
            Conflict(self, card).open()

    def closeEvent(self, event: QCloseEvent) -> None:
        self.worker.shutdown()  # finishes the changes that the user has made
        self.ledger.close()
        self.node.close()


class Dialog(QDialog):
    """A form that stays open, with what the user typed, until its work has succeeded."""

    def __init__(self, main: Window, title: str) -> None:
        super().__init__(main)
        self.setWindowTitle(title)
        self.setMinimumWidth(420)
        self.setAttribute(Qt.WidgetAttribute.WA_DeleteOnClose)
        self.main, self.form, self.message = main, QFormLayout(), label()
        self.page = QVBoxLayout(self)
        self.page.addLayout(self.form, 1)
        self.page.addWidget(self.message)

    def start(self, work: Callable[[], object], done: Callable[[Any], object] | None = None) -> None:
        """Disable the form while `work` runs. Without `done`, success closes it."""
        self.message.clear()
        self.setEnabled(False)
        self.main.start(work, done or (lambda _: self.accept()), self.tell)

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
        self.form.addRow(button("Save", self.save))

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
            choice.addItems(main.accounts)
        self.form.addRow("Date", self.day)
        self.form.addRow("Memo", self.memo)
        self.form.addRow("From", self.source)
        self.form.addRow("To", self.target)
        self.form.addRow("Amount", self.amount)
        self.form.addRow(button("Save", self.save))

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
        self.form.addRow(button("Save", self.save))

    def save(self) -> None:
        self.start(partial(self.main.ledger.set_amount, self.line.id, round(self.amount.value() * 100)))


class Pairing(Dialog):
    """Either side of pairing. Its calls return at once, so they need no worker thread."""

    def __init__(self, main: Window) -> None:
        super().__init__(main, "Pair")
        self.pairing = pairing = main.node.pairing(self.show_state)
        self.finished.connect(lambda: pairing.close())
        self.invite = QLineEdit(placeholderText="Invite")
        self.form.addRow(label("Invite from one computer and join from the other. Both keep their entries."))
        # An authority can invite and remove computers in its turn.
        self.form.addRow(
            button("Invite a nearby computer", partial(pairing.invite_nearby, role="authority")),
            button("Join a nearby computer", pairing.join_nearby),
        )
        self.form.addRow(
            button("Create an invite", partial(pairing.invite, role="authority")),
            join := button("Join with this invite", lambda: pairing.join(self.invite.text())),
        )
        join.setDefault(True)
        self.form.addRow(self.invite)
        self.answers = button("Yes", partial(pairing.answer, True)), button("No", partial(pairing.answer, False))
        for answer in self.answers:
            self.page.addWidget(answer)
        self.show_state(pairing.state)

    def show_state(self, state: PairingState) -> None:
        self.tell(state.text)
        for answer in self.answers:
            answer.setVisible(state.is_question)
        if state.invite:
            self.invite.setText(state.invite)
            self.invite.selectAll()
            self.invite.setFocus()
        if state.step == "paired":
            self.main.tell(state.text)
            self.accept()


class Devices(Dialog):
    def __init__(self, main: Window, members: list[MemberView]) -> None:
        super().__init__(main, "Devices")
        self.form.addRow(label("A computer that is removed keeps its entries, and can be paired again."))
        for each in members:
            if not each.retired:
                work = main.node.leave if each.own else partial(main.node.retire, each.site)
                remove = button(
                    "Unpair this computer" if each.own else f"Remove {each.name}", partial(self.start, work)
                )
                remove.setAutoDefault(False)
                self.form.addRow(remove)


class Conflict(Dialog):
    """One card: what each device did, and a button for each choice."""

    def __init__(self, main: Window, card: ConflictCard) -> None:
        super().__init__(main, "Resolve a conflict")
        self.card = card
        self.resize(680, 440)
        self.form.addRow(label(card.title, styleSheet="font-weight: bold"))
        self.form.addRow(label(card.summary))
        self.form.addRow(sides := QHBoxLayout())
        for side in card.sides:
            sides.addWidget(QPlainTextEdit(describe(side), readOnly=True))
        for choice in card.choices:
            if choice.name != "value":  # typing the amount of one leg would unbalance its transfer
                choose = button(choice.label, partial(self.choose, choice.name))
                choose.setAutoDefault(False)  # so that Enter decides nothing
                choose.setEnabled(not choice.unavailable)
                choose.setMinimumWidth(170)
                self.form.addRow(choose, label(choice.unavailable or choice.effect))

    def choose(self, name: str) -> None:
        self.start(partial(self.main.node.settle_conflicts, self.card.conflicts, choice=name), self.show_receipts)

    def show_receipts(self, receipts: list[SettleReceipt]) -> None:
        if refusals := [receipt.text for receipt in receipts if not receipt.settled]:
            self.tell("\n".join(refusals))  # the other computer may have decided first
        else:
            self.accept()


def describe(side: CardSide) -> str:
    fields = (f"{each.column}: {''.join(part.text for part in each.parts) or each.note}" for each in side.fields)
    return "\n".join(filter(None, [side.heading + (" (shown now)" if side.shown else ""), *fields, side.note]))


def user_text(error: Exception) -> str:
    if isinstance(error, MeshError):
        return error.text
    return str(error.orig if isinstance(error, DBAPIError) else error)


if __name__ == "__main__":
    application = QApplication(sys.argv)
    try:
        window = Window()
    except (LedgerError, MeshError) as error:  # for example, the ledger is already open
        sys.exit(user_text(error))
    window.show()
    sys.exit(application.exec())
