"""Widgets that never interpret their text, because users and other devices write some of it."""

from collections.abc import Callable

from PySide6.QtCore import Qt
from PySide6.QtWidgets import QLabel, QPushButton


def label(text: str = "", *, wraps: bool = True) -> QLabel:
    return QLabel(text, textFormat=Qt.TextFormat.PlainText, wordWrap=wraps)


def heading(text: str) -> QLabel:
    widget = label(text)
    font = widget.font()
    font.setBold(True)
    widget.setFont(font)
    return widget


def button(text: str, action: Callable[[], object]) -> QPushButton:
    """Return a button that Enter does not press by accident. Space presses it."""
    widget = QPushButton(without_shortcut(text), autoDefault=False)
    widget.clicked.connect(lambda: action())
    return widget


def without_shortcut(text: str) -> str:
    return text.replace("&", "&&")  # a single ampersand would mark one
