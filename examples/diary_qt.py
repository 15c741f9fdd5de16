"""A diary that syncs between your computers: `python diary_qt.py`. It needs `pip install PySide6-Essentials`.

It works from the first launch, and two computers that both have entries can be paired at any time. The node runs on its
own thread, and a queued signal brings its callbacks to the GUI thread. Try `meshnode --app diary status` with it.
"""

import sys
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from datetime import date, datetime
from functools import partial
from threading import Thread
from typing import Unpack
from uuid import UUID, uuid4

from PySide6.QtCore import QSignalBlocker, Qt, QTimer, Signal
from PySide6.QtGui import QCloseEvent
from PySide6.QtWidgets import (
    QApplication,
    QDialog,
    QHBoxLayout,
    QLabel,
    QLineEdit,
    QListWidget,
    QMainWindow,
    QPlainTextEdit,
    QPushButton,
    QVBoxLayout,
    QWidget,
)

from meshnode import BlockingNode, ConflictView, Home, MeshError, Settings, Status, app_home

APP = "diary"
PAUSE_MS = 1000  # each save logs the whole text, so save after a pause in typing


@dataclass
class Entry:
    """A row of `entries`. Random IDs keep the entries of separately used devices apart."""

    id: UUID = field(default_factory=uuid4)
    day: date = field(default_factory=lambda: datetime.now().astimezone().date())
    title: str = ""
    text: str = ""


def label(text: str = "") -> QLabel:
    """Return a label that never interprets its text as HTML, because other devices write some of it."""
    widget = QLabel(text)
    widget.setTextFormat(Qt.TextFormat.PlainText)
    widget.setWordWrap(True)
    return widget


def button(text: str, action: Callable[[], object]) -> QPushButton:
    widget = QPushButton(text.replace("&", "&&"))  # a single ampersand would mark a shortcut
    widget.setAutoDefault(False)
    widget.clicked.connect(lambda: action())
    return widget


def column(*widgets: QWidget) -> QVBoxLayout:
    layout = QVBoxLayout()
    for widget in widgets:
        layout.addWidget(widget)
    return layout


def sync_text(status: Status) -> str:
    """Summarize the state of sync in a few words."""
    peers = [peer for peer in status.peers if not peer.retired]
    connected = [peer for peer in peers if peer.linked]
    if not peers:
        return "Only on this computer"
    if not connected:
        return "Offline: changes will sync later"
    names = ", ".join(peer.name for peer in connected)
    busy = any(peer.behind or peer.ahead for peer in connected)
    return f"Syncing with {names}…" if busy else f"Up to date with {names}"


class Window(QMainWindow):
    """The list of entries, the editor and the sync indicator."""

    posted = Signal(object)  # runs a function on the GUI thread

    def __init__(self, app: str = APP, **settings: Unpack[Settings]) -> None:
        super().__init__()
        self.posted.connect(self.run_posted, Qt.ConnectionType.QueuedConnection)
        first_launch = not Home(app_home(app)).founded
        self.node = BlockingNode.open(app=app, control=True, deliver=self.posted.emit, **settings)
        self.entries = self.node.table("entries", Entry).create(key="id", merge={"text": "text"})
        self.listed: list[Entry] = []
        self.shown: Entry | None = None  # the entry as the editor loaded it
        self.pause = QTimer(self, interval=PAUSE_MS, singleShot=True)
        self.pause.timeout.connect(self.reload)
        self.lay_out()
        self.welcome.setVisible(first_launch)
        self.changes = self.entries.on_changes(lambda _: self.refresh(), failed=self.show_error)
        self.timer = QTimer(self, interval=500)
        self.timer.timeout.connect(self.show_sync)
        self.timer.start()
        self.reload()
        self.show_sync()

    def lay_out(self) -> None:
        self.setWindowTitle("Diary")
        self.resize(720, 420)
        self.welcome = label("Welcome! Choose New to write. Choose Pair, now or later, to sync another computer.")
        self.list, self.title, self.text = QListWidget(), QLineEdit(placeholderText="Title"), QPlainTextEdit()
        self.list.currentRowChanged.connect(self.open_entry)
        self.title.textEdited.connect(lambda _: self.pause.start())
        self.text.textChanged.connect(self.pause.start)
        actions = QHBoxLayout()
        for text, action in (("New", self.add), ("Delete", self.delete), ("Pair…", lambda: Pairing(self).open())):
            actions.addWidget(button(text, action))
        side, panes, page = column(self.list), QHBoxLayout(), column(self.welcome)
        side.addLayout(actions)
        panes.addLayout(side, 1)
        panes.addLayout(column(self.title, self.text), 2)
        page.addLayout(panes)
        self.setCentralWidget(central := QWidget())
        central.setLayout(page)
        self.sync, self.conflicts = label(), button("", self.choose_version)
        self.statusBar().addWidget(self.sync, 1)
        self.statusBar().addPermanentWidget(self.conflicts)

    def run_posted(self, call: Callable[[], object]) -> None:
        call()

    def show_error(self, error: MeshError) -> None:
        self.statusBar().showMessage(str(error), 10_000)

    def show_sync(self) -> None:
        status = self.node.status()
        count = status.conflicts.certain + status.conflicts.possible
        self.sync.setText(sync_text(status))
        self.conflicts.setText(f"Conflicts: {count}")
        self.conflicts.setVisible(count > 0)

    def refresh(self) -> None:
        if not self.pause.isActive():  # otherwise the pause in typing will
            self.reload()

    def open_entry(self, row: int) -> None:
        if row >= 0:  # Qt is still using the list's items, so rebuild it later
            QTimer.singleShot(0, self, partial(self.reload, self.listed[row].id))

    def reload(self, select: UUID | None = None) -> None:
        """Save the editor, read the entries again, and keep the selection."""
        if not self.save():
            return
        select = select or (self.shown.id if self.shown else None)
        self.listed = sorted(self.entries.rows(), key=lambda entry: (entry.day, entry.title), reverse=True)
        row = next((row for row, entry in enumerate(self.listed) if entry.id == select), -1)
        with QSignalBlocker(self.list):
            self.list.clear()
            self.list.addItems([f"{entry.day}  {entry.title or '(untitled)'}" for entry in self.listed])
            self.list.setCurrentRow(row)
        self.select(row)
        if self.listed:
            self.welcome.hide()

    def select(self, row: int) -> None:
        """Load an entry. Unchanged fields are left alone, so that the cursor stays in place."""
        self.shown = self.listed[row] if row >= 0 else None
        entry = self.shown or Entry()
        if self.title.text() != entry.title:
            self.title.setText(entry.title)
        if self.text.toPlainText() != entry.text:
            cursor, position = self.text.textCursor(), self.text.textCursor().position()
            with QSignalBlocker(self.text):
                self.text.setPlainText(entry.text)
            cursor.setPosition(min(position, len(entry.text)))
            self.text.setTextCursor(cursor)
        for editor in (self.title, self.text):
            editor.setEnabled(self.shown is not None)

    def save(self) -> bool:
        """Write what was typed, and return whether it is saved. `base` merges in the edits that arrived meanwhile."""
        self.pause.stop()
        if self.shown:
            edited = replace(self.shown, title=self.title.text(), text=self.text.toPlainText())
            try:
                if edited != self.shown:
                    self.entries.upsert(edited, base=self.shown)
            except MeshError as error:
                self.show_error(error)
                return False
            self.shown = edited
        return True

    def add(self) -> None:
        self.entries.upsert(entry := Entry())
        self.reload(entry.id)
        self.title.setFocus()

    def delete(self) -> None:
        if entry := self.shown:
            self.select(-1)
            self.entries.delete(entry.id)
            self.reload()

    def choose_version(self) -> None:
        for conflict in self.node.conflicts()[:1]:
            ConflictChoice(self, conflict).open()

    def closeEvent(self, event: QCloseEvent) -> None:
        if not self.save():
            event.ignore()
            return
        self.timer.stop()
        self.changes.cancel()
        self.node.close()


