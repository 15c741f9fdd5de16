"""A total that triggers keep in a synced table is right or a conflict, in a database that declares nothing."""

import sqlite3
from contextlib import closing

import pytest
from support.ledgers import FIRST_ROWS, LEDGER, ledgers, query, run, sync
from support.own_database import signed
from support.waiting import wait_until

from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow
ENTRIES = "CREATE TABLE entries (id INTEGER PRIMARY KEY, kind TEXT, memo TEXT, cents INTEGER);"
BY_NAME = "CREATE TABLE totals (kind TEXT PRIMARY KEY, n INTEGER);"
BY_ID = "CREATE TABLE totals (id INTEGER PRIMARY KEY, kind TEXT UNIQUE, n INTEGER);"
ENTERED = "CREATE TRIGGER entered AFTER INSERT ON entries BEGIN {}; END;"
ADD = "UPDATE totals SET n = n + 1 WHERE kind = new.kind"
COUNT = "(SELECT count(*) FROM entries WHERE kind = new.kind)"
UPSERT = "INSERT INTO totals (kind, n) VALUES (new.kind, 1) ON CONFLICT (kind) DO UPDATE SET n = n + 1"
CREATE = "INSERT OR IGNORE INTO totals (kind, n) VALUES (new.kind, 0);"
STEPS = {
    "added": ENTERED.format(CREATE + ADD),
    "recomputed": ENTERED.format(f"{CREATE} UPDATE totals SET n = {COUNT} WHERE kind = new.kind"),
    "upsert": ENTERED.format(UPSERT),
    "replace": ENTERED.format(f"INSERT OR REPLACE INTO totals (kind, n) VALUES (new.kind, {COUNT})"),
    "nested": "CREATE VIEW tally AS SELECT kind FROM totals;"
    f"CREATE TRIGGER tallied INSTEAD OF INSERT ON tally BEGIN {UPSERT}; END;"
    + ENTERED.format("INSERT INTO tally VALUES (new.kind)"),
}


def enter(db, memo, kind="food"):
    run(db, f"INSERT INTO entries (kind, memo, cents) VALUES ('{kind}', '{memo}', 500)")


def count_all(mesh, files):
    """Check that every device lists a conflict, count all changes, and return the totals that the files then have."""
    sync(mesh)
    assert all(node.conflicts() for node in mesh)
    first, *_ = mesh
    receipts = first.settle_conflicts([each.id for each in first.conflicts()], choice="count")
    assert all(each.settled for each in receipts), receipts
    sync(mesh)
    assert not any(node.conflicts() for node in mesh)
    return [query(db, "SELECT n FROM totals") for db in files]


@pytest.mark.parametrize(("table", "steps"), [*(("by name", each) for each in STEPS), ("by id", "upsert")])
def test_each_device_creates_the_total_and_later_raises_it(table, steps):
    with ledgers(ENTRIES + (BY_ID if table == "by id" else BY_NAME) + STEPS[steps]) as (mesh, files):
        for total in (2, 4):
            for at, db in enumerate(files):
                enter(db, f"entry {total + at}")
            assert count_all(mesh, files) == [[(total,)]] * 2


def enter_apart_and_meet(mesh, files, *first):
    """Make an entry on each device, in turn, and let these devices meet before the others."""
    for at, db in enumerate(files):
        enter(db, f"entry {at}")
        signed(db)
    mesh.partition(*(list(mesh)[each] for each in first))
    mesh.wait_synced(timeout_s=15)


@pytest.mark.parametrize("table", [BY_NAME, BY_ID], ids=["by name", "by id"])
def test_three_devices_create_the_total(table):
    with ledgers(ENTRIES + table + STEPS["upsert"], "abc") as (mesh, files):
        enter_apart_and_meet(mesh, files, 0, 2)
        assert count_all(mesh, files) == [[(3,)]] * 3


