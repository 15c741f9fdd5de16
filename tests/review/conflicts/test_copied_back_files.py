"""A home and its adopted file are copied back without `restore`, and one copy deletes a row that the other edits."""

import shutil
import sqlite3
from contextlib import closing

import pytest
from support.lan_mesh import make_homes
from support.nodes import loopback

from meshnode import Node

pytestmark = pytest.mark.slow

SCHEMA = """CREATE TABLE task (id INTEGER PRIMARY KEY, title, body NOT NULL);
CREATE TABLE step (id INTEGER PRIMARY KEY, task REFERENCES task ON DELETE CASCADE);
INSERT INTO task VALUES (1, 'old', 'text'); INSERT INTO step VALUES (1, 1)"""
EDIT, DELETE = "UPDATE task SET title = 'new'", "DELETE FROM task"


def execute(path, script):
    with closing(sqlite3.connect(path)) as file:
        file.executescript(f"PRAGMA foreign_keys = ON; {script}")


@pytest.mark.parametrize(("lost", "kept"), [(EDIT, DELETE), (DELETE, EDIT)], ids=["lost edit", "lost delete"])
async def test_keeping_the_edit_brings_back_the_row_with_its_children(tmp_path, lost, kept):
    home, peer_home = await make_homes(tmp_path, 2)
    path, copy, bundle = home / "app.db", tmp_path / "copy", tmp_path / "bundle"

    async def send(sender, receiver):
        async for _ in sender.export_events(bundle, force=True):
            pass
        async for _ in receiver.import_events(bundle):
            pass

    execute(path, SCHEMA)
    async with Node(home, config=loopback()) as node:
        await node.adopt_file(path, whole=False)
    shutil.copytree(home, copy)
    async with Node(peer_home, config=loopback()) as peer:
        execute(path, lost)
        async with Node(home, config=loopback()) as node:
            await send(node, peer)
        shutil.rmtree(home)
        copy.rename(home)
        execute(path, kept)
        async with Node(home, config=loopback()) as node:
            for _ in range(3):
                await send(node, peer)
                await send(peer, node)
            listed = {each.id for each in await node.conflicts()}
            assert {each.id for each in await peer.conflicts()} == listed
            await node.settle_conflicts(sorted(listed), choice="keep")
            assert await node.conflicts() == []
    with closing(sqlite3.connect(path)) as file:
        assert file.execute("SELECT title, body FROM task JOIN step ON task = task.id").fetchall() == [("new", "text")]
