"""Uses two windows of the Qt example as a person would, and saves screenshots in the folder given as the argument.

It is a separate program because a process can create only one QApplication, and tests must not fork after that.
"""

import sys
from contextlib import closing
from pathlib import Path

import platformdirs
from ledger_qt import Dialog, Window
from PySide6.QtTest import QTest
from PySide6.QtWidgets import QApplication, QMessageBox
from support.qt import action, pair, press, says, shown, start_qt, until

from meshnode import qt

FOLDER = Path(sys.argv[1])
MARKUP = "<b>Fish</b> & chips"


def screenshot(widget, name):
    QApplication.processEvents()
    assert widget.grab().save(str(FOLDER / f"{name}.png"))


def launch(name, folder=None):
    """Start the application on the computer `name`, which has a data folder of its own."""
    platformdirs.user_data_path = lambda app, appauthor: FOLDER / (folder or name) / app
    window = Window(name=name, listen="127.0.0.1", mdns_enabled=False)
    window.show()
    return window


def cells(model):
    columns = range(model.columnCount())
    return [tuple(model.index(row, column).data() for column in columns) for row in range(model.rowCount())]


def balances(window):
    return dict(cells(window.balances))


def lines(window):
    """Return the transfers, without their dates."""
    return [row[1:] for row in cells(window.lines)]


def dialog(window):
    return next((each for each in window.findChildren(Dialog) if each.isVisible()), None)


def use(window, text, memo=None):
    """Select a transfer, use a tool, and return the dialog that opens."""
    if memo:
        until(lambda: memo in [line[0] for line in lines(window)])
        window.transfers.setCurrentIndex(window.lines.index([line[0] for line in lines(window)].index(memo), 0))
    action(window, text).trigger()
    return dialog(window)


def submit(form):
    """Save a form and wait for its work. Return the message if it stays open."""
    window = form.main
    press(form, "Save")
    until(lambda: not dialog(window) or form.isEnabled())
    return dialog(window) and form.message.text()


def add_account(window, name):
    form = use(window, "New account…")
    QTest.keyClicks(form.name, name)
    assert submit(form) is None
    until(lambda: name in balances(window))


def add_transfer(window, memo, source, target, amount):
    form = use(window, "New transfer…")
    QTest.keyClicks(form.memo, memo)
    assert submit(form) == "Choose two different accounts."
    form.source.setCurrentText(source)
    form.target.setCurrentText(target)
    form.amount.setValue(amount)
    screenshot(form, "transfer")
    assert submit(form) is None


def change_amount(window, memo, amount):
    form = use(window, "Change amount…", memo)
    form.amount.setValue(amount)
    assert submit(form) is None


def both_show(desk, lap, bank, food, rent):
    until(lambda: balances(desk) == balances(lap) == {"Bank": bank, "Food": food, "Rent": rent})
    until(lambda: lines(desk) == lines(lap) and desk.sync.text() == lap.sync.text() == "Up to date")


def open_card(window):
    press(window, "Resolve…")
    found = shown(window, qt.ConflictDialog)
    until(lambda: found.card)
    return found


def write_separately(desk, lap):
    until(lambda: desk.sync.text() == lap.sync.text() == "Only on this device")
    screenshot(desk, "first-launch")
    for window, names in (desk, ["Bank", "Rent"]), (lap, ["Food", "Bank"]):  # so that the ids collide
        for name in names:
            add_account(window, name)
    add_transfer(desk, "May", "Bank", "Rent", 1200)
    add_transfer(lap, MARKUP, "Bank", "Food", 19.99)
    form = use(desk, "New account…")
    form.name.setText("Bank")
    assert submit(form) == "There is already an account called Bank."
    form.close()


def pair_used_files(desk, lap):
    pair(desk, lap, look=lambda dialog: screenshot(dialog, "pairing"))
    both_show(desk, lap, "-1,219.99", "19.99", "1,200.00")
    assert lines(desk) == [(MARKUP, "Bank", "Food", "19.99", ""), ("May", "Bank", "Rent", "1,200.00", "")]


def delete_and_undo(desk, lap):
    use(desk, "Delete", MARKUP)
    both_show(desk, lap, "-1,200.00", "0.00", "1,200.00")
    use(lap, "Toggle cleared", "May")
    until(lambda: lines(desk) == [("May", "Bank", "Rent", "1,200.00", "✓")])
    use(desk, "&Undo")  # its own delete, not lap's later change
    both_show(desk, lap, "-1,219.99", "19.99", "1,200.00")
    assert [line[-1] for line in lines(lap)] == ["", "✓"]
    assert lap.selected().memo == "May"
    use(desk, "&Undo")  # refused, because lap has changed the transfer since
    says(box := shown(desk, QMessageBox), "cannot be undone")
    box.close()


def change_one_transfer_twice(desk, lap):
    lap.node.set_online(False)
    until(lambda: lap.sync.text().startswith("Sync is paused"))
    change_amount(desk, "May", 1250)
    change_amount(lap, "May", 1300)
    lap.node.set_online(True)
    until(lambda: desk.sync.text() == "1 conflict to decide" and balances(desk)["Rent"] == "1,300.00")
    screenshot(desk, "window")
    card = open_card(desk)
    screenshot(card, "conflict")
    assert "“May”" in card.card.title
    press(card, "Use desk's changes")
    both_show(desk, lap, "-1,269.99", "19.99", "1,250.00")


def change_a_deleted_transfer(desk, lap):
    lap.node.set_online(False)
    use(desk, "Delete", MARKUP)
    change_amount(lap, MARKUP, 25)
    lap.node.set_online(True)
    card = open_card(lap)
    screenshot(card, "deleted")
    assert "id=" not in str(card.card)
    (keep,) = [choice.label for choice in card.card.choices if choice.name == "keep"]
    press(card, keep)
    both_show(desk, lap, "-1,275.00", "25.00", "1,250.00")


def close_while_a_write_waits(window):
    with closing(window.ledger.db.connect()) as other:
        other.execute("BEGIN IMMEDIATE")
        use(window, "Toggle cleared", MARKUP)  # would fail after ten seconds if it waited on this thread
    window.close()


def main():
    desk, lap = launch("desk"), launch("lap")
    write_separately(desk, lap)
    pair_used_files(desk, lap)
    lap.close()  # until it restarts, an edit under one of its former ids is a conflict
    lap = launch("lap")
    both_show(desk, lap, "-1,219.99", "19.99", "1,200.00")
    for step in delete_and_undo, change_one_transfer_twice, change_a_deleted_transfer:
        step(desk, lap)
    desk.close()
    close_while_a_write_waits(lap)
    again = launch("lap")
    until(lambda: lines(again) == [(MARKUP, "Bank", "Food", "25.00", "✓"), ("May", "Bank", "Rent", "1,250.00", "✓")])
    again.close()


if __name__ == "__main__":
    application = start_qt()
    main()
