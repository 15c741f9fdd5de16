"""Every read of an adopted table agrees with its file."""

import sqlite3
from contextlib import closing
from dataclasses import dataclass

import pytest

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
            node.adopt_file(path, **({"schema": schema} if schema else {}))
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

        sql(path, "DELETE FROM tags WHERE id = 'b'")
        assert tags.get("a") == Tag("a", "same", "lap")
