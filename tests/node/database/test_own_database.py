"""`node.database`: opening, connections, callbacks, live queries and undo."""

import asyncio
import queue
import sqlite3
import time
from contextlib import closing
from dataclasses import make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from threading import Timer, get_ident
from uuid import UUID

import pytest
from support.nodes import PATIENCE_S
from support.own_database import ENTRIES, insert, ledger, memos, sql, until

from meshnode import BusyError, NotFoundError, RowError, UsageError
from meshnode.app_files.sqlite import app_file
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow


def test_connections_enforce_references_and_survive_a_restart(mesh, desk, tmp_path):
    db = ledger(desk, tmp_path / "a.db")
    with pytest.raises(sqlite3.IntegrityError):
        sql(db, "INSERT INTO legs (entry) VALUES (99)")
    sql(db, insert("Bus"))
    desk = mesh.restart(desk)
    sql(db, insert("Old handle"))
    db = ledger(desk, tmp_path / "a.db")
    assert [row["memo"] for row in db.query("SELECT memo FROM entries")] == ["Bus", "Old handle"]
    assert desk.table("entries").count() == 2


@pytest.mark.parametrize("script", ["{}", "BEGIN; {}; COMMIT"])
def test_a_first_write_with_a_search_trigger_waits_for_the_lock(desk, tmp_path, script):
    db = ledger(desk, tmp_path / "a.db")
    with db.migration():
        sql(
            db,
            "CREATE VIRTUAL TABLE search USING fts5(memo)",
            "CREATE TRIGGER added AFTER INSERT ON entries BEGIN INSERT INTO search VALUES (new.memo); END",
        )
    with closing(db.connect()) as holder, closing(db.connect()) as writer:
        holder.execute("BEGIN IMMEDIATE")
        release = Timer(0.5, holder.rollback)
        release.start()
        try:
            writer.executescript(script.format(insert("Bus")))
        finally:
            release.join()
    assert sql(db, "SELECT memo FROM search") == [("Bus",)]


def test_a_file_that_syncs_whole_is_refused(desk, tmp_path):
    with closing(sqlite3.connect(tmp_path / "a.db")) as connection:
        connection.execute(ENTRIES)
    desk.adopt_file(tmp_path / "a.db", whole=True)
    with pytest.raises(UsageError, match="whole"):
        desk.database(tmp_path / "a.db")


def test_the_application_creates_its_tables_with_their_constraints(mesh, desk, tmp_path):
    sql(ledger(desk, tmp_path / "a.db"), insert("Bus"))
    lap = mesh.add("lap")
    mesh.wait_synced()
    there = lap.database(tmp_path / "b.db")
    assert sql(there, "SELECT name FROM sqlite_master WHERE name = 'entries'") == []
    ledger(lap, tmp_path / "b.db")
    mesh.wait_synced()
    assert memos(there) == ["Bus"]
    with pytest.raises(sqlite3.IntegrityError):
        sql(there, insert(""))


def test_an_older_profile_is_not_applied_again_at_each_start(desk, tmp_path):
    for name in "old", "new":
        (tmp_path / f"{name}.toml").write_text(f'name = "{name}"\n[tables.entries.merge]\nmemo = "text"\n')
    sql(desk.database(tmp_path / "a.db", profile=tmp_path / "old.toml"), ENTRIES, insert("Bus"))
    assert desk.adopted_files()[0].profile == "old"
    desk.adopt_file(tmp_path / "a.db", profile=tmp_path / "new.toml")  # as a newer version on another device does
    desk.database(tmp_path / "a.db", profile=tmp_path / "old.toml")
    assert desk.adopted_files()[0].profile == "new"
    desk.database(tmp_path / "a.db", profile="none")
    assert desk.adopted_files()[0].profile == ""