def test_a_count_is_kept_if_the_row_that_it_was_merged_into_is_merged_in_turn():
    with ledgers(ENTRIES + BY_ID + STEPS["upsert"], "abc") as (mesh, files):
        enter_apart_and_meet(mesh, files, 1, 2)
        sync(mesh)
        first, *_ = mesh
        first.settle_conflicts([each.id for each in first.conflicts()], choice="count")
        sync(mesh)
        assert [query(db, "SELECT n FROM totals") for db in files] == [[(3,)]] * 3


def test_a_later_entry_does_not_outdate_the_total_that_another_device_has_created():
    with ledgers(ENTRIES + BY_NAME + STEPS["upsert"]) as (mesh, files):
        for at, db in enumerate([*files, files[0]]):
            enter(db, f"entry {at}")
        assert count_all(mesh, files) == [[(3,)]] * 2


def test_nor_does_it_if_the_rows_have_different_ids():
    with ledgers(ENTRIES + BY_ID + STEPS["upsert"]) as (mesh, files):
        for at, db in enumerate([*files, files[0]]):
            enter(db, f"entry {at}")
        sync(mesh)
        assert [[each.kind for each in node.conflicts()] for node in mesh] == [["unique"]] * 2


def test_a_total_that_replace_has_moved_to_a_new_id_is_not_added_up_from_zero():
    with ledgers(ENTRIES + BY_ID + STEPS["replace"]) as (mesh, files):
        enter(files[0], "first")
        sync(mesh)
        for at, db in enumerate(files):
            enter(db, f"entry {at}")
        sync(mesh)
        for node in mesh:
            (card,) = node.explain_conflicts([each.id for each in node.conflicts()])
            assert "count" not in [each.name for each in card.choices]


def test_a_trigger_that_is_added_later_makes_its_column_a_total():
    with ledgers(ENTRIES + BY_NAME) as (mesh, files):
        for at, db in enumerate(files):
            run(db, STEPS["upsert"])
            enter(db, f"entry {at}")
        # An insert that is signed only after the other has arrived does not say where its total started.
        wait_until(lambda: all(node.activity().transactions for node in mesh))
        assert count_all(mesh, files) == [[(2,)]] * 2


@pytest.mark.parametrize("table", [BY_NAME, BY_ID], ids=["by name", "by id"])
@pytest.mark.parametrize("is_starter", [True, False], ids=["starter row", "total"])
def test_devices_that_were_used_before_pairing_do_not_lose_a_count_silently(table, is_starter):
    with BlockingLocalMesh("a") as mesh:
        mesh.add("b", paired=False)
        a, b = mesh
        for node, memo in ((a, "Bus"), (b, "Tea")):
            db = node.database(node.home.path / "app.db")
            with db.migration(version=1):
                run(db, ENTRIES + table + STEPS["upsert"])
                run(db, "INSERT INTO totals (kind, n) VALUES ('food', 10)" if is_starter else "")
            enter(db, memo)
        b.join(a.invite().invite)
        sync(mesh)
        assert [each.column for each in b.conflicts()] == ["n"]


def test_references_flags_and_the_results_of_migrations_need_no_conflict():
    schema = """
    CREATE TABLE lists (id INTEGER PRIMARY KEY, name TEXT);
    CREATE TABLE tasks (id INTEGER PRIMARY KEY, list REFERENCES lists, done INTEGER, seen BOOLEAN, price INTEGER);
    CREATE TRIGGER ticked AFTER UPDATE OF done ON tasks BEGIN UPDATE tasks SET seen = 1 WHERE id = new.id; END;
    """
    with ledgers(schema) as (mesh, files):
        run(files[0], "INSERT INTO lists VALUES (5, 'Home'), (6, 'Work'); INSERT INTO tasks VALUES (1, 5, 0, 0, 3)")
        sync(mesh)
        for db in files:
            run(db, "UPDATE tasks SET list = 6, done = 1")
            with db.migration(version=2):
                run(db, "UPDATE tasks SET price = price * 100")
        sync(mesh)
        assert [node.conflicts() for node in mesh] == [[], []]
        assert query(files[0], "SELECT * FROM tasks") == [(1, 6, 1, 1, 300)]


