"""Takes the Qt example through the accidents of an installed application, using only its window and the file system."""

import os
import shutil
import signal
import subprocess
import sys

from drive_ledger_qt import FOLDER, add_account, add_transfer, change_amount, launch, lines, open_card, use
from PySide6.QtCore import Qt
from PySide6.QtWidgets import QListWidget
from support import qt
from support.qt import open_devices, press, says, start_qt, until


class Computer:
    def __init__(self, name, folder=None):
        self.name, self.folder = name, folder or name
        self.launch()

    def launch(self):
        self.window = launch(self.name, self.folder)

    def quit(self):
        """Close the window, and return the files of the database and the rest of the data folder."""
        self.window.close()
        home = self.window.node.home.path
        database = set(home.glob("ledger.db*"))
        return database, set(home.iterdir()) - database

    def spend(self, memo):
        until(lambda: len(self.window.accounts()) >= 2)
        add_transfer(self.window, memo, "Bank", "Food", 1)

    def remove(self, name, result):
        dialog = open_devices(self.window)
        devices = dialog.findChild(QListWidget)
        (item,) = until(lambda: devices.findItems(name, Qt.MatchFlag.MatchStartsWith))
        devices.setCurrentItem(item)
        press(dialog, "Remove…")
        press(dialog, "Yes")
        says(dialog, result)
        dialog.close()

    def memos(self):
        return sorted(line[0] for line in lines(self.window))


def pair(desk, lap, *, replacing=False):
    qt.pair(desk.window, lap.window, replacing=replacing)


def both_show(desk, lap, memos):
    until(lambda: desk.memos() == sorted(memos) and lines(desk.window) == lines(lap.window))
    until(lambda: desk.window.sync.text() == lap.window.sync.text() == "Up to date")


def move_the_folder(desk, lap):
    lap.quit()
    shutil.move(FOLDER / lap.folder, FOLDER / "moved")
    lap.folder = "moved"
    lap.launch()


def unpair_work_and_pair_again(desk, lap):
    before = desk.memos()
    lap.remove("lap", "This device no longer syncs.")
    lap.spend("unpaired")
    pair(desk, lap)
    both_show(desk, lap, [*before, "unpaired"])


def work_while_removed(desk, lap):
    before = desk.memos()
    lap.window.node.set_online(False)
    desk.remove("lap", "Removed lap.")
    lap.spend("removed")
    lap.window.node.set_online(True)
    until(lambda: lap.window.sync.text().startswith("This device is retired") and "removed" in lap.memos())
    assert desk.memos() == before
    pair(desk, lap)
    both_show(desk, lap, [*before, "removed"])


def reinstall_keeping_the_database(desk, lap):
    _, rest = lap.quit()
    for path in rest:
        (shutil.rmtree if path.is_dir() else os.remove)(path)
    use(desk.window, "Delete", "unpaired")
    change_amount(desk.window, "removed", 7)
    until(lambda: ("removed", "Bank", "Food", "7.00", "") in lines(desk.window))
    expected = lines(desk.window)
    lap.launch()
    pair(desk, lap, replacing=True)
    until(lambda: lines(lap.window) == expected)
    until(lambda: lap.window.sync.text() == "1 conflict to decide")  # the outdated values share one card
    press(open_card(lap.window), "Keep the mesh's rows")
    both_show(desk, lap, [line[0] for line in expected])
    assert lines(lap.window) == expected


def delete_the_database(desk, lap):
    before = desk.memos()
    database, _ = lap.quit()
    for path in database:
        path.unlink()
    lap.launch()
    add_account(lap.window, "Cash")
    until(lambda: desk.window.accounts() == lap.window.accounts() == ["Bank", "Cash", "Food"])
    both_show(desk, lap, before)


def kill_the_application(desk, lap):
    lap.quit()
    with subprocess.Popen([sys.executable, __file__, FOLDER, lap.folder], stdin=subprocess.PIPE) as killed:
        assert killed.wait() == -signal.SIGKILL
        lap.launch()


def die_leaving_a_worker(folder):
    Computer("lap", folder)
    if os.fork():
        os.kill(os.getpid(), signal.SIGKILL)
    sys.stdin.read()  # the worker lives until the application has started again
    os._exit(0)


def main():
    desk, lap = Computer("desk"), Computer("lap")
    for name in "Bank", "Food":
        add_account(desk.window, name)
    pair(desk, lap)
    both_show(desk, lap, [])
    for accident in (
        move_the_folder,
        unpair_work_and_pair_again,
        work_while_removed,
        reinstall_keeping_the_database,
        delete_the_database,
        kill_the_application,
    ):
        accident(desk, lap)
        before = desk.memos()
        lap.spend(accident.__name__)  # it still syncs
        both_show(desk, lap, [*before, accident.__name__])
    desk.quit()
    lap.quit()


if __name__ == "__main__":
    application = start_qt()
    if sys.argv[2:]:
        die_leaving_a_worker(sys.argv[2])
    main()