def test_callbacks_wait_until_a_locked_file_has_the_row(mesh, desk, tmp_path):
    lap = mesh.add("lap")
    here, there = ledger(desk, tmp_path / "a.db"), ledger(lap, tmp_path / "b.db")
    mesh.wait_synced()
    seen = queue.Queue()
    there.on_changes(lambda tables: seen.put((",".join(tables), memos(there))))
    lap.table("entries").on_changes(lambda _: seen.put(("table", memos(there))))
    lap.on_changes(lambda _: seen.put(("node", memos(there))))
    results = there.live("SELECT memo FROM entries")
    assert next(results) == []
    with closing(there.connect()) as writer:
        writer.execute("BEGIN IMMEDIATE")
        sql(here, insert("Bus"))
        while not lap.status().rows:
            time.sleep(0.02)
        with pytest.raises(queue.Empty):
            seen.get(timeout=1.2)  # longer than one attempt at the lock
    assert sorted(seen.get(timeout=PATIENCE_S) for _ in range(3)) == [
        (source, ["Bus"]) for source in ("entries", "node", "table")
    ]
    assert next(results) == [{"memo": "Bus"}]
    sql(there, insert("Tea"))
    assert next(results) == [{"memo": "Bus"}, {"memo": "Tea"}]


def test_undo_takes_back_one_commit_at_a_time_and_only_this_device_s(mesh, desk, tmp_path):
    lap = mesh.add("lap")
    here, there = ledger(desk, tmp_path / "a.db"), ledger(lap, tmp_path / "b.db")
    mesh.wait_synced()
    with closing(here.connect()) as connection:
        for statements in (
            [insert("Rent"), "INSERT INTO legs (entry, cents) VALUES (last_insert_rowid(), 5)"],
            ["UPDATE legs SET cents = 6"],
            ["DELETE FROM entries"],
        ):
            with connection:
                for each in statements:
                    connection.execute(each)
    sql(there, insert("Theirs"))
    mesh.wait_synced()
    legs = "SELECT memo, cents FROM legs JOIN entries ON entry = entries.id"

    assert here.undo().restored == 2
    assert sql(here, legs) == [("Rent", 6)]
    here.undo()
    assert sql(here, legs) == [("Rent", 5)]
    here.undo()
    with pytest.raises(NotFoundError, match="no commit"):
        here.undo()
    mesh.wait_synced()
    assert memos(here) == memos(there) == ["Theirs"]


@pytest.mark.parametrize(
    "later", ["UPDATE entries SET memo = 'Theirs'", "UPDATE legs SET cents = 6"], ids=["parent", "child"]
)
def test_undo_refuses_to_take_back_part_of_a_commit(mesh, desk, tmp_path, later):
    here, there = ledger(desk, tmp_path / "a.db"), ledger(mesh.add("lap"), tmp_path / "b.db")
    sql(here, "BEGIN", insert("Rent"), "INSERT INTO legs (entry, cents) VALUES (last_insert_rowid(), 5)")
    mesh.wait_synced()
    sql(there, later)
    mesh.wait_synced()
    rows = "SELECT memo, cents FROM legs JOIN entries ON entry = entries.id"
    (row,) = sql(here, rows)
    with pytest.raises(UsageError, match="changed again"):
        here.undo()
    mesh.wait_synced()
    assert sql(here, rows) == sql(there, rows) == [row]

    there.undo()
    mesh.wait_synced()
    assert here.undo().deleted == 2


def test_undo_keeps_an_edit_that_was_merged_with_the_commit(mesh, desk, tmp_path):
    here, there = ledger(desk, tmp_path / "a.db"), ledger(mesh.add("lap"), tmp_path / "b.db")
    desk.alter_table("entries", merge={"memo": "text"})
    sql(here, insert("Bus to town"))
    mesh.wait_synced()
    mesh.partition()
    sql(here, "UPDATE entries SET memo = 'Taxi to town'")
    sql(there, "UPDATE entries SET memo = 'Bus to work'")
    mesh.heal()
    mesh.wait_synced()
    assert memos(here) == ["Taxi to work"]
    assert here.undo().updated == 1
    mesh.wait_synced()
    assert memos(here) == memos(there) == ["Bus to work"]


def test_undo_takes_back_all_of_a_slow_commit(desk, tmp_path):
    db = ledger(desk, tmp_path / "a.db")
    with closing(db.connect()) as connection, connection:
        connection.execute(insert("First"))
        time.sleep(1.1)
        connection.execute(insert("Second"))
    assert db.undo().deleted == 2
    assert memos(db) == []


