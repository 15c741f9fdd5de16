"""The state of sync, for a status bar."""

from collections.abc import Mapping
from typing import Final

from PySide6.QtCore import Qt
from PySide6.QtWidgets import QHBoxLayout, QSizePolicy, QWidget

from meshnode import BlockingNode, SyncStatus
from meshnode.qt.conflicts import ConflictDialog
from meshnode.qt.devices import DevicesDialog
from meshnode.qt.threads import keep_while, on_window
from meshnode.qt.widgets import button, label

_COLORS: Final = {"up to date": "seagreen", "syncing": "steelblue", "needs attention": "darkorange"}


class StatusIndicator(QWidget):
    """Says whether the devices are in sync, with buttons for a `ConflictDialog` and a `DevicesDialog`.

    `labels` and `role` are for those dialogs.
    """

    def __init__(
        self,
        node: BlockingNode,
        parent: QWidget | None = None,
        *,
        labels: Mapping[str, str] | None = None,
        role: str = "member",
    ) -> None:
        super().__init__(parent)
        self._light, self._text = label("●", wraps=False), label()
        self._text.setAccessibleName("State of sync")
        self._text.setSizePolicy(QSizePolicy.Policy.Expanding, QSizePolicy.Policy.Preferred)
        self._resolve = button("Resolve…", lambda: ConflictDialog(node, self.window(), labels=labels).open())
        devices = button("Devices…", lambda: DevicesDialog(node, self.window(), role=role).open())
        row = QHBoxLayout(self)
        row.setContentsMargins(4, 0, 0, 0)
        for widget in self._light, self._text, self._resolve, devices:
            row.addWidget(widget, alignment=Qt.AlignmentFlag.AlignVCenter)
        self._resolve.hide()
        keep_while(self, node.on_status(on_window(self, self._show)))

    def text(self) -> str:
        """Return the text that is shown."""
        return self._text.text()

    def _show(self, status: SyncStatus) -> None:
        self._light.setStyleSheet(f"color: {_COLORS[status.state]}")
        self._text.setText(status.text)
        self._resolve.setVisible(status.conflicts > 0)
