"""Adding and renaming columns on real nodes."""

import sqlite3
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from support.nodes import TABLE, add_notes, until
from support.table_mesh import devices, mismatches, run_sql, shows

from meshnode import Node, NotFoundError, RegistrationError, UsageError

pytestmark = pytest.mark.slow

KEY = {"id": "1"}
RENAME = {"title": "heading"}


async def is_consistent(node: Node) -> None:
    """Wait for the rebuild after a schema change, then require that the log reproduces the rows."""

    async def rebuilt() -> bool:
        return not any("not applied to all rows" in each.what for each in (await node.check()).differences)

    await until(node, rebuilt)
    assert (await node.check()).differences == []


async def test_renamed_column_keeps_its_values_everywhere_without_new_events(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b")
        await add_notes(a)
        await a.put(TABLE, KEY, {"title": "milk"})
        await mesh.sync()
        view = await a.alter_table(TABLE, rename_columns=RENAME, add_columns={"due": "TEXT"})
        assert [(each.name, each.former_names) for each in view.columns] == [
            ("heading", ["title"]),
            ("done", []),
            ("due", []),
        ]
        await a.alter_table(TABLE, rename_columns={"heading": "subject"})
        late = await mesh.start("late")
        for node in (a, b, late):
            await shows(node, {"1": {"subject": "milk"}})
            await is_consistent(node)
            assert (await node.status()).events == 1
            await mismatches(node)
        assert await a.digest() == await b.digest() == await late.digest()


@pytest.mark.parametrize("last", ["a", "b"])
async def test_offline_edit_under_the_old_name_competes_by_clock(tmp_path: Path, last: str) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b")
        await add_notes(a)
        await mesh.sync()
        await b.set_online(False)
        await a.alter_table(TABLE, rename_columns=RENAME)
        writes = [(a, {"heading": "a"}), (b, {"title": "b"})]
        for node, columns in writes if last == "b" else reversed(writes):
            written_ms = (await node.put(TABLE, KEY, columns)).hlc[0]
            while time.time_ns() // 1_000_000 <= written_ms:  # the next write must get a later clock
                pass
        await mesh.sync()
        for node in (a, b):
            await shows(node, {"1": {"heading": last}})
            (conflict,) = await node.conflicts()
            assert (conflict.column, {conflict.ours.value, conflict.theirs.value}) == ("heading", {"a", "b"})
            await is_consistent(node)


@pytest.mark.parametrize("size", [4, 5000])  # a large value is read from the log, under its old name
async def test_open_conflict_can_be_resolved_after_a_rename(tmp_path: Path, size: int) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b")
        await add_notes(a)
        await mesh.sync()
        await b.set_online(False)
        await a.put(TABLE, KEY, {"title": "a" * size})
        await b.put(TABLE, KEY, {"title": "b" * size})
        await mesh.sync()
        await a.alter_table(TABLE, rename_columns=RENAME)
        await is_consistent(a)
        (conflict,) = await a.conflicts()
        loser = "b" if conflict.shown == "ours" else "a"
        await a.resolve_conflict(conflict.id, prefer=loser)
        await shows(b, {"1": {"heading": loser * size}})


async def test_device_that_keeps_the_old_name_keeps_syncing(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b", automatic=False)
        await add_notes(a, b)
        await a.alter_table(TABLE, rename_columns=RENAME)
        await a.put(TABLE, KEY, {"heading": "new"})
        await b.put(TABLE, {"id": "2"}, {"title": "old"})
        await shows(a, {"1": {"heading": "new"}, "2": {"heading": "old"}})
        await shows(b, {"1": {"title": "new"}, "2": {"title": "old"}})
        (found,) = await mismatches(b, "name")
        assert "--rename-column title=heading` on this device" in found.advice
        await is_consistent(b)


async def test_concurrent_renames_converge_and_are_reported(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b")
        await add_notes(a)
        await mesh.sync()
        await b.set_online(False)
        await a.alter_table(TABLE, rename_columns=RENAME)
        await b.alter_table(TABLE, rename_columns={"title": "subject"})
        await a.put(TABLE, KEY, {"heading": "a"})
        await b.put(TABLE, {"id": "2"}, {"subject": "b"})
        await mesh.sync()
        await shows(a, {"1": {"heading": "a"}, "2": {"heading": "b"}})
        await shows(b, {"1": {"subject": "a"}, "2": {"subject": "b"}})
        (found,) = await mismatches(a, "name")
        assert (found.name, found.here, found.there) == ("b", "heading TEXT", "subject TEXT")
        await a.alter_table(TABLE, rename_columns={"heading": "subject"})
        await shows(a, {"1": {"subject": "a"}, "2": {"subject": "b"}})
        for node in (a, b):
            await mismatches(node)
            await is_consistent(node)


async def test_rename_keeps_values_and_clocks_below_the_horizon(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a = await mesh.start("a")
        await add_notes(a)
        written_ms = (await a.put(TABLE, KEY, {"title": "milk"})).hlc[0]
        while time.time_ns() // 1_000_000 <= written_ms:
            pass
        assert (await a.evict(TABLE, before_ms=written_ms + 1, everything=True)).events == 1
        before = await a.explain(TABLE, KEY)
        await a.alter_table(TABLE, rename_columns=RENAME)
        await is_consistent(a)
        after = await a.explain(TABLE, KEY)
        assert before is not None
        assert after is not None
        assert (after.columns[0].value, after.columns[0].clock) == ("milk", before.columns[0].clock)


async def test_retiring_a_device_restores_a_value_written_under_the_old_name(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b")
        await add_notes(a)
        await a.put(TABLE, KEY, {"title": "good"})
        await a.alter_table(TABLE, rename_columns=RENAME)
        await mesh.sync()
        cutoff_ms = time.time_ns() // 1_000_000
        while time.time_ns() // 1_000_000 <= cutoff_ms + 1:
            pass
        await b.put(TABLE, KEY, {"heading": "bad"})
        await shows(a, {"1": {"heading": "bad"}})
        await a.retire("b", at_ms=cutoff_ms)
        await shows(a, {"1": {"heading": "good"}})


async def test_withheld_row_and_forgotten_row_after_a_rename(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a", automatic=False), await mesh.start("b", automatic=False)
        await run_sql(a, "CREATE TABLE notes (id TEXT PRIMARY KEY, title TEXT, done INTEGER NOT NULL)")
        await a.add_table(TABLE, {}, {})
        await add_notes(b)
        await b.put(TABLE, KEY, {"title": "waits"})
        await b.put(TABLE, {"id": "2"}, {"title": "secret", "done": 0})
        await mesh.sync()
        await a.alter_table(TABLE, rename_columns=RENAME)
        assert (await a.forget(TABLE, {"id": "2"})).events == 1
        await b.put(TABLE, KEY, {"done": 1})
        await shows(a, {"1": {"heading": "waits", "done": 1}})
        await is_consistent(a)


async def test_rename_in_sql_is_recognized(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b")
        await add_notes(a)
        await a.put(TABLE, KEY, {"done": 1})
        await mesh.sync()
        await run_sql(a, "ALTER TABLE notes RENAME COLUMN done TO finished")
        await shows(a, {"1": {"finished": 1}})
        await shows(b, {"1": {"finished": 1}})


async def test_dropping_the_last_column_and_adding_another_is_no_rename(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a = await mesh.start("a")
        await add_notes(a)
        await a.put(TABLE, KEY, {"done": 1})
        with closing(sqlite3.connect((await a.status()).database, timeout=60)) as db:
            db.executescript("BEGIN IMMEDIATE; ALTER TABLE notes DROP done; ALTER TABLE notes ADD size INTEGER; COMMIT")
        await is_consistent(a)
        await shows(a, {"1": {}})


async def migrate(node: Node, script: str) -> None:
    with closing(sqlite3.connect((await node.status()).database, timeout=60)) as db:
        db.executescript(f"BEGIN IMMEDIATE; {script}; COMMIT")


def rebuild(columns: str, values: str) -> str:
    create = f"CREATE TABLE new (id TEXT PRIMARY KEY, {columns}); INSERT INTO new SELECT id, {values} FROM notes"
    return f"{create}; DROP TABLE notes; ALTER TABLE new RENAME TO notes"


@pytest.mark.parametrize(
    ("script", "done"),
    [
        ("ALTER TABLE notes RENAME title TO heading; ALTER TABLE notes ADD size INTEGER", "done"),
        ("ALTER TABLE notes RENAME title TO heading; CREATE INDEX by_done ON notes (done)", "done"),
        ("ALTER TABLE notes RENAME title TO heading; ALTER TABLE notes RENAME done TO finished", "finished"),
        (rebuild("finished INTEGER, heading TEXT", "done, title"), "finished"),
    ],
    ids=["add", "index", "two", "rebuild"],
)
async def test_rename_in_sql_is_recognized_beside_other_changes(tmp_path: Path, script: str, done: str) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b")
        await add_notes(a)
        await a.put(TABLE, KEY, {"title": "Rent", "done": 1})
        await mesh.sync()
        await migrate(a, script)
        assert (await a.wait(timeout_s=30)).complete
        for node in (a, b):
            await shows(node, {"1": {"heading": "Rent", done: 1}})
            await is_consistent(node)


async def test_values_that_sql_puts_in_a_new_column_fail_wait_until_they_are_signed(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b")
        await add_notes(a)
        await a.put(TABLE, KEY, {"title": "Rent", "done": 1})
        await mesh.sync()
        await migrate(a, rebuild("title TEXT, done INTEGER, slug TEXT", "title, done, lower(title)"))
        result = await a.wait(timeout_s=0.5)
        assert (result.complete, "'slug'" in result.reason, "table add" in result.reason) == (False, True, True)
        await a.add_table(TABLE, {}, {})
        assert (await a.wait(timeout_s=30)).complete
        await shows(b, {"1": {"title": "Rent", "done": 1, "slug": "rent"}})
        await is_consistent(a)


REFUSED: dict[str, tuple[dict[str, Any], type[Exception], str]] = {
    "nothing": ({}, UsageError, "nothing to change"),
    "key": ({"rename_columns": {"id": "key"}}, RegistrationError, "part of the key"),
    "unknown": ({"rename_columns": {"none": "x"}}, NotFoundError, "no column 'none'"),
    "back": ({"rename_columns": {"heading": "title"}}, RegistrationError, "former name of column 'heading'"),
    "reuse": ({"rename_columns": {"done": "title"}}, RegistrationError, "former name of column 'heading'"),
    "add former": ({"add_columns": {"title": "TEXT"}}, RegistrationError, "former name of column 'heading'"),
    "taken": ({"rename_columns": {"done": "Heading"}}, RegistrationError, "already has a column 'heading'"),
    "retype": ({"add_columns": {"done": "TEXT"}}, RegistrationError, "already has a column 'done'"),
    "sql": ({"add_columns": {"x": "TEXT; DROP TABLE notes"}}, RegistrationError, "not a SQLite type name"),
    "keyword": ({"add_columns": {"x": "TEXT SELECT"}}, RegistrationError, "SQLite cannot alter"),
    "half": ({"rename_columns": {"done": "ok"}, "add_columns": {"": "TEXT"}}, RegistrationError, "invalid name"),
}


async def test_refused_changes_change_nothing(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a = await mesh.start("a")
        await add_notes(a)
        await a.put(TABLE, KEY, {"title": "milk", "done": 1})
        view = await a.alter_table(TABLE, rename_columns=RENAME)
        assert await a.alter_table(TABLE, rename_columns=RENAME, add_columns={"done": "INTEGER"}) == view
        for arguments, error, text in REFUSED.values():
            with pytest.raises(error, match=text):
                await a.alter_table(TABLE, **arguments)
        with pytest.raises(UsageError, match="'title' of table 'notes' was renamed to 'heading'"):
            await a.put(TABLE, KEY, {"title": "old"})
        with pytest.raises(RegistrationError, match="was renamed to 'heading'"):
            await add_notes(a)
        assert await a.tables() == [view]
        await shows(a, {"1": {"heading": "milk", "done": 1}})


async def test_adopted_table_cannot_be_altered_or_removed(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "app.db")) as db:
        db.execute("CREATE TABLE notes (id INTEGER PRIMARY KEY, title STRING)")
    async with devices(tmp_path) as mesh:
        a = await mesh.start("a")
        await a.adopt_file(tmp_path / "app.db", whole=False)
        with pytest.raises(RegistrationError, match="migration of the application"):
            await a.alter_table(TABLE, rename_columns=RENAME)
        with pytest.raises(RegistrationError, match="--local"):
            await a.remove_table(TABLE)
        assert [each.warnings for each in await a.tables()] == [[]]


async def test_misleading_type_names_are_refused(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    suggestions = {"STRING": "TEXT", "TXET": "TEXT", "UUID": "TEXT", "bytes": "BLOB", "RAEL": "REAL"}
    fine = ["TEXT", "VARCHAR(20)", "INT", "DECIMAL(10, 2)", "boolean", "DATETIME", "DOUBLE PRECISION", ""]
    async with devices(tmp_path) as mesh:
        a = await mesh.start("a")
        assert (await a.add_table("t", {"id": "TEXT"}, {f"c{n}": each for n, each in enumerate(fine)})).warnings == []
        for declared, suggestion in suggestions.items():
            with pytest.raises(RegistrationError, match=f"^column {declared!r}.*probably {suggestion}$"):
                await a.alter_table("t", add_columns={declared: declared})
        with pytest.raises(RegistrationError, match="probably TEXT"):
            await a.add_table("u", {"id": "STRING"}, {})
        with closing(sqlite3.connect(a.home.database_path)) as db:
            db.execute("CREATE TABLE u (id STRING PRIMARY KEY)")
        assert len((await a.add_table("u", {"id": "STRING"}, {})).warnings) == 1
    assert "column-type table=u" in caplog.text