def test_undo_reaches_neither_existing_rows_nor_a_migration(desk, tmp_path):
    with closing(sqlite3.connect(tmp_path / "a.db")) as connection:
        connection.executescript(f"{ENTRIES}; {insert('Existing')}")
    db = desk.database(tmp_path / "a.db")
    with pytest.raises(NotFoundError):
        db.undo()
    sql(db, insert("Bus"))
    sql(db, "BEGIN", "ALTER TABLE entries ADD COLUMN day", "UPDATE entries SET day = 1")
    with pytest.raises(NotFoundError):
        db.undo()
    assert memos(db) == ["Bus", "Existing"]


def test_undo_does_not_skip_a_commit_that_the_node_has_not_read(desk, tmp_path):
    db = ledger(desk, tmp_path / "a.db")
    sql(db, "WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 101) INSERT INTO entries SELECT i, i FROM n")
    desk.wait_synced()
    sql(db, "BEGIN", "DROP TABLE entries", ENTRIES)  # pauses the file, with a question about the missing rows
    until(lambda: desk.adopted_files()[0].problem)
    sql(db, insert("Bus"))
    with pytest.raises(BusyError):
        db.undo()


def test_a_deleted_file_is_filled_again(mesh, desk, tmp_path):
    sql(ledger(desk, tmp_path / "a.db"), insert("Bus"))
    desk.wait_synced()
    desk.close()
    for file in tmp_path.glob("a.db*"):
        file.unlink()
    desk = mesh.restart(desk)
    assert ledger(desk, tmp_path / "a.db").query("SELECT memo FROM entries") == [{"memo": "Bus"}]


def test_a_new_table_has_the_rows_of_the_mesh_before_its_first_write(mesh, tmp_path):
    mesh.add("lap")
    for at, node in enumerate(mesh):
        db = ledger(node, tmp_path / f"{at}.db")
        sql(db, "INSERT INTO entries (memo) SELECT 'Welcome' WHERE NOT EXISTS (SELECT 1 FROM entries)")
        mesh.wait_synced()
        assert memos(db) == ["Welcome"]


def test_a_table_rebuild_is_not_captured_halfway(desk, tmp_path):
    db = ledger(desk, tmp_path / "a.db")
    sql(db, insert("Bus"))
    desk.wait_synced()
    sql(
        db,
        "CREATE TABLE rebuilt (id INTEGER PRIMARY KEY, memo TEXT NOT NULL)",
        "INSERT INTO rebuilt (id, memo) SELECT id, memo FROM entries",
        "DROP TABLE entries",
        "ALTER TABLE rebuilt RENAME TO entries",
    )
    desk.wait_synced()
    assert db.query("SELECT memo FROM entries") == [{"memo": "Bus"}]
    assert [(each.table, each.rows) for each in desk.tables()] == [("entries", 1), ("legs", 0)]


async def test_an_async_node_keeps_rows_that_are_written_on_its_event_loop(tmp_path):
    async with LocalMesh("desk") as mesh:
        (desk,) = mesh
        lap = await mesh.add("lap", paired=False)
        here, there = await desk.database(tmp_path / "a.db"), await lap.database(tmp_path / "b.db")
        for db in here, there:
            sql(db, ENTRIES, insert("Bus"))
        await desk.wait_synced()
        await lap.join((await desk.invite()).invite)
        for node in lap, desk, lap:
            await node.wait_synced()
        assert memos(here) == memos(there) == ["Bus", "Bus"]

        changed = asyncio.Queue()
        there.on_changes(changed.put_nowait)
        await asyncio.to_thread(sql, here, insert("Tea"))
        assert await changed.get() == {"entries"}
        assert (await here.undo()).deleted == 1

        sql(here, insert("One"))
        sql(here, insert("Two"))  # the node has had no chance to capture the first
        await here.undo()
        assert memos(here) == ["Bus", "Bus", "One"]

        sql(here, "DROP TABLE entries", ENTRIES)  # only a scan shows that its rows are gone
        sql(here, insert("Rebuilt"))
        await mesh.wait_synced()
        await lap.wait_synced()
        assert memos(there) == ["Rebuilt"]