def test_a_save_counts_although_the_file_shows_an_equal_change_already():
    with ledgers(BY_NAME) as (mesh, files):
        here, there = files
        run(here, "INSERT INTO totals VALUES ('tea', 10)")
        sync(mesh)
        run(there, "UPDATE totals SET n = 9")
        sync(mesh)
        here.save("totals", {"kind": "tea", "n": 9}, base={"kind": "tea", "n": 10})
        assert count_all(mesh, files) == [[(8,)]] * 2


def test_a_total_is_not_added_up_from_zero_if_a_save_does_not_say_where_it_started():
    with ledgers(ENTRIES + BY_NAME + STEPS["upsert"]) as (mesh, files):
        here, there = files
        for db, memo in ((here, "Bus"), (there, "Tea")):
            enter(db, memo)
            sync(mesh)
        here.save("totals", {"kind": "food", "n": 7}, base={"kind": "food", "n": 1})
        sync(mesh)
        for node in mesh:
            (card,) = node.explain_conflicts([each.id for each in node.conflicts()])
            assert "count" not in [each.name for each in card.choices]


SWAP = "BEGIN; DELETE FROM entries; INSERT INTO entries (memo, cents) VALUES ('{}', 500); COMMIT"
SAME_EDIT = "UPDATE entries SET cents = 700"


@pytest.mark.parametrize(
    "scripts",
    [
        (SWAP.format("Tea"), "DELETE FROM entries"),
        (SWAP.format("Tea"), SWAP.format("Jam")),
        (SAME_EDIT, SAME_EDIT),
        (SWAP.format("Tea"), "PRAGMA foreign_keys = ON; DELETE FROM trips"),
    ],
    ids=["one nets zero", "both net zero", "same edit", "cascade"],
)
def test_changes_behind_a_total_are_a_conflict_even_if_they_leave_it_as_it_was(scripts):
    with ledgers(LEDGER) as (mesh, files):
        run(files[0], FIRST_ROWS + "UPDATE entries SET trip = 1")
        sync(mesh)
        for db, script in zip(files, scripts, strict=True):
            run(db, script)
        sync(mesh)
        assert all("balance" in [each.column for each in node.conflicts()] for node in mesh)


def test_editing_the_row_of_a_total_does_not_write_the_total():
    with ledgers(LEDGER) as (mesh, files):
        run(files[0], FIRST_ROWS)
        sync(mesh)
        run(files[0], "DELETE FROM entries")
        run(files[1], "UPDATE accounts SET name = 'Wallet'")
        sync(mesh)
        assert [node.conflicts() for node in mesh] == [[], []]
        assert query(files[0], "SELECT name, balance FROM accounts") == [("Wallet", 0)]


def test_a_sale_in_an_adopted_file_counts(tmp_path):
    paths = [tmp_path / f"{name}.db" for name in "ab"]
    for path in paths:
        with closing(sqlite3.connect(path)) as db:
            db.executescript("CREATE TABLE products (id INTEGER PRIMARY KEY, name TEXT, stock INTEGER)")
    with BlockingLocalMesh("a", "b") as mesh:
        for node, path in zip(mesh, paths, strict=True):
            node.adopt_file(path, whole=False)
        with closing(sqlite3.connect(paths[0])) as db, db:
            db.execute("INSERT INTO products (name, stock) VALUES ('Tea', 10)")
        sync(mesh)
        for path in paths:
            with closing(sqlite3.connect(path)) as db, db:
                db.execute("UPDATE products SET stock = stock - 1")
        sync(mesh)
        first, _ = mesh
        (conflict,) = first.conflicts()
        assert first.settle_conflicts([conflict.id], choice="count")[0].settled
        sync(mesh)
        with closing(sqlite3.connect(paths[0])) as db:
            assert db.execute("SELECT stock FROM products").fetchall() == [(8,)]
