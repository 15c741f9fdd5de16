"""What stays on one device is named in `SyncStatus`, in `status` and in a `SyncWarning`, until it is corrected."""

from contextlib import contextmanager

import pytest
from support.own_database import held_back, signed, sql, sync_status, until, warned

from meshnode import BlockingNode, NotFoundError, SyncWarning
from meshnode.app_files.sqlite import limits

pytestmark = pytest.mark.slow

LONG = "c" * 115
STOCK = f"CREATE TABLE IF NOT EXISTS stock (size DECIMAL(3, 1) PRIMARY KEY, price, {LONG})"
BAD_TEXT = "CAST(x'ff' AS TEXT)"
CASES = {  # the column, its value, and what the message names
    "float-key": ("size", "9.5", "row {'size': 9.5}"),
    "null-key": ("size", "NULL", "row {'size': None}"),
    "invalid-text-key": ("size", BAD_TEXT, "xff"),
    "large-key": ("size", "zeroblob(600000)", "510 KiB"),
    "infinity": ("price", "-9e999", "Column 'price'"),
    "invalid-text": ("price", BAD_TEXT, "row {'size': 9}"),
    "large-value": ("price", "zeroblob(3000000)", "smaller parts"),
    "long-column-name": (LONG, "zeroblob(1500000)", "rename it"),
}


def commit(db, *statements):
    sql(db, "BEGIN IMMEDIATE", *statements)
    signed(db)


@contextmanager
def started(tmp_path):
    with BlockingNode.open(tmp_path / "home", listen="127.0.0.1", port=0, mdns_enabled=False) as node:
        yield node


@pytest.mark.parametrize("code", CASES)
def test_a_row_is_reported_everywhere_until_it_is_corrected(code, tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "VALUE_BYTES", 2_000_000)
    column, value, named = CASES[code]
    with started(tmp_path) as node:
        db = node.database(tmp_path / "a.db")
        commit(db, STOCK, "INSERT INTO stock (size) VALUES (9)")
        with pytest.warns(SyncWarning) as first:
            commit(db, f"UPDATE stock SET {column} = {value}")
        assert warned(node) == [(code, "stock")]
    with started(tmp_path) as node:
        with pytest.warns(SyncWarning) as second:
            db = node.database(tmp_path / "a.db")
        signed(db)
        brief = sync_status(node)
        (text,) = [each.text for each in brief.warnings]
        assert [str(each.message) for each in (*first, *second) if each.category is SyncWarning] == [text, text]
        assert named in text
        assert "'stock' in a.db" in text
        assert brief.state == "needs attention"
        assert brief.text.startswith("Some data in a.db cannot be sent.")
        assert node.status().detail == text

        commit(db, f"UPDATE stock SET {column} = 95")
        assert (warned(node), node.status().summary, node.notices()) == ([], "Up to date.", [])
        assert [row.columns.get(column, row.key.get(column)) for row in node.rows("stock")] == [95]


@pytest.mark.filterwarnings("ignore::meshnode.SyncWarning")
@pytest.mark.parametrize(
    "commits",
    [
        ["UPDATE stock SET price = 9e999"],
        [f"UPDATE stock SET price = 9e999, {LONG} = 1"],
        ["UPDATE stock SET size = 9.5"],
        ["INSERT INTO stock (size) VALUES (9.5)", "DELETE FROM stock WHERE size = 9.5"],
        ["UPDATE stock SET price = 9e999", "UPDATE stock SET price = 5"],
        ["UPDATE stock SET price = 9e999", "DELETE FROM stock"],
    ],
)
@pytest.mark.parametrize("are_read_together", [False, True])
def test_undo_stops_at_a_commit_that_did_not_wholly_sync(commits, are_read_together, tmp_path):
    with started(tmp_path) as node:
        db = node.database(tmp_path / "a.db")
        for each in (STOCK, "INSERT INTO stock (size) VALUES (9)", *([] if are_read_together else commits)):
            commit(db, each)
        with held_back(node, db):
            for each in commits if are_read_together else ():
                sql(db, each)
        signed(db)
        rows = db.query("SELECT * FROM stock")
        commit(db, "INSERT INTO stock (size) VALUES (10)")
        db.undo()
        assert not db.can_undo
        with pytest.raises(NotFoundError):
            db.undo()
        assert db.query("SELECT * FROM stock") == rows


def test_a_foreign_key_that_is_not_kept_qualifies_the_headline(tmp_path):
    child = f"CREATE TABLE child (id INTEGER PRIMARY KEY, {LONG} REFERENCES stock)"
    with started(tmp_path) as node, pytest.warns(SyncWarning, match="foreign key to 'stock'"):
        commit(node.database(tmp_path / "a.db"), STOCK, child)
    with started(tmp_path) as node:
        with pytest.warns(SyncWarning, match="foreign key to 'stock'"):
            db = node.database(tmp_path / "a.db")
        assert warned(node) == [("unkept-reference", "child")]
        assert node.status().summary == "Up to date; a foreign key of 'child' is not kept."
        commit(db, f"ALTER TABLE child RENAME COLUMN {LONG} TO size")
        assert (warned(node), node.status().summary) == ([], "Up to date.")


@pytest.mark.parametrize("is_promoted", [False, True])
def test_the_edits_of_a_reader_are_reported_until_they_are_undone_or_sent(is_promoted, mesh, desk):
    lap = mesh.add("lap", paired=False)
    lap.join(desk.invite(role="reader").invite)
    here, there = (node.database(node.home.path / "a.db") for node in (desk, lap))
    commit(there, STOCK)
    commit(here, STOCK, "INSERT INTO stock (size, price) VALUES (9, 1)")
    mesh.wait_synced()
    with pytest.warns(SyncWarning, match="may not write, as in row {'size': 9}"):
        commit(there, "UPDATE stock SET price = 2")
    assert warned(lap) == [("reader-edit", "stock")]
    assert "has edits that do not sync" in lap.status().detail
    if is_promoted:
        desk.set_role("lap", "member")
        until(lambda: not warned(lap))
    else:
        commit(there, "UPDATE stock SET price = 1")
    mesh.wait_synced()
    assert (warned(lap), sql(here, "SELECT price FROM stock")) == ([], [(2 if is_promoted else 1,)])


def test_a_device_that_has_rejoined_is_not_told_to_undo_its_edits(mesh, desk):
    lap = mesh.add("lap")
    here, there = (node.database(node.home.path / "a.db") for node in (desk, lap))
    commit(there, STOCK)
    commit(here, STOCK, "INSERT INTO stock (size, price) VALUES (9, 1)")
    mesh.wait_synced()
    desk.retire("lap")
    until(lambda: lap.status().retired)
    with pytest.warns(SyncWarning, match="may not write"):
        commit(there, "UPDATE stock SET price = 2")
    lap.join(desk.invite().invite, merge=True)
    assert warned(lap) == []
    until(lambda: sql(here, "SELECT price FROM stock") == [(2,)])
