"""Every read of an adopted table agrees with its file."""

import sqlite3
from contextlib import closing
from dataclasses import dataclass

import pytest

from meshnode import Where
from meshnode.tables.typed.live_query import LiveQuery
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow


@dataclass
class Tag:
    id: str
    name: str
    note: str = ""


def sql(path, statement):
    with closing(sqlite3.connect(path, timeout=30)) as db, db:
        return db.execute(statement).fetchall()


@pytest.mark.parametrize("schema", [None, "app"])
def test_reads_leave_out_hidden_rows_and_include_new_sql_writes(tmp_path, schema):
    name = f"{schema}.tags" if schema else "tags"
    paths = tmp_path / "desk.db", tmp_path / "lap.db"
    with BlockingLocalMesh("desk", "lap") as mesh:
        for node, path in zip(mesh, paths, strict=True):
            sql(path, "CREATE TABLE tags (id TEXT PRIMARY KEY, name TEXT UNIQUE, note TEXT)")
            node.adopt_file(path, whole=False, **({"schema": schema} if schema else {}))
        mesh.wait_synced(timeout_s=60)
        mesh.partition()
        for node, path, key in zip(mesh, paths, "ba", strict=True):
            sql(path, f"INSERT INTO tags VALUES ('{key}', 'same', '{path.stem}')")
            assert node.table(name).count() == 1
        mesh.heal()
        mesh.wait_synced(timeout_s=60)
        sql(path, "INSERT INTO tags VALUES ('c', 'other', '')")

        tags, shown = node.table(name, Tag), [Tag("b", "same", "desk"), Tag("c", "other")]
        assert [Tag(*row) for row in sql(path, "SELECT * FROM tags ORDER BY id")] == shown
        assert list(tags.rows()) == shown
        assert list(tags.rows(offset=1)) == shown[1:]
        assert (tags.count(), node.table(name).count({"name": "same"})) == (2, 1)
        assert [tags.get(key) for key in "abc"] == [None, *shown]
        assert (node.get(name, {"id": "a"}), [row.key["id"] for row in node.rows(name)]) == (None, ["b", "c"])
        select = f'SELECT * FROM "{name}" ORDER BY id'
        assert node.query(select, row=Tag) == shown
        with node.live(select) as results:
            assert next(results) == list(map(vars, shown))
        for options in ({"format": "csv"}, {"format": "jsonl"}, {"where": "id < 'z'"}):
            chunks = list(node.export_text(name, **options))
            assert (chunks[-1].rows, "lap" in "".join(each.text for each in chunks)) == (2, False)
        assert sum(len(page.rows) for page in node.find_rows(name, hidden=True)) == 3

        # A file hides a row some time after its change has entered the feed.
        with closing(LiveQuery([node.storage.file], select, (), Tag)) as live:
            for is_hidden, count in ((0, 3), (1, 2)):
                sql(node.storage.file.path, f"UPDATE meshnode_conflicts SET active = {is_hidden} WHERE detail NOT NULL")
                assert len(live.poll() or ()) == count

        assert tags.delete_where({"name": "same"}).events == 1  # the hidden row takes its place
        assert tags.get("a") == Tag("a", "same", "lap")


@dataclass
class Span:
    id: str
    low: int = 0
    high: int = 9


def test_reads_show_the_last_valid_version_that_a_file_keeps(tmp_path):
    paths = tmp_path / "desk.db", tmp_path / "lap.db"
    with BlockingLocalMesh("desk", "lap") as mesh:
        for node, path, check in zip(mesh, paths, ("", ", CHECK (low < high)"), strict=True):
            sql(path, f"CREATE TABLE spans (id TEXT PRIMARY KEY, low INTEGER, high INTEGER{check})")
            node.adopt_file(path, whole=False)
        sql(paths[0], "INSERT INTO spans VALUES ('a', 1, 5), ('b', 2, 5)")
        mesh.wait_synced(timeout_s=60)
        sql(paths[0], "UPDATE spans SET low = 8 WHERE id = 'a'")
        node.until("SELECT 1 FROM meshnode_conflicts WHERE detail NOT NULL", timeout_s=60)

        spans, shown = node.table("spans", Span), [Span("a", 1, 5), Span("b", 2, 5)]
        assert [spans.get(key) for key in "ab"] == shown == [Span(*row) for row in sql(path, "SELECT * FROM spans")]
        assert list(spans.rows()) == list(spans.rows(Where("low < 3"), order_by="low")) == shown
        assert (spans.count({"low": 8}), node.table("spans").count({"low": 1})) == (0, 1)
        assert list(node.table("spans").rows()) == [row.flat() for row in node.rows("spans")] == list(map(vars, shown))
        assert node.get("spans", {"id": "a"}).columns == {"low": 1, "high": 5}
        assert [row.columns["low"] for page in node.find_rows("spans", hidden=True) for row in page.rows] == [8, 2]
        for options in ({}, {"where": "low < 3"}):
            text = "".join(each.text for each in node.export_text("spans", bom=False, **options))
            assert text.split()[1:] == ['"a",1,5', '"b",2,5']

        (tmp_path / "spans.csv").write_text(text, newline="")
        seq = node.seq()
        assert list(node.import_table("spans", tmp_path / "spans.csv"))[-1].rows == 2
        assert node.seq() == seq  # importing the export does not decide the conflict
