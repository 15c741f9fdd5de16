"""Helpers for programs that use Qt windows as a person would."""

import os
import sys
import time
import traceback

from PySide6.QtCore import QEvent
from PySide6.QtGui import QAction, QColor, QPalette
from PySide6.QtWidgets import QApplication, QLabel, QLineEdit, QPushButton

from meshnode import qt

TIMEOUT_S = 60.0


def start_qt():
    def fail(_kind, error, _trace):
        """Exit on an error in a slot, which Qt would only print."""
        traceback.print_exception(error)
        os._exit(1)

    sys.excepthook = fail
    return QApplication([])


def until(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not (result := condition()):
        assert time.monotonic() < deadline, [labels(each) for each in QApplication.topLevelWidgets()]
        QApplication.processEvents()
        QApplication.sendPostedEvents(None, QEvent.Type.DeferredDelete)  # as a running event loop would
        time.sleep(0.01)
    return result


def labels(widget):
    return [each.text() for each in widget.findChildren(QLabel) if each.isVisible()]


def says(widget, text):
    until(lambda: any(text in each for each in labels(widget)))


def shown(window, kind):
    """Wait for a dialog of this class."""
    return until(lambda: next((each for each in window.findChildren(kind) if each.isVisible()), None))


def action(window, text):
    """Wait until an action is enabled."""
    return until(lambda: next((x for x in window.findChildren(QAction) if x.text() == text and x.isEnabled()), None))


def press(widget, text):
    def usable(button):
        return button.text() == text and button.isVisible() and button.isEnabled()

    until(lambda: next(filter(usable, widget.findChildren(QPushButton)), None)).click()


def open_devices(window):
    press(window, "Devices…")
    return shown(window, qt.DevicesDialog)


def pair(host, guest, *, replacing=False, look=lambda _dialog: None):
    """Pair two windows by an invite, after mistyping it once."""
    inviting, joining = open_devices(host), open_devices(guest)
    joining.findChild(QLineEdit).setText("not an invite")
    press(joining, "Join with this invite")
    says(joining, "not a valid invite")
    press(inviting, "Create an invite")
    says(inviting, "Keep it secret")
    look(inviting)
    joining.findChild(QLineEdit).setText(inviting.findChild(QLineEdit).text())
    press(joining, "Join with this invite")
    if replacing:
        says(inviting, "replace the earlier device")
        press(inviting, "Yes")
    for dialog in joining, inviting:
        says(dialog, "Paired with")
        dialog.close()


def use_dark_colors():
    """Xvfb has no desktop whose theme Qt could follow."""
    palette = QPalette(QColor("#3a3a3a"), QColor("#2b2b2b"))
    palette.setColor(QPalette.ColorRole.Base, QColor("#1e1e1e"))
    QApplication.setPalette(palette)
    QApplication.processEvents()