def test_rows_may_have_values_as_orms_store_them(desk, tmp_path):
    db, key = desk.database(tmp_path / "a.db"), UUID(int=2**127 + 1)
    row = make_dataclass("Row", [("id", UUID), ("at", datetime), ("price", Decimal)])
    select = "SELECT ? AS id, ? AS at, ? AS price"
    assert db.query(select, [key.hex, "2026-01-02 03:04:05.000006", 1.1], row=row) == [
        row(key, datetime(2026, 1, 2, 3, 4, 5, 6), Decimal("1.1"))  # noqa: DTZ001
    ]
    assert db.query(select, [key.bytes, "2026-01-02 03:00+01:00", "2.50"], row=row) == [
        row(key, datetime(2026, 1, 2, 2, tzinfo=UTC), Decimal("2.50"))
    ]
    for values in (["x", "2026-01-02", 1], [key, "noon", 1], [key, "2026-01-02", "much"]):
        with pytest.raises(RowError):
            db.query(select, values, row=row)


def test_a_connection_does_not_open_the_file_again_for_each_transaction(desk, tmp_path, monkeypatch):
    db, opened_by, open_file = ledger(desk, tmp_path / "a.db"), [], app_file.open_file
    sql(db, insert("Bus"))
    with closing(db.connect()) as connection:
        connection.row_factory = lambda _cursor, values: {"values": values}
        for memo in "Rent", "Tea", "Oops":
            with connection:
                connection.execute(insert(memo))
            monkeypatch.setattr(app_file, "open_file", lambda *args: opened_by.append(get_ident()) or open_file(*args))
    assert get_ident() not in opened_by
    assert db.undo().deleted == 1


def test_the_status_counts_the_conflicts_of_a_card_once(mesh, desk, tmp_path):
    lap = mesh.add("lap")
    here, there = ledger(desk, tmp_path / "a.db"), ledger(lap, tmp_path / "b.db")
    sql(here, "INSERT INTO legs (cents) VALUES (-1), (1)")
    mesh.wait_synced()
    mesh.partition()
    sql(here, "UPDATE legs SET cents = cents * 2")
    sql(there, "UPDATE legs SET cents = cents * 3")
    mesh.heal()
    mesh.wait_synced()
    assert len(desk.conflicts()) == 2
    status = next(desk.follow_status())
    assert (status.text, status.conflicts) == ("1 conflict to decide", 1)


def test_the_feed_reports_a_row_only_while_the_file_shows_it(mesh, desk, tmp_path):
    lap = mesh.add("lap")
    here, there = ledger(desk, tmp_path / "a.db"), ledger(lap, tmp_path / "b.db")
    sql(here, insert("Rent"))
    mesh.wait_synced()
    mesh.partition()
    feeds = [queue.Queue(), queue.Queue()]
    for node, feed in zip((desk, lap), feeds, strict=True):
        node.table("legs").on_changes(feed.put)

    def following(feed):
        change = feed.get(timeout=PATIENCE_S)
        return change.op, change.exists, change.new.get("cents"), change.row and change.row["cents"]

    sql(here, "DELETE FROM entries")
    sql(there, "INSERT INTO legs (entry, cents) SELECT id, 5 FROM entries")
    assert following(feeds[1]) == ("upsert", True, 5, 5)
    mesh.heal()
    mesh.wait_synced()
    assert [following(each) for each in feeds] == [("withhold", False, None, None)] * 2
    assert op_in_snapshot(desk) == "withhold"
    desk.settle_conflicts([each.id for each in desk.conflicts()], choice="keep")
    mesh.wait_synced()
    assert [following(each) for each in feeds] == [("show", True, 5, 5)] * 2
    assert op_in_snapshot(desk) == "upsert"


def op_in_snapshot(node):
    """Return the first change to the legs for a subscriber whose position is unknown."""
    return next(node.table("legs").changes(since=2**60)).op


def test_the_status_asks_to_update_an_older_application(mesh, desk, tmp_path):
    here, there = ledger(desk, tmp_path / "a.db"), ledger(mesh.add("lap"), tmp_path / "b.db")
    for db in here, there:
        sql(db, "PRAGMA user_version = 1")
    mesh.wait_synced()
    sql(there, "BEGIN", "ALTER TABLE entries ADD COLUMN day", "PRAGMA user_version = 2")
    mesh.wait_synced()
    assert next(desk.follow_status()).text.startswith("Update this application")