class Pairing(QDialog):
    """One computer creates an invite, and the other joins with it. Both keep their entries."""

    def __init__(self, diary: Window) -> None:
        super().__init__(diary)
        self.diary = diary
        self.setWindowTitle("Pair")
        self.setMinimumWidth(440)
        self.setAttribute(Qt.WidgetAttribute.WA_DeleteOnClose)
        self.message = label("Create an invite on one computer and paste it on the other. Both keep their entries.")
        self.invite = QLineEdit(placeholderText="Invite")
        invite_button = button("Create an invite", self.create_invite)
        self.setLayout(column(self.message, invite_button, self.invite, button("Join with this invite", self.join)))

    def create_invite(self) -> None:
        try:
            self.invite.setText(self.diary.node.invite().invite)
        except MeshError as error:  # only the computer that invited the others may invite
            self.message.setText(str(error))
        else:
            self.invite.selectAll()
            self.message.setText("Paste this on the other computer. Keep it secret: anyone who has it can join.")

    def join(self) -> None:
        self.setEnabled(False)
        self.message.setText("Pairing…")
        Thread(target=self.join_in_background, args=[self.invite.text().strip()], daemon=True).start()

    def join_in_background(self, invite: str) -> None:
        """Finding the other computer can take a while. Tables and subscriptions stay valid afterwards."""
        try:
            self.diary.node.join(invite)
        except MeshError as error:
            self.diary.posted.emit(partial(self.show_failure, error))
        else:
            self.diary.posted.emit(self.accept)

    def show_failure(self, error: MeshError) -> None:
        self.setEnabled(True)
        self.message.setText(str(error))

    def reject(self) -> None:
        if self.isEnabled():  # stay open until a join has reported its result
            super().reject()


class ConflictChoice(QDialog):
    """Shows two concurrent versions and keeps the chosen one."""

    def __init__(self, diary: Window, conflict: ConflictView) -> None:
        super().__init__(diary)
        self.diary, self.conflict = diary, conflict
        self.setWindowTitle("Choose a version")
        self.setAttribute(Qt.WidgetAttribute.WA_DeleteOnClose)
        self.message = label(f"Two computers changed the {conflict.column or 'entry'}. Which version do you want?")
        page, versions = column(self.message), QHBoxLayout()
        for side in (conflict.ours, conflict.theirs):
            value = side.value
            if conflict.column is None:  # one side deleted the entry, and the other's value has the edited fields
                value = "\n".join(map(str, value.values())) if isinstance(value, dict) else "(deleted)"
            keep = button(f"Keep the version of {side.name}", partial(self.keep, side.site))
            versions.addLayout(column(QPlainTextEdit(str(value), readOnly=True), keep))
        page.addLayout(versions)
        self.setLayout(page)

    def keep(self, site: str) -> None:
        try:
            self.diary.node.resolve_conflict(self.conflict.id, prefer=site)
        except MeshError as error:  # the other computer may have decided first
            self.message.setText(str(error))
        else:
            self.diary.show_sync()
            self.accept()


if __name__ == "__main__":
    application = QApplication(sys.argv)
    window = Window()
    window.show()
    sys.exit(application.exec())
