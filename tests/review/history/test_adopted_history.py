"""History and reverts of adopted files, whose integer ids can be reused."""

import sqlite3
from contextlib import closing
from itertools import pairwise

import pytest

from meshnode.store.tables import row_states, skipped_versions
from meshnode.store.tables.pending_rows import RowId

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE lists (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE);
CREATE TABLE items (id INTEGER PRIMARY KEY, list INTEGER NOT NULL REFERENCES lists, title TEXT);
INSERT INTO lists VALUES (1, 'shop'), (2, 'work');
INSERT INTO items VALUES (1, 1, 'milk'), (2, 2, 'report');
"""
UPPERCASE = "BEGIN; UPDATE items SET title = upper(title); PRAGMA user_version = 2; COMMIT"


@pytest.fixture
async def app(devices, clock, tmp_path):
    (node,) = await devices.create("a")

    async def sql(script):
        with closing(sqlite3.connect(tmp_path / "app.db")) as db:
            found = db.execute(script).fetchall() if script.startswith("SELECT") else db.executescript(script)
        await node.run_query("SELECT 1")  # captures the file's writes
        return found

    await sql(SCHEMA)
    await node.adopt_file(tmp_path / "app.db", whole=False)
    await node.put("lists", {"id": 2}, {"name": "job"})  # later captures are dated after this write
    return node, sql


async def mark(node, clock):
    """Return a time between two captures, whose own times come from the system clock."""
    then = clock.mark()
    await node.put("notes", {"id": "tick"}, {})
    return then


async def test_a_reused_id_has_the_history_of_both_rows_and_reverts_to_the_first(app, clock):
    node, sql = app
    then = await mark(node, clock)
    await sql("DELETE FROM items WHERE id = 1")
    await sql("INSERT INTO items VALUES (1, 2, 'other')")
    entries = (await node.history("items", {"id": 1})).entries
    assert [(each.incarnation, each.action) for each in entries] == [(2, "insert"), (1, "delete"), (1, "insert")]
    assert {change.column for each in entries for change in each.changes} == {"list", "title"}
    past = [row.flat() async for page in node.find_rows("items", at_ms=then) for row in page.rows]
    assert past == [{"id": 1, "list": 1, "title": "milk"}, {"id": 2, "list": 2, "title": "report"}]
    report = await node.revert("items", {"id": 1}, to_ms=then)
    assert (report.restored, report.deleted, report.warnings) == (1, 1, [])
    assert await sql("SELECT * FROM items") == [(1, 1, "milk"), (2, 2, "report")]


async def test_rows_from_before_the_adoption_are_not_deleted(app):
    node, sql = app
    report = await node.revert("items", to_ms=1_600_000_000_000)
    assert (report.changed, report.skipped) == (0, 2)
    assert len(await sql("SELECT * FROM items")) == 2


async def test_a_revert_says_when_the_file_must_hide_a_row(app, clock):
    node, sql = app
    then = await mark(node, clock)
    await sql("DELETE FROM items WHERE id = 1; DELETE FROM lists WHERE id = 1")
    await sql("INSERT INTO lists VALUES (3, 'shop')")
    report = await node.revert("lists", {"id": 1}, to_ms=then)
    assert "hides 1 more row" in report.warnings[0]
    assert (await node.run_query("SELECT count(*) AS n FROM lists")).rows == [{"n": 2}]
    (shown,) = [page async for page in node.find_rows("lists", hidden=False)]
    assert [row.flat() for row in shown.rows] == (await node.run_query("SELECT * FROM lists ORDER BY id")).rows
    assert "left out 1 row" in shown.warnings[0]


async def test_a_revert_across_a_migration_keeps_renamed_and_added_columns_valid(app, clock):
    node, sql = app
    then = await mark(node, clock)
    await sql("ALTER TABLE items RENAME title TO text; ALTER TABLE items ADD done INTEGER NOT NULL DEFAULT 0")
    await sql("UPDATE items SET text = 'oops', done = 1 WHERE id = 1; DELETE FROM items WHERE id = 2")
    await node.revert("items", to_ms=then)
    assert await sql("SELECT * FROM items") == [(1, 1, "milk", 0), (2, 2, "report", 0)]


async def test_values_that_a_migration_rewrote_are_not_reverted(app, clock):
    node, sql = app
    then = await mark(node, clock)
    await sql(UPPERCASE)
    report = await node.revert("items", to_ms=then)
    assert (report.changed, report.skipped, "migration" in report.warnings[0]) == (0, 2, True)
    assert await sql("SELECT title FROM items") == [("MILK",), ("REPORT",)]


@pytest.mark.parametrize("later", ["", "BEGIN; ALTER TABLE lists ADD color; PRAGMA user_version = 3; COMMIT"])
async def test_changes_after_a_data_migration_are_reverted_to_its_values(app, clock, later):
    node, sql = app
    await sql(UPPERCASE)
    await mark(node, clock)
    await sql(later)
    then = await mark(node, clock)
    await sql("UPDATE items SET title = 'OOPS' WHERE id = 1; DELETE FROM items WHERE id = 2")
    report = await node.revert("items", to_ms=then)
    assert (report.changed, report.skipped) == (2, 0)
    assert await sql("SELECT title FROM items") == [("MILK",), ("REPORT",)]


@pytest.mark.parametrize(("author", "title"), [("old", "tea"), ("new", "TEA")])
async def test_a_value_is_not_restored_in_a_file_with_another_format(app, devices, clock, tmp_path, author, title):
    new, sql = app
    old = await devices.admit("b")
    with closing(sqlite3.connect(tmp_path / "old.db")) as db:
        db.executescript(SCHEMA)
    await old.adopt_file(tmp_path / "old.db", whole=False, existing="replace")
    await devices.send(new, old)
    await sql(UPPERCASE)
    writer, other = (old, new) if author == "old" else (new, old)
    clock.mark()
    await writer.put("items", {"id": 1}, {"title": title})
    then = clock.mark()
    await writer.remove("items", {"id": 1})
    await devices.send(new, old)
    await devices.send(old, new)
    report = await other.revert("items", to_ms=then)
    assert (report.changed, report.skipped) == (0, 1)
    assert "migration" in report.warnings[0]
    assert (await writer.revert("items", to_ms=then)).restored == 1


async def test_a_version_that_was_never_captured_is_not_replaced_by_an_older_one(app, clock):
    node, sql = app
    before, first, between, last = [await mark(node, clock) for _ in range(4)]
    await sql("DELETE FROM items")

    def record(context, tx):
        no = context.tables.named(tx, "main", "items").no
        skipped_versions.record(tx, RowId(no, row_states.keys_after(tx, no, b"", 1)[0]), first, last)

    await node._runtime.storage.transact(record)
    (page,) = [page async for page in node.find_rows("items", at_ms=between)]
    assert "before the node had seen" in page.warnings[0]
    report = await node.revert("items", to_ms=between)
    assert (report.restored, report.skipped, "before the node had seen" in report.warnings[0]) == (1, 1, True)
    assert (await node.revert("items", to_ms=before)).restored == 1


@pytest.mark.parametrize("scope", ["transaction", "file"])
async def test_a_parent_comes_back_together_with_its_children(scope, app, clock, tmp_path):
    node, sql = app
    then = await mark(node, clock)
    await sql("BEGIN; DELETE FROM items WHERE list = 1; DELETE FROM lists WHERE id = 1; COMMIT")
    latest = (await node.activity()).transactions[0]
    assert {(each.action, each.label) for each in latest.rows} == {("delete", "“shop”"), ("delete", "“milk”")}
    arguments = {"transaction": latest.id} if scope == "transaction" else {"file": tmp_path / "app.db", "to_ms": then}
    report = await node.revert(**arguments)
    assert (report.restored, await node.conflicts()) == (2, [])
    assert await sql("SELECT name, title FROM lists JOIN items ON list = lists.id WHERE list = 1") == [("shop", "milk")]


async def test_the_rows_that_a_file_had_at_adoption_cannot_be_undone(app):
    node, _ = app
    report = await node.revert(transaction=(await node.activity()).transactions[-1].id)
    assert (report.changed, report.skipped) == (0, 4)


async def test_writes_that_are_captured_together_are_undone_separately(app, clock, tmp_path):
    node, sql = app
    with closing(sqlite3.connect(tmp_path / "app.db")) as db:
        db.create_function("julianday", 0, lambda: clock.mark() / 86_400_000 + 2440587.5)
        db.executescript("DELETE FROM items WHERE id = 1; UPDATE lists SET name = 'store' WHERE id = 1")
    (edit,) = (await node.activity(limit=1)).transactions
    (delete,) = (await node.activity(before=edit.id, limit=1)).transactions
    assert (await node.revert(transaction=delete.id)).warnings == []
    assert await sql("SELECT name, title FROM lists JOIN items ON list = lists.id WHERE list = 1") == [
        ("store", "milk")
    ]


async def latest(node):
    return (await node.activity()).transactions[0].id


@pytest.mark.parametrize("names", [("title", "text"), ("title", "text", "label")])
@pytest.mark.parametrize("by_time", [False, True])
async def test_an_edit_is_undone_under_the_new_name_of_its_column(app, clock, names, by_time):
    node, sql = app
    then = await mark(node, clock)
    await sql("UPDATE items SET title = 'oops' WHERE id = 1")
    edit = await latest(node)
    for old, new in pairwise(names):
        await mark(node, clock)
        await sql(f"ALTER TABLE items RENAME {old} TO {new}")
    await (node.revert("items", to_ms=then) if by_time else node.revert(transaction=edit))
    assert await sql("SELECT * FROM items") == [(1, 1, "milk"), (2, 2, "report")]


@pytest.mark.parametrize(
    ("later", "reason"),
    [
        (["ALTER TABLE items RENAME title TO text", "UPDATE items SET text = 'tea' WHERE id = 1"], "changed again"),
        (
            ["ALTER TABLE items ADD size; UPDATE items SET size = length(title); ALTER TABLE items DROP title"],
            "migration",
        ),
    ],
)
async def test_an_undo_that_the_file_would_not_show_is_skipped(app, clock, later, reason):
    node, sql = app
    await mark(node, clock)
    await sql("UPDATE items SET title = 'oops' WHERE id = 1")
    edit = await latest(node)
    for script in later:
        await mark(node, clock)
        await sql(script)
    (row,) = (await node.revert(transaction=edit)).rows
    assert reason in row.reason


async def test_the_preview_names_rows_and_warns_of_later_children(app, clock):
    node, sql = app
    then = await mark(node, clock)
    await sql("INSERT INTO lists VALUES (3, 'trip'); INSERT INTO items VALUES (3, 3, 'map')")
    insert = await latest(node)
    preview = await node.preview_revert(transaction=insert)
    assert ([row.label for row in preview.rows], preview.warnings) == (["“trip”", "“map”"], [])
    await mark(node, clock)
    await sql("UPDATE items SET list = 3 WHERE id = 1")
    (warning,) = (await node.preview_revert(transaction=insert)).warnings
    assert "1 row of items" in warning
    assert (await node.preview_revert(to_ms=then)).warnings == []


async def test_a_revert_leaves_alone_a_file_that_its_application_must_close_first(app, clock, tmp_path):
    node, sql = app
    await mark(node, clock)
    await sql("UPDATE items SET title = 'oops' WHERE id = 1")
    edit = await latest(node)
    (tmp_path / "app.toml").write_text('name = "app"\naccess = "when-closed"\n')
    await node.adopt_file(tmp_path / "app.db", profile=tmp_path / "app.toml")
    with closing(sqlite3.connect(tmp_path / "app.db")) as db:
        db.executescript("UPDATE lists SET name = 'unread' WHERE id = 1")
        report = await node.revert(transaction=edit)
        assert (report.changed, report.skipped) == (0, 1)
        assert "app.db is not current" in (await node.activity()).warnings[0]
    assert (await node.revert(transaction=edit)).updated == 1


@pytest.mark.parametrize("rest", ["", "ALTER TABLE items DROP title"])
async def test_a_revert_does_not_clear_a_column_that_a_migration_computed(app, clock, rest):
    node, sql = app
    then = await mark(node, clock)
    await sql(f"ALTER TABLE items ADD label; UPDATE items SET label = upper(title); {rest}")
    report = await node.revert("items", to_ms=then)
    assert await sql("SELECT label FROM items") == [("MILK",), ("REPORT",)]
    assert ["migration" in row.reason for row in report.rows] == [True, True]


@pytest.mark.parametrize("is_deleted_first", [True, False])
async def test_a_row_is_not_restored_without_a_column_that_has_replaced_another(app, clock, is_deleted_first):
    node, sql = app
    label = "ALTER TABLE items ADD label; UPDATE items SET label = hex(title); ALTER TABLE items DROP title"
    migration = f"BEGIN; {label}; PRAGMA user_version = 2; COMMIT"
    await sql("" if is_deleted_first else migration)
    then = await mark(node, clock)
    await sql("DELETE FROM items WHERE id = 2")
    await mark(node, clock)
    await sql(migration if is_deleted_first else "")
    report = await node.revert("items", to_ms=then)
    assert await sql("SELECT count(*) FROM items WHERE label IS NULL") == [(0,)]
    assert (report.changed, report.skipped) == ((0, 2) if is_deleted_first else (1, 0))
