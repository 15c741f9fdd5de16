"""Both devices report a difference between their tables."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.command import meshnode
from support.nodes import COLUMNS, KEY, PATIENCE_S, TABLE, add_notes, until
from support.table_mesh import devices, mismatches, run_sql, shows
from support.whole_files import execute

from meshnode import Node, NotFoundError
from meshnode.control.web.pages.mesh import attention_of
from meshnode.review.mismatches import report
from meshnode.store.log import held

pytestmark = pytest.mark.slow

DIFFERENCES = {  # the table, key and columns on b; the kind; what a and b have
    "typo": (TABLE, KEY, {"titel": "TEXT", "done": "INTEGER"}, "name", "title TEXT", "titel TEXT"),
    "column case": (TABLE, KEY, {"Title": "TEXT", "done": "INTEGER"}, "name", "title TEXT", "Title TEXT"),
    "table case": ("Notes", KEY, COLUMNS, "name", "notes", "Notes"),
    "column": (TABLE, KEY, {"title": "TEXT"}, "column", "done INTEGER", ""),
    "key": (TABLE, {"uid": "TEXT"}, COLUMNS, "key", "id TEXT", "uid TEXT"),
    "affinity": (TABLE, KEY, {"title": "NUMERIC", "done": "INT"}, "type", "title TEXT", "title NUMERIC"),
}


async def metric(node: Node, name: str) -> float:
    return next(each.samples[0].value for each in await node.metrics() if each.name == f"meshnode_{name}")


@pytest.mark.parametrize("case", DIFFERENCES)
async def test_both_devices_report_both_sides(tmp_path: Path, case: str) -> None:
    table, key, columns, kind, on_a, on_b = DIFFERENCES[case]
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a", automatic=False), await mesh.start("b", automatic=False)
        await add_notes(a)
        await b.add_table(table, key, columns)
        await mesh.sync()
        for node, expected in ((a, ("b", on_a, on_b)), (b, ("a", on_b, on_a))):
            result = await node.wait(timeout_s=PATIENCE_S)
            (found,) = result.mismatches
            assert (result.complete, found.kind, (found.name, found.here, found.there)) == (True, kind, expected)
            assert (await node.status()).mismatches == (await node.show_table(found.table)).mismatches == [found]
            (finding,) = (await node.doctor(["schema"])).findings
            assert (finding.verdict, finding.found) == ("warn", found.message)


async def test_typo_is_reported_after_the_columns_have_merged_and_the_advice_fixes_it(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b", online=False)
        await a.add_table(TABLE, KEY, {"title": "TEXT", "line1": "TEXT"})
        await b.add_table(TABLE, KEY, {"titel": "TEXT", "line2": "TEXT"})
        await a.put(TABLE, {"id": "1"}, {"title": "a"})
        await b.put(TABLE, {"id": "2"}, {"titel": "b"})
        await mesh.sync()
        assert [(each.here, each.there) for each in await mismatches(a, "name")] == [("title", "titel")]
        assert [(each.here, each.there) for each in await mismatches(b, "name")] == [("titel", "title")]
        await run_sql(b, "ALTER TABLE notes DROP COLUMN title")
        await b.alter_table(TABLE, rename_columns={"titel": "title"})
        await mesh.sync()
        assert "on this device, drop 'titel' in SQL" in (await mismatches(a, "name"))[0].advice
        await run_sql(a, "ALTER TABLE notes DROP COLUMN titel")
        for node in (a, b):
            await shows(node, {"1": {"title": "a"}, "2": {"title": "b"}})
            await mismatches(node)


async def test_missing_table_is_reported_unless_scope_or_class_excludes_it(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b", automatic=False)
        await add_notes(a)
        await a.add_table("diary", KEY, {}, table_class="private")
        await a.add_table("readings", KEY, {}, table_class="raw")
        await mesh.sync()
        assert [each.table for each in await mismatches(a, "table")] == [TABLE]
        details = await b.show_table(TABLE)
        assert details.definition is None
        assert [each.there for each in details.mismatches] == ["key (id TEXT), columns (title TEXT, done INTEGER)"]
        with pytest.raises(NotFoundError):
            await b.show_table("diary")
        await b.set_policy("scope", ["*.*", "!main.notes"])
        await mismatches(a)
        await mismatches(b)


async def test_ignored_columns_are_counted_and_retired_devices_are_not_compared(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a", automatic=False), await mesh.start("b", automatic=False)
        await a.add_table(TABLE, KEY, {})
        await add_notes(b)
        await b.put(TABLE, {"id": "1"}, {"title": "x", "done": 1})
        await b.put(TABLE, {"id": "2"}, {"title": "y"})
        await mesh.sync()
        names = ("ignored_columns", "ignored_values", "schema_mismatches")
        assert [await metric(a, name) for name in names] == [2, 3, 2]
        await a.alter_table(TABLE, add_columns={"title": "TEXT"})
        assert [await metric(a, name) for name in names] == [1, 1, 1]
        await a.retire("b")
        assert (await a.status()).mismatches == []


async def test_adopted_tables_differ_only_between_files(tmp_path: Path) -> None:
    for name, extra in (("a", ", due TEXT"), ("b", "")):
        with closing(sqlite3.connect(tmp_path / f"{name}.db")) as db:
            db.execute(f"CREATE TABLE notes (id INTEGER PRIMARY KEY, title TEXT{extra})")
    async with devices(tmp_path) as mesh:
        a, b, hub = await mesh.start("a"), await mesh.start("b"), await mesh.start("hub")
        await a.adopt_file(tmp_path / "a.db", whole=False)
        await b.adopt_file(tmp_path / "b.db", whole=False)

        async def has_table() -> bool:
            return bool(await hub.tables())

        await until(hub, has_table)
        for node, other in ((a, "b"), (b, "a")):
            (found,) = await mismatches(node, "column")
            assert (found.name, found.table, found.column) == (other, TABLE, "due")
            assert found.advice == "upgrade the application on the device that is behind"
        await mismatches(hub)
        await b.release_file(tmp_path / "b.db")
        for node in (a, b, hub):
            await mismatches(node)


async def test_dropping_the_last_table_of_a_file_is_no_release(tmp_path: Path) -> None:
    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b")
        for name, node in (("a", a), ("b", b)):
            execute(tmp_path / f"{name}.db", "CREATE TABLE notes (id INTEGER PRIMARY KEY, title TEXT)")
            await node.adopt_file(tmp_path / f"{name}.db", whole=False, schema="main")
        await b.wait_synced()
        execute(tmp_path / "b.db", "DROP TABLE notes")
        (found,) = await mismatches(a, "table")
        assert (found.name, found.advice) == ("b", "upgrade the application on the device that is behind")


async def test_changes_that_wait_for_a_migration_are_shown(tmp_path: Path) -> None:
    def migrate(name: str, script: str) -> None:
        with closing(sqlite3.connect(tmp_path / f"{name}.db", timeout=PATIENCE_S)) as db:
            db.executescript(f"BEGIN IMMEDIATE; {script}; COMMIT")

    async with devices(tmp_path) as mesh:
        a, b = await mesh.start("a"), await mesh.start("b")
        for name, node in (("a", a), ("b", b)):
            migrate(name, "CREATE TABLE notes (id TEXT PRIMARY KEY, title TEXT); PRAGMA user_version = 1")
            await node.adopt_file(tmp_path / f"{name}.db", whole=False)
        await mesh.sync()
        migrate("a", "PRAGMA user_version = 2")
        await mesh.sync()
        migrate("a", "INSERT INTO notes VALUES ('1', 'new')")
        await mesh.sync()
        status = await b.status()
        (line,) = status.files[0].versions
        assert any(line in each.text for each in attention_of(status))
        assert any(line in each.found for each in (await b.doctor(["schema"])).findings)
    for command in (["status"], ["wait", "--timeout", "0"]):
        result = await meshnode(*command, home=tmp_path / "b")
        assert (result.code, line in result.out + result.err) == (0, True)


@pytest.mark.parametrize(("name", "argument"), [("due", "due:TYPE"), (held.OTHER_COLUMNS, "NAME:TYPE")])
def test_the_advice_for_ignored_columns_has_a_name_or_a_placeholder(name: str, argument: str) -> None:
    ignored = held.IgnoredColumn(table_no=1, name=name, values=3, last_ms=0, site=None)
    mismatch = report._ignored_column(report.MismatchBuilder(TABLE, site="", device="b"), ignored)
    assert f"--add-column {argument}`" in mismatch.advice
