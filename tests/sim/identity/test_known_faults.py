"""Histories that row sync can get wrong without a conflict.

A test expects the oracle's finding for as long as its fault exists, and none once it is fixed.
"""

import pytest

from sim.identity.histories import apart, pair_used_files
from sim.identity.log import Intent
from sim.identity.run import play
from sim.identity.schema import Schema

pytestmark = pytest.mark.slow


def findings(outcome):
    return [f"{each.checker}: {each.text}" for each in outcome.findings]


def test_a_reused_id_takes_another_rows_edit():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO lists (id, tag, title) VALUES (1, 417, 'Invoice 2031-0417')")
        await mesh.execute(
            a, "DELETE FROM lists", "INSERT INTO lists (id, tag, title) VALUES (1, 418, 'Invoice 2031-0418')"
        )
        await mesh.execute(b, "UPDATE lists SET note = 'paid'")

    assert "values_were_written: on a, nobody wrote note = 'paid' of row 418" in findings(play(history, "database"))


def test_a_delete_after_pairing_removes_the_other_devices_row():
    async def history(mesh):
        insert = "INSERT INTO lists (id, tag, title) VALUES (1, {}, '{}')"
        await pair_used_files(mesh, [insert.format(101, "Tax return")], [insert.format(102, "Scribble")])
        await mesh.execute(mesh.devices[1], "DELETE FROM lists WHERE id = 1", intent=Intent(unseen={101}))

    lost = "nothing_is_lost: on a, title = 'Tax return' of row 101 (a, step 0) is neither shown nor listed"
    assert lost in findings(play(history, "database"))


def test_a_leftover_child_joins_another_devices_row_at_pairing():
    async def history(mesh):
        await pair_used_files(
            mesh,
            ["INSERT INTO lists (id, tag, title) VALUES (1, 101, 'Ada')"],
            [
                "INSERT INTO lists (id, tag, title) VALUES (1, 102, 'Mistake'), (2, 103, 'Ben')",
                "INSERT INTO items (tag, title, list) VALUES (104, 'Piano', 1)",
                "DELETE FROM lists WHERE id = 1",
            ],
        )

    outcome = play(history, "database", "dangling", schema=Schema(autoincrement=True))
    assert "values_were_written: on a, nobody wrote list = Parent(tag=101) of row 104" in findings(outcome)


def test_pairing_changes_the_order_of_a_devices_rows():
    async def history(mesh):
        await pair_used_files(
            mesh,
            ["INSERT INTO lists (tag, title) VALUES (101, 'boil'), (102, 'steep')"],
            ["INSERT INTO lists (tag, title) VALUES (201, 'mix'), (202, 'knead'), (203, 'bake')"],
        )

    (finding,) = findings(play(history, "database"))
    assert finding.startswith("order_is_kept: on b, the lists [201, 202, 203] are now in the order [203, ")


def test_another_applications_file_is_not_merged():
    async def history(mesh):
        a, b = mesh.devices
        await mesh.join(a)
        await mesh.execute(a, "INSERT INTO lists (tag, title) VALUES (101, 'Milk')")
        b.configure([a])
        await b.start((await a.node.invite()).invite)
        with b.connect() as db:  # this application's writes are not in the log
            db.executescript("""
                CREATE TABLE accounts (id INTEGER PRIMARY KEY, name); INSERT INTO accounts VALUES (1, 'Cash');
                CREATE TABLE lists (id INTEGER PRIMARY KEY, tag, title, cents);
                INSERT INTO lists VALUES (1, 901, 'Rent', 90000)""")
        await b.node.adopt_file(b.file, whole=False, existing="merge")
        await b.node.wait(timeout_s=10)
        with b.connect() as db:
            assert db.execute("SELECT title FROM lists").fetchall() == [("Rent",)]

    assert findings(play(history)) == []
