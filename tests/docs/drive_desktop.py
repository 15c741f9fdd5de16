"""Uses the application of docs/desktop.md on two devices, and saves screenshots in the folder given as the argument.

It is a separate program because a process can create only one QApplication, and tests must not fork after that.
"""

import sys
import threading
from functools import partial
from pathlib import Path
from unittest.mock import patch

from PySide6.QtCore import Qt, QTimer
from PySide6.QtTest import QAbstractItemModelTester, QTest
from PySide6.QtWidgets import QApplication, QLabel, QListView, QMessageBox, QPlainTextEdit
from support.manual import blocks
from support.qt import action, labels, pair, press, shown, start_qt, until, use_dark_colors

from meshnode import BlockingNode, qt

FOLDER = Path(sys.argv[1])
MARKUP = "<b> makes text bold"
PAGE = {"__name__": "notes"}
for block in blocks("docs/desktop.md", "python"):
    exec(block, PAGE)


def launch(name):
    with patch.object(
        BlockingNode, "open", partial(BlockingNode.open, name=name, listen="127.0.0.1", mdns_enabled=False)
    ):
        window = PAGE["open_window"](FOLDER / name)
    window.unsynced = None
    window.resize(640, 300)
    window.show()
    QAbstractItemModelTester(window.model, QAbstractItemModelTester.FailureReportingMode.Fatal, window)
    PAGE["mark_unsynced"](window)
    return window


def screenshot(widget, name):
    QTest.qWaitForWindowExposed(widget)
    assert widget.grab().save(str(FOLDER / f"{name}.png"))


def status(window):
    return window.findChild(qt.StatusIndicator).text()


def titles(window):
    return [window.model.index(at, 0).data() for at in range(window.model.rowCount())]


def select(window, title):
    until(lambda: title in titles(window))
    window.list.setCurrentIndex(window.model.index(titles(window).index(title), 0))


def type_text(window, text, *, replacing=False):
    QTest.keyClick(window.editor, Qt.Key.Key_A if replacing else Qt.Key.Key_End, Qt.KeyboardModifier.ControlModifier)
    QTest.keyClicks(window.editor, text)
    window.timer.timeout.emit()


def add_note(window, text):
    action(window, "New").trigger()
    select(window, "Empty note")
    type_text(window, text)
    until(lambda: text in titles(window))


def both_show(desk, lap, *expected):
    until(lambda: sorted(titles(desk)) == sorted(titles(lap)) == sorted(expected))
    until(lambda: status(desk) == status(lap) == "Up to date")


def write_and_pair(desk, lap):
    add_note(desk, "Buy milk")
    add_note(lap, MARKUP)
    until(lambda: desk.unsynced == {desk.note["id"]})
    pair(desk, lap, look=partial(screenshot, name="devices"))
    both_show(desk, lap, "Buy milk", MARKUP)
    until(lambda: desk.unsynced == lap.unsynced == set())


def undo_autosaves(desk, lap):
    select(desk, "Buy milk")
    select(lap, "Buy milk")
    PAGE["begin_typing"](desk)
    for words in " and", " eggs":
        type_text(desk, words)
    until(lambda: lap.editor.toPlainText() == "Buy milk and eggs")
    action(desk, "&Undo Typing").trigger()
    both_show(desk, lap, "Buy milk", MARKUP)
    assert desk.editor.toPlainText() == lap.editor.toPlainText() == "Buy milk"


def keep_the_selection(desk, lap):
    lap.model.set_query("SELECT * FROM notes ORDER BY body")
    desk.write("INSERT INTO notes (body) VALUES ('Ask'), ('Zip')")
    until(lambda: titles(lap) == [MARKUP, "Ask", "Buy milk", "Zip"])
    desk.write("UPDATE notes SET body = 'Call' WHERE body = 'Ask'")
    until(lambda: titles(lap) == [MARKUP, "Buy milk", "Call", "Zip"])
    assert [each.data() for each in lap.list.selectedIndexes()] == ["Buy milk"]
    desk.write("DELETE FROM notes WHERE body = 'Zip'")
    both_show(desk, lap, "Buy milk", "Call", MARKUP)


