"""Uses two windows of the Qt example as a person would, and saves screenshots in the folder given as the argument.

It is a separate program because a process can create only one QApplication, and tests must not fork after that.
"""

from __future__ import annotations

import os
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path

import platformdirs
from diary_qt import ConflictChoice, Pairing, Window
from PySide6.QtTest import QTest
from PySide6.QtWidgets import QApplication, QPlainTextEdit, QPushButton, QWidget

FOLDER = Path(sys.argv[1])
TIMEOUT_S = 60.0
MARKUP = "<b>Rain</b> & wind"


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline
        QApplication.processEvents()
        QApplication.sendPostedEvents(None, 0)
        time.sleep(0.01)


def click(parent: QWidget, text: str) -> None:
    (found,) = [each for each in parent.findChildren(QPushButton) if each.text() == text and each.isVisible()]
    found.click()


def launch(name: str) -> Window:
    window = Window(f"diary-{name}", name=name, listen="127.0.0.1", mdns_enabled=False)
    window.show()
    return window


def titles(window: Window) -> list[str]:
    return [window.list.item(row).text().split("  ")[1] for row in range(window.list.count())]


def screenshot(widget: QWidget, name: str) -> None:
    QApplication.processEvents()
    assert widget.grab().save(str(FOLDER / f"{name}.png"))


def write_separately(desk: Window, lap: Window) -> None:
    screenshot(desk, "first-launch")
    for window, title in ((desk, "Hike"), (lap, "Concert")):
        assert window.welcome.isVisible()
        assert window.sync.text() == "Only on this computer"
        click(window, "New")
        QTest.keyClicks(window.title, title)
        until(lambda window=window, title=title: titles(window) == [title])


def pair(desk: Window, lap: Window) -> None:
    click(desk, "Pair…")
    click(lap, "Pair…")
    inviting, joining = desk.findChild(Pairing), lap.findChild(Pairing)
    joining.invite.setText("not an invite")
    click(joining, "Join with this invite")
    until(joining.isEnabled)
    assert "invite" in joining.message.text()
    assert joining.isVisible()
    screenshot(joining, "pairing")
    click(inviting, "Create an invite")
    joining.invite.setText(inviting.invite.text())
    click(joining, "Join with this invite")
    until(lambda: titles(desk) == titles(lap) == ["Hike", "Concert"])
    until(lambda: (desk.sync.text(), lap.sync.text()) == ("Up to date with lap", "Up to date with desk"))
    until(lambda: not any(each.isVisible() for each in lap.findChildren(Pairing)))
    inviting.close()


def merge_while_typing(desk: Window, lap: Window) -> None:
    for window in (desk, lap):
        window.list.setCurrentRow(0)
    until(lambda: desk.title.text() == lap.title.text() == "Hike")
    desk.text.setPlainText("Morning\nNoon\nEvening")
    until(lambda: lap.text.toPlainText() == "Morning\nNoon\nEvening")
    before = desk.node.status().events
    QTest.keyClicks(lap.text, "Early ")
    desk.text.appendPlainText("Night")
    assert desk.save()
    desk.node.wait_synced("lap")  # lap has not saved, because no timer has run
    until(lambda: desk.text.toPlainText() == lap.text.toPlainText() == "Early Morning\nNoon\nEvening\nNight")
    assert desk.node.status().events == before + 2


def resolve_a_conflict(desk: Window, lap: Window) -> None:
    lap.node.set_online(False)
    until(lambda: desk.sync.text().startswith("Offline"))
    for window, text in ((desk, MARKUP), (lap, "Sunny all day")):
        window.text.setPlainText(text)
    until(lambda: not (desk.pause.isActive() or lap.pause.isActive()))
    lap.node.set_online(True)
    until(lambda: desk.conflicts.isVisible() and desk.text.toPlainText() == lap.text.toPlainText())
    screenshot(desk, "window")
    click(desk, "Conflicts: 1")
    choice = desk.findChild(ConflictChoice)
    assert [each.toPlainText() for each in choice.findChildren(QPlainTextEdit)] == [MARKUP, "Sunny all day"]
    screenshot(choice, "conflict")
    click(choice, "Keep the version of desk")
    until(lambda: desk.text.toPlainText() == lap.text.toPlainText() == MARKUP and not desk.conflicts.isVisible())


def fail(_kind: object, error: BaseException, _trace: object) -> None:
    """Exit on an error in a slot, which Qt would only print."""
    traceback.print_exception(error)
    os._exit(1)


def main() -> None:
    platformdirs.user_data_path = lambda name, appauthor: FOLDER / name
    sys.excepthook = fail
    desk, lap = launch("desk"), launch("lap")
    write_separately(desk, lap)
    pair(desk, lap)
    merge_while_typing(desk, lap)
    resolve_a_conflict(desk, lap)
    QTest.keyClicks(lap.title, "s")  # closing saves it
    desk.close()
    lap.close()
    again = launch("lap")
    assert not again.welcome.isVisible()
    assert titles(again) == ["Hikes", "Concert"]
    again.close()


if __name__ == "__main__":
    application = QApplication([])
    main()
