"""Histories that row sync can get wrong without a conflict.

A test expects the oracle's finding for as long as its fault exists, and none once it is fixed.
"""

import pytest

from sim.identity.run import play

pytestmark = pytest.mark.slow


def findings(outcome):
    return [f"{each.checker}: {each.text}" for each in outcome.findings]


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