def filter_many_selected_rows(window):
    """Removing each row by itself takes minutes."""
    numbers = "WITH RECURSIVE n(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n WHERE id < 6000) SELECT id FROM n"
    model, view, removals = qt.QueryModel(window.db, numbers, columns={"No.": "id"}, parent=window), QListView(), []
    view.setModel(model)
    view.setSelectionMode(QListView.SelectionMode.ExtendedSelection)
    model.rowsRemoved.connect(lambda *block: removals.append(block))
    until(model.rowCount)
    view.selectAll()
    model.set_query(f"{numbers} WHERE id % ? ORDER BY id DESC", [2])
    until(lambda: model.index_of(5999).row() == 0)
    assert (len(removals), len(view.selectedIndexes()), model.index_of(2).isValid()) == (1, 3000, False)


def attach_a_file(desk, lap):
    (FOLDER / "list.txt").write_text("Oats")
    PAGE["attach"](desk, FOLDER / "list.txt")
    until(lambda: lap.note["file"])
    PAGE["export"](lap, FOLDER / "copy.txt")
    until((FOLDER / "copy.txt").exists)
    assert (FOLDER / "copy.txt").read_text() == "Oats"


def resolve_a_conflict_by_keyboard(desk, lap):
    lap.node.set_online(False)
    for window, text in (desk, "Buy oat milk"), (lap, "Buy soy milk"):
        type_text(window, text, replacing=True)
        window.worker.wait()
    lap.node.set_online(True)
    until(lambda: status(desk) == "1 conflict to decide" and desk.editor.toPlainText() == lap.editor.toPlainText())
    screenshot(desk, "notes")
    until(lambda: status(lap) == "1 conflict to decide")
    press(lap, "Resolve…")
    on_lap = shown(lap, qt.ConflictDialog)
    until(lambda: on_lap.card)
    press(desk, "Resolve…")
    dialog = shown(desk, qt.ConflictDialog)
    until(lambda: dialog.card)
    screenshot(dialog, "conflict")
    use_dark_colors()
    screenshot(dialog, "conflict-dark")
    screenshot(desk, "notes-dark")
    assert dialog.card.title.endswith("different values for text")
    assert {each.textFormat() for each in dialog.findChildren(QLabel)} == {Qt.TextFormat.PlainText}
    assert "text: Buy soy milk" in dialog.findChildren(QPlainTextEdit)[1].toPlainText()

    while not (isinstance(focus := dialog.focusWidget(), QPlainTextEdit) and not focus.isReadOnly()):
        QTest.keyClick(focus, Qt.Key.Key_Tab)
    QTest.keyClick(focus, Qt.Key.Key_A, Qt.KeyboardModifier.ControlModifier)
    QTest.keyClicks(focus, "Buy both")
    QTest.keyClick(focus, Qt.Key.Key_Tab)
    QTest.keyClick(dialog.focusWidget(), Qt.Key.Key_Space)
    both_show(desk, lap, "Buy both", "Call", MARKUP)
    until(lambda: not any(x.isVisible() for window in (desk, lap) for x in window.findChildren(qt.ConflictDialog)))


def show_an_error(window):
    window.worker.start(window.db.undo)
    box = shown(window, QMessageBox)
    assert "nothing to undo" in " ".join(labels(box)).lower()
    box.close()


def quit_while_a_save_fails(desk, lap):
    def close_windows():
        lap.worker.start(is_quitting.wait)
        lap.worker.start(lambda: lap.db.save("nothing", {"id": 1}, base={"id": 1}))
        lap.close()
        desk.close()

    def dismiss():
        if isinstance(box := QApplication.activeModalWidget(), QMessageBox):
            errors.append(box.text())
            box.accept()

    is_quitting, errors, timer = threading.Event(), [], QTimer(interval=10)
    application.lastWindowClosed.connect(is_quitting.set)
    timer.timeout.connect(dismiss)
    timer.start()
    QTimer.singleShot(0, close_windows)
    application.exec()
    assert len(errors) == 1


def main():
    desk, lap = launch("desk"), launch("lap")
    for step in write_and_pair, undo_autosaves, keep_the_selection, attach_a_file, resolve_a_conflict_by_keyboard:
        step(desk, lap)
    filter_many_selected_rows(desk)
    show_an_error(desk)
    select(desk, "Call")
    QTest.keyClick(desk.editor, Qt.Key.Key_End)
    QTest.keyClicks(desk.editor, " Ada")  # the test reads it after this program has exited
    quit_while_a_save_fails(desk, lap)


if __name__ == "__main__":
    application = start_qt()
    main()
