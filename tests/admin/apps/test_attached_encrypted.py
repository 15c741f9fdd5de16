"""The file of an app that attaches to an encrypted home is encrypted too."""

import sqlite3
from contextlib import asynccontextmanager, closing

import pytest
from support.attached import Item, attached, shows
from support.encrypted_files import MARK, files_with_mark
from support.nodes import PATIENCE_S, loopback
from support.waiting import eventually

from meshnode import Home, Node, attach
from meshnode.control.server import ControlServer
from meshnode.errors import ConfigError, LockedError
from meshnode.mesh.retention import attachment_search

pytestmark = [pytest.mark.slow, pytest.mark.needs("sqlcipher3")]

SECRET = "correct horse"


@asynccontextmanager
async def serving(folder, **options):
    home = Home(folder / "home", **options)
    async with Node(home, config=loopback()) as node, ControlServer(node, home):
        yield node


async def test_no_file_shows_a_row_and_the_app_keeps_its_own_tables(tmp_path):
    async with serving(tmp_path, encrypt=True) as node, attached(tmp_path, node.home.path) as app:
        items = await app.table("items", Item).create(key="id")
        await items.upsert(Item("a", MARK), Item("b", MARK))
        attachment = await node.add_attachment(b"content")
        with closing(app.connect()) as db, db:
            db.execute("CREATE TABLE own AS SELECT title, ? AS file FROM items", (str(attachment),))
        assert await app.query("SELECT DISTINCT title FROM own") == [{"title": MARK}]
        assert files_with_mark(tmp_path) == []

        found = await attachment_search.search(node._runtime.storage, node.home.path)
        assert (len(found.attachments), found.problem) == (1, "")
        await node.forget("notes.items", {"id": "a"})
        await shows(app, lambda rows: rows.keys() == {"b"})


async def test_a_plain_file_gets_no_more_rows_and_is_encrypted_when_it_is_attached_again(tmp_path):
    path = tmp_path / "notes.db"
    async with serving(tmp_path) as node:
        app = await attached(tmp_path, node.home.path).__aenter__()
        items = await app.table("items", Item).create(key="id")
        await items.upsert(Item("old", MARK))
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("CREATE TABLE own AS SELECT title FROM items")

    async with serving(tmp_path, encrypt=True, passphrase=SECRET) as node:
        await node.put("notes.items", {"id": "new"}, {"title": MARK, "number": 0})
        await eventually(lambda: isinstance(app._active_follower.error, ConfigError))
        with pytest.raises(ConfigError, match="attach again"):
            await app.caught_up()
        assert await app.query("SELECT id FROM items") == [{"id": "old"}]
        await app.close()

        with pytest.raises(LockedError, match="passphrase"):
            await attached(tmp_path, node.home.path).__aenter__()
        home = Home(node.home.path, passphrase=SECRET)
        async with attach(path, schema="notes", home=home, patience_s=PATIENCE_S) as app:
            await shows(app, lambda rows: rows.keys() == {"old", "new"})
            assert await app.query("SELECT title FROM own") == [{"title": MARK}]
            assert files_with_mark(tmp_path) == []
