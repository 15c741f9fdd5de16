"""An attachment stays for as long as any row on the device refers to it, whether or not that row syncs."""

import json
from contextlib import closing

import pytest
from support.attached import attached, serving_node
from support.blobs import Note, chunks, notes, read
from support.command import meshnode
from support.damage import execute

from meshnode import Node
from meshnode.limits import UNUSED_ATTACHMENT_MS
from meshnode.mesh.retention import attachment_search
from meshnode.mesh.retention.maintenance import collect_garbage
from meshnode.runtime.storage import wall_ms

pytestmark = pytest.mark.slow

LOOPBACK = {"listen": "127.0.0.1", "mdns_enabled": False, "freeze": False}
SCHEMA = """
CREATE TABLE drafts (id INTEGER PRIMARY KEY, file);
CREATE TABLE posts (id INTEGER PRIMARY KEY, file TEXT, preview TEXT);
CREATE VIRTUAL TABLE scraps USING fts5(file);
"""


@pytest.fixture
async def node(tmp_path):
    async with Node.open(tmp_path / "home", **LOOPBACK) as node:
        yield node


@pytest.fixture
async def file(node, tmp_path):
    db = await node.database(tmp_path / "app.db", local=["drafts", "scraps", "posts.preview"])
    with closing(db.connect()) as sql:
        async with db.migration(version=1):
            sql.executescript(SCHEMA)
    return tmp_path / "app.db"


async def much_later(node):
    await node._runtime.files.flush()
    await collect_garbage(node.storage, node._mesh, wall_ms() + 2 * UNUSED_ATTACHMENT_MS)


@pytest.mark.parametrize(
    ("place", "form"),
    [
        ("drafts (file)", str),
        ("posts (preview)", str),
        ("scraps", str),
        ("drafts (file)", lambda x: json.dumps([str(x)])),
    ],
)
async def test_it_stays_until_the_local_row_is_gone(node, file, place, form):
    photo, _unused = await node.add_attachment(b"photo"), await node.add_attachment(b"unused")
    execute(file, f"INSERT INTO {place} VALUES ('{form(photo)}')")
    await much_later(node)
    assert (await read(node, photo), await chunks(node)) == (b"photo", 1)
    execute(file, f"DELETE FROM {place.split()[0]}")
    await much_later(node)
    assert await chunks(node) == 0


@pytest.mark.parametrize("removal", ["compact", "forget"])
async def test_a_local_copy_outlives_the_synced_row(node, file, removal):
    photo = await node.add_attachment(b"photo")
    execute(file, f"INSERT INTO posts (id, file) VALUES (1, '{photo}'); INSERT INTO drafts SELECT 1, file FROM posts")
    await much_later(node)
    if removal == "forget":
        await node.forget("posts", {"id": 1})
    else:
        execute(file, "DELETE FROM posts")
        await much_later(node)
        assert (await node.compact()).events
    assert await read(node, photo) == b"photo"


async def test_forgetting_the_only_row_erases_it_at_once(node, file):
    execute(file, f"INSERT INTO posts (id, file) VALUES (1, '{await node.add_attachment(b'photo')}')")
    await much_later(node)
    await node.forget("posts", {"id": 1})
    assert await chunks(node) == 0


async def test_it_stays_while_a_file_cannot_be_searched(node, file):
    (table,) = await notes(node)
    photo = await node.add_attachment(b"photo")
    await table.upsert(Note("1", file=photo))
    await table.delete("1")
    file.rename(file.with_name("unplugged.db"))
    await node.compact()
    assert await read(node, photo) == b"photo"


async def test_a_row_is_not_searched_for_again_at_every_pass(node, file, monkeypatch):
    photo = await node.add_attachment(b"photo")
    execute(file, f"INSERT INTO drafts (file) VALUES ('{photo}'); INSERT INTO posts (file) VALUES ('{photo}')")
    await much_later(node)
    execute(file, "DELETE FROM posts")
    await much_later(node)
    await node.compact()
    monkeypatch.delattr(attachment_search, "search")
    await node.compact()
    assert await read(node, photo) == b"photo"


async def test_a_table_of_ones_own_in_the_nodes_database_counts(node):
    photo = await node.add_attachment(b"photo")
    execute(node.home.database_path, f"CREATE TABLE own (file); INSERT INTO own VALUES ('{photo}')")
    await much_later(node)
    assert await read(node, photo) == b"photo"


async def test_an_attached_applications_own_table_counts_while_it_is_not_running(tmp_path):
    async with serving_node(tmp_path / "desk") as node:
        async with attached(tmp_path, node.home.path):
            photo = await node.add_attachment(b"photo")
            execute(tmp_path / "notes.db", f"CREATE TABLE own (file); INSERT INTO own VALUES ('{photo}')")
        await much_later(node)
        assert await read(node, photo) == b"photo"


async def test_it_survives_joining_a_mesh_and_a_rebuild(node, file, tmp_path):
    photo = await node.add_attachment(b"photo")
    execute(file, f"INSERT INTO drafts (file) VALUES ('{photo}')")
    async with Node.open(tmp_path / "other", **LOOPBACK) as other:
        await node.join((await other.invite()).invite)
    await node.close()
    execute(node.home.database_path, "DROP TABLE meshnode_notices")
    assert "rebuilt" in (await meshnode("check", "--repair", home=node.home.path)).err
    async with Node.open(node.home.path, **LOOPBACK) as node:
        await much_later(node)
        assert await read(node, photo) == b"photo"
