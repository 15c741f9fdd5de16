"""Uses two windows of the Qt example as a person would, and saves screenshots in the folder given as the argument.

It is a separate program because a process can create only one QApplication, and tests must not fork after that.
"""

import os
import sys
import time
import traceback
from contextlib import closing
from pathlib import Path

import platformdirs
from ledger_qt import Dialog, Pairing, Window
from PySide6.QtCore import Qt
from PySide6.QtGui import QAction
from PySide6.QtTest import QTest
from PySide6.QtWidgets import QApplication, QLabel, QPushButton

FOLDER = Path(sys.argv[1])
TIMEOUT_S = 20.0
MARKUP = "<b>Fish</b> & chips"


def until(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not (result := condition()):
        assert time.monotonic() < deadline, [state(each) for each in QApplication.topLevelWidgets()]
        QApplication.processEvents()
        time.sleep(0.01)
    return result


def state(widget):
    if isinstance(widget, Window):
        return balances(widget), lines(widget), widget.sync.text(), widget.statusBar().currentMessage()
    return [each.text() for each in widget.findChildren(QLabel)]


def screenshot(widget, name):
    QApplication.processEvents()
    assert widget.grab().save(str(FOLDER / f"{name}.png"))


def launch(name, folder=None):
    """Start the application on the computer `name`, which has a data folder of its own."""
    platformdirs.user_data_path = lambda app, appauthor: FOLDER / (folder or name) / app
    window = Window(name=name, listen="127.0.0.1", mdns_enabled=False)
    window.show()
    return window


def cells(table):
    items = map(table.topLevelItem, range(table.topLevelItemCount()))
    return [tuple(map(item.text, range(table.columnCount()))) for item in items]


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
        (item,) = until(lambda: window.lines.findItems(memo, Qt.MatchFlag.MatchExactly, 1))
        window.lines.setCurrentItem(item)
    (action,) = [each for each in window.findChildren(QAction) if each.text() == text]
    assert action.isEnabled()
    action.trigger()
    return dialog(window)


def submit(form, text="Save"):
    """Click a button and wait for its work. Return the message if the dialog stays open."""
    window = form.main
    (found,) = [each for each in form.findChildren(QPushButton) if each.text() == text]
    earlier = form.pairing.state if isinstance(form, Pairing) else None

    def awaits_user():
        if earlier is None:
            return form.isEnabled()
        now = form.pairing.state
        return now is not earlier and (now.is_final or now.is_question or now.invite)

    found.click()
    until(lambda: not dialog(window) or awaits_user())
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
    until(window.resolve.isVisible)
    window.resolve.click()
    return until(lambda: dialog(window))


def write_separately(desk, lap):
    until(lambda: desk.sync.text() == lap.sync.text() == "Only on this device")
    until(desk.welcome.isVisible)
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


def pair(desk, lap):
    inviting, joining = use(desk, "Pair…"), use(lap, "Pair…")
    joining.invite.setText("not an invite")
    assert "invite" in submit(joining, "Join with this invite")
    screenshot(joining, "pairing")
    assert "Keep it secret" in submit(inviting, "Create an invite")
    joining.invite.setText(inviting.invite.text())
    assert submit(joining, "Join with this invite") is None
    until(lambda: not dialog(desk))
    both_show(desk, lap, "-1,219.99", "19.99", "1,200.00")
    assert lines(desk) == [(MARKUP, "Bank", "Food", "19.99", ""), ("May", "Bank", "Rent", "1,200.00", "")]


def delete_and_undo(desk, lap):
    use(desk, "Delete", MARKUP)
    both_show(desk, lap, "-1,200.00", "0.00", "1,200.00")
    use(lap, "Toggle cleared", "May")
    until(lambda: lines(desk) == [("May", "Bank", "Rent", "1,200.00", "✓")])
    use(desk, "Undo")  # its own delete, not lap's later change
    both_show(desk, lap, "-1,219.99", "19.99", "1,200.00")
    assert [line[-1] for line in lines(lap)] == ["", "✓"]
    assert lap.selected().memo == "May"
    use(desk, "Undo")  # refused, because lap has changed the transfer since
    until(lambda: "cannot be undone" in desk.statusBar().currentMessage())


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
    assert submit(card, "Use desk's changes") is None
    both_show(desk, lap, "-1,269.99", "19.99", "1,250.00")
    assert not desk.resolve.isVisible()


def change_a_deleted_transfer(desk, lap):
    lap.node.set_online(False)
    use(desk, "Delete", MARKUP)
    change_amount(lap, MARKUP, 25)
    lap.node.set_online(True)
    card = open_card(lap)
    screenshot(card, "deleted")
    assert {each.textFormat() for each in card.findChildren(QLabel)} == {Qt.TextFormat.PlainText}
    (keep,) = [choice.label for choice in card.card.choices if choice.name == "keep"]
    assert submit(card, keep) is None
    both_show(desk, lap, "-1,275.00", "25.00", "1,250.00")


def close_while_a_write_waits(window):
    with closing(window.ledger.db.connect()) as other:
        other.execute("BEGIN IMMEDIATE")
        use(window, "Toggle cleared", MARKUP)  # would fail after ten seconds if it waited on this thread
    window.close()


def fail(_kind, error, _trace):
    """Exit on an error in a slot, which Qt would only print."""
    traceback.print_exception(error)
    os._exit(1)


def start_qt():
    sys.excepthook = fail
    return QApplication([])


def main():
    desk, lap = launch("desk"), launch("lap")
    write_separately(desk, lap)
    pair(desk, lap)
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
