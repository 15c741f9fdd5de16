"""The dialog that lists, removes and pairs devices."""

from collections.abc import Callable
from functools import partial

from PySide6.QtCore import Qt
from PySide6.QtWidgets import (
    QDialog,
    QDialogButtonBox,
    QGridLayout,
    QHBoxLayout,
    QLineEdit,
    QListWidget,
    QListWidgetItem,
    QVBoxLayout,
    QWidget,
)

from meshnode import BlockingNode, MemberView, PairingState
from meshnode.qt.threads import Worker, keep_while, on_window
from meshnode.qt.widgets import button, heading, label


class DevicesDialog(QDialog):
    """Lists the paired devices, removes one, and serves either side of pairing. Show it with `open`.

    A device that this one invites gets the `role`. With "authority", it can invite and remove others in its turn.
    """

    def __init__(self, node: BlockingNode, parent: QWidget | None = None, *, role: str = "member") -> None:
        super().__init__(parent)
        self.setWindowTitle("Devices")
        self.setAttribute(Qt.WidgetAttribute.WA_DeleteOnClose)
        self._node, self._worker = node, Worker(self)
        self._pairing = pairing = node.pairing(on_window(self, self._show_pairing))
        self._on_answer: Callable[[bool], object] = pairing.answer
        self._lay_out(role)
        self.destroyed.connect(lambda: pairing.close())
        keep_while(self, node.on_status(on_window(self, lambda _: self._refresh())))

    def _lay_out(self, role: str) -> None:
        self.resize(560, 360)
        self._list = QListWidget()
        self._list.setAccessibleName("Devices")
        self._list.setMinimumHeight(70)
        self._list.currentRowChanged.connect(self._enable_remove)
        self._remove = button("Remove…", self._ask_to_remove)
        self._remove.setEnabled(False)
        self._invite = QLineEdit(placeholderText="Invite")
        self._invite.setAccessibleName("Invite")
        self._invite.returnPressed.connect(self._join)
        self._message = label()
        self._answers = [button(text, partial(self._answer, text == "Yes")) for text in ("Yes", "No")]
        close = QDialogButtonBox(QDialogButtonBox.StandardButton.Close)
        close.button(QDialogButtonBox.StandardButton.Close).setAutoDefault(False)
        close.rejected.connect(self.reject)

        ways = QGridLayout()
        ways.addWidget(button("Invite a nearby device", partial(self._pairing.invite_nearby, role=role)), 0, 0)
        ways.addWidget(button("Join a nearby device", self._pairing.join_nearby), 0, 1)
        ways.addWidget(button("Create an invite", partial(self._pairing.invite, role=role)), 1, 0)
        ways.addWidget(button("Join with this invite", self._join), 1, 1)
        ways.addWidget(self._invite, 2, 0, 1, 2)
        last_row = QHBoxLayout()
        for widget in *self._answers, close:
            last_row.addWidget(widget)
        page = QVBoxLayout(self)
        page.addWidget(self._list, 1)
        page.addWidget(self._remove, alignment=Qt.AlignmentFlag.AlignLeft)
        page.addWidget(heading("Add a device"))
        page.addWidget(label("Invite on a device that you already use, and join on the new one. Both keep their data."))
        page.addLayout(ways)
        page.addWidget(self._message)
        page.addLayout(last_row)
        self._say("")

    def _say(self, text: str, on_answer: Callable[[bool], object] | None = None) -> None:
        """Show a message, or with `on_answer` a question."""
        self._message.setText(text)
        self._on_answer = on_answer or self._on_answer
        for each in self._answers:
            each.setVisible(on_answer is not None)
        if on_answer is not None:
            self._answers[-1].setFocus()

    def _answer(self, yes: bool) -> None:
        self._say("")
        self._on_answer(yes)

    # --- Pairing

    def _join(self) -> None:
        self._pairing.join(self._invite.text().strip())

    def _show_pairing(self, state: PairingState) -> None:
        def answer(yes: bool) -> None:
            if self._pairing.state is state:  # the node may have reported another question since
                self._pairing.answer(yes)

        self._say(state.text, answer if state.is_question else None)
        if state.invite:
            self._invite.setText(state.invite)
            self._invite.selectAll()
            self._invite.setFocus()
        if state.step == "paired":
            self._invite.clear()
            self._refresh()

    # --- The list

    def _refresh(self) -> None:
        self._worker.start(self._node.members, self._show_members, self._say)

    def _show_members(self, members: list[MemberView]) -> None:
        selected = self._selected()
        self._list.clear()
        for member in (each for each in members if not each.retired):
            state = "this device" if member.own else "connected" if member.linked else "not connected"
            item = QListWidgetItem(f"{member.name} ({state})", self._list)
            item.setData(Qt.ItemDataRole.UserRole, member)
            if selected and member.site == selected.site:
                self._list.setCurrentItem(item)
        self._enable_remove()

    def _selected(self) -> MemberView | None:
        item = self._list.currentItem()
        return item.data(Qt.ItemDataRole.UserRole) if item else None

    def _enable_remove(self) -> None:
        self._remove.setEnabled(self._selected() is not None and self._list.count() > 1)

    def _ask_to_remove(self) -> None:
        if member := self._selected():
            name = "this device" if member.own else member.name
            question = f"Remove {name}? It keeps its data, and stops syncing until it is paired again."
            self._say(question, partial(self._remove_member, member))

    def _remove_member(self, member: MemberView, yes: bool) -> None:
        def done(_result: object) -> None:
            self._say("This device no longer syncs." if member.own else f"Removed {member.name}.")
            self._refresh()

        if yes:
            self._say("Removing…")
            remove = self._node.leave if member.own else partial(self._node.retire, member.site)
            self._worker.start(remove, done, self._say)
