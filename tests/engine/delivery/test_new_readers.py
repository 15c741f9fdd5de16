"""Of a row that was deleted before its admission, a reader gets the delete and no values."""

import asyncio

import pytest
from support.folder import FolderMember, notes, settle
from support.table_mesh import devices
from support.whole_files import execute, query

from meshnode.engine.apply import validation
from meshnode.model.hlc import ZERO
from meshnode.runtime.storage import wall_ms
from meshnode.store.tables.earlier_deletes import EarlierDeletes

pytestmark = pytest.mark.slow

SECRET = "zebra7lantern"
SHOWN = {"list": "Milk", "again": "Second life"}


@pytest.fixture
async def mesh(tmp_path):
    async with devices(tmp_path) as mesh:
        yield mesh


@pytest.fixture
def careless_reader(monkeypatch):
    """Let a reader keep all that it is sent, so that only the sender can protect the values."""
    monkeypatch.setattr(validation, "EarlierDeletes", lambda tx, _admitted_at: EarlierDeletes(tx, ZERO))


async def write_rows(node):
    await node.add_table("notes", {"id": "TEXT"}, {"body": "TEXT"})
    for key, body in (("list", "Milk"), ("small", SECRET), ("large", SECRET * 200_000), ("again", SECRET)):
        await node.put("notes", {"id": key}, {"body": body})


async def delete_rows(node):
    for key in ("small", "large", "again"):
        await node.remove("notes", {"id": key})
    await node.put("notes", {"id": "again"}, {"body": "Second life"})


def has_secret(folder):
    return any(b"7lantern" in each.read_bytes() for each in folder.rglob("*") if each.is_file())


async def assert_only_current_rows(guest):
    assert await notes(guest) == SHOWN
    assert len((await guest.history("notes", {"id": "small"})).entries) == 1
    assert (await guest.status()).blobs.stored == 0
    assert not has_secret(guest.home.path)
    assert (await guest.check()).count == 0


@pytest.mark.usefixtures("careless_reader")
@pytest.mark.parametrize("source", ["desk", "relay"])
async def test_no_connection_or_repair_brings_the_values(mesh, source):
    desk, _ = await mesh.start("desk"), await mesh.start("relay")
    await write_rows(desk)
    await delete_rows(desk)
    await mesh.sync_started()
    await mesh.pair("guest", role="reader", dials=[source])
    await mesh.stop("relay" if source == "desk" else "desk")
    guest = await mesh.start("guest")
    await mesh.sync_started()
    await guest.rehydrate("notes")
    await mesh.sync_started()
    assert not (await guest.verify(source, repair=True)).fault
    assert not (await mesh.nodes[source].verify("guest", repair=True)).fault
    await assert_only_current_rows(guest)


@pytest.mark.usefixtures("careless_reader")
@pytest.mark.parametrize("addressee", ["guest", None])
async def test_a_bundle_lacks_the_values(mesh, tmp_path, addressee):
    desk = await mesh.start("desk")
    await write_rows(desk)
    await delete_rows(desk)
    await mesh.pair("guest", role="reader")
    await desk.set_online(False)
    guest = await mesh.start("guest", online=False)
    async for _ in desk.export_events(tmp_path / "bundle", peer=addressee):
        pass
    async for _ in guest.import_events(tmp_path / "bundle"):
        pass
    await mesh.stop("guest")
    await assert_only_current_rows(await mesh.start("guest", online=False))


@pytest.mark.usefixtures("careless_reader")
async def test_the_sync_folder_lacks_the_values(mesh, tmp_path):
    desk = await mesh.start("desk")
    await write_rows(desk)
    await delete_rows(desk)
    await mesh.pair("guest", role="reader")
    await mesh.stop()
    (tmp_path / "cloud").mkdir()
    members = [FolderMember(tmp_path / name, tmp_path / "cloud") for name in ("desk", "guest")]
    await settle(*members)
    async with members[1].on() as guest:
        await assert_only_current_rows(guest)


async def test_a_device_that_missed_the_delete_leaves_no_values(mesh):
    desk, lap = await mesh.start("desk"), await mesh.start("lap")
    await lap.add_table("notes", {"id": "TEXT"}, {"body": "TEXT"})
    await lap.put("notes", {"id": "small"}, {"body": SECRET})
    await mesh.sync_started()
    await mesh.stop("lap")
    await desk.remove("notes", {"id": "small"})
    guest = await mesh.start("guest", role="reader")
    await mesh.sync_started()
    await mesh.stop("desk")
    await mesh.start("lap")
    await mesh.sync_started()
    assert not has_secret(guest.home.path)


async def test_a_member_and_a_later_delete_keep_their_history(mesh):
    desk = await mesh.start("desk")
    await write_rows(desk)
    await delete_rows(desk)
    await mesh.pair("guest", role="reader")
    await desk.remove("notes", {"id": "list"})
    guest, lap = await mesh.start("guest"), await mesh.start("lap")
    await mesh.sync_started()
    assert len((await guest.history("notes", {"id": "list"})).entries) == 2
    assert len((await lap.history("notes", {"id": "small"})).entries) == 2
    await mesh.sync()


async def test_the_values_come_once_the_delete_is_revoked(mesh):
    desk, thief = await mesh.start("desk"), await mesh.start("thief")
    await write_rows(desk)
    await mesh.sync_started()
    stolen_ms = wall_ms()
    await asyncio.sleep(0.01)
    await thief.remove("notes", {"id": "list"})
    await mesh.sync_started()
    await mesh.stop("thief")
    guest = await mesh.start("guest", role="reader")
    await mesh.sync_started()
    await desk.retire("thief", at_ms=stolen_ms)
    await mesh.sync_started()
    assert (await notes(guest))["list"] == "Milk"


@pytest.mark.usefixtures("careless_reader")
async def test_an_adopted_file_gets_whole_transactions_and_no_row_of_a_conflict(mesh, tmp_path):
    desk, lap = await mesh.start("desk"), await mesh.start("lap")
    schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, title TEXT, password TEXT)"
    files = {name: execute(tmp_path / name / "app.db", schema) for name in mesh.nodes}
    for name, node in mesh.nodes.items():
        await node.adopt_file(files[name], whole=False)
    execute(files["desk"], f"INSERT INTO t VALUES (1, 'kept', ''), (2, 'bank', '{SECRET}'), (3, 'shop', '{SECRET}')")
    await mesh.sync_started()
    await lap.set_online(False)
    execute(files["desk"], "DELETE FROM t WHERE id > 1")
    await desk.put("t", {"id": 1}, {"password": "none"})
    execute(files["lap"], "UPDATE t SET title = 'edited meanwhile' WHERE id = 2")
    await mesh.sync()
    assert await desk.conflicts()
    guest = await mesh.start("guest", role="reader")
    await mesh.sync_started()
    await guest.adopt_file(path := execute(tmp_path / "guest" / "app.db", schema), whole=False)
    await mesh.sync_started()
    assert query(path, "SELECT * FROM t") == query(files["desk"], "SELECT * FROM t") == [(1, "kept", "none")]
    assert not has_secret(guest.home.path)
