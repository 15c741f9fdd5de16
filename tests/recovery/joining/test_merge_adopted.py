"""Merging devices whose adopted databases were used apart."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.adopted_homes import select
from support.separate import invite, separate, synced
from support.waiting import moment

from meshnode.errors import UsageError
from meshnode.store.log import schema_records
from meshnode.store.tables.queries import changes_since

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE albums (id INTEGER PRIMARY KEY, title TEXT);
CREATE TABLE tracks (name TEXT PRIMARY KEY, album_id INTEGER REFERENCES albums);
CREATE TABLE settings (name TEXT PRIMARY KEY, value TEXT);
PRAGMA user_version = 3;
"""
TRACKS = "SELECT title, name FROM albums JOIN tracks ON album_id = id ORDER BY 1"


def run(file: Path, script: str) -> None:
    with closing(sqlite3.connect(file, timeout=60)) as db:
        db.executescript(script)


def album(title: str) -> str:
    return (
        f"INSERT INTO albums (title) VALUES ('{title}'); INSERT INTO tracks VALUES ('of {title}', last_insert_rowid());"
    )


async def test_rows_with_the_same_id_stay_apart(tmp_path: Path) -> None:
    files = tmp_path / "a.db", tmp_path / "b.db"
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b") as b:
        for node, file in zip((a, b), files, strict=True):
            run(file, SCHEMA + album(f"{file.stem}1"))
            await node.adopt_file(file, whole=False)
            await moment()
            run(file, album(f"{file.stem}2") + f"INSERT INTO settings VALUES ('theme', '{file.stem}')")
            await node.wait(timeout_s=60)
        feed = await b.storage.read(lambda tx: changes_since(tx, 0, 100, 2**20))

        await b.join(await invite(a))

        assert await b.storage.read(lambda tx: changes_since(tx, 0, len(feed), 2**20)) == feed != []
        await synced(b, a, b)
        for file in files:
            run(file, album(f"{file.stem}3"))
        await synced(b, a, b)
        expected = [(title, f"of {title}") for title in ("a1", "a2", "a3", "b1", "b2", "b3")]
        for file in files:
            assert select(file, TRACKS) == expected
            assert select(file, "SELECT value FROM settings") == [("b",)]
        assert [each.table for each in await b.conflicts()] == ["settings"]
        versions = await a.storage.read(schema_records.version_changes)
        assert [each.body.version and each.body.version.number for each in versions] == [3, 3]


async def test_a_row_deleted_from_one_copy_of_a_file_stays_deleted(tmp_path: Path) -> None:
    files = tmp_path / "a.db", tmp_path / "b.db"
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b") as b:
        for node, file in zip((a, b), files, strict=True):
            run(file, SCHEMA + "INSERT INTO albums (title) VALUES ('kept'), ('deleted')")
            await node.adopt_file(file, whole=False)
        await moment()
        run(files[1], "DELETE FROM albums WHERE title = 'deleted'")

        await b.join(await invite(a))

        await synced(b, a, b)
        for file in files:
            assert select(file, "SELECT * FROM albums") == [(1, "kept")]


async def test_rows_that_wait_for_a_migration_stop_the_merge(tmp_path: Path) -> None:
    files = tmp_path / "b.db", tmp_path / "c.db"
    async with (
        separate(tmp_path / "a") as a,
        separate(tmp_path / "b") as b,
        separate(tmp_path / "c", invite=await invite(b)) as c,
    ):
        for node, file in zip((b, c), files, strict=True):
            run(file, SCHEMA + album("old"))
            await node.adopt_file(file, whole=False)
            await synced(b, c)
        migration = "ALTER TABLE albums ADD COLUMN year; PRAGMA user_version = 4;"
        run(files[1], migration)
        await synced(c, b)
        run(files[1], "UPDATE albums SET year = 1999")
        await synced(c, b)
        text = await invite(a)

        with pytest.raises(UsageError, match=r"'albums'.*does not show yet"):
            await b.join(text, leave_members=True)

        run(files[0], migration)
        await b.join(text, leave_members=True)
        await synced(b, a)
        assert [row.columns for row in await a.rows("albums")] == [{"title": "old", "year": 1999}]


async def test_a_missing_file_stops_the_merge(tmp_path: Path) -> None:
    file = tmp_path / "b.db"
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b") as b:
        run(file, SCHEMA + album("b1"))
        await b.adopt_file(file, whole=False)
        file.rename(tmp_path / "elsewhere.db")
        with pytest.raises(UsageError, match="not in sync"):
            await b.join(await invite(a))
        assert len(await a.members()) == 1
