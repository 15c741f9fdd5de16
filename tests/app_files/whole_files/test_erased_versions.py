"""What an application has erased from a whole file reaches no later device, and `forget` erases it here."""

import asyncio

import pytest
from support.command import meshnode
from support.table_mesh import devices
from support.whole_files import BALLAST, SCHEMA, Unit, WholeFile, sharing, sharing_unit, sync

from meshnode.errors import NotFoundError
from meshnode.runtime.storage import wall_ms

pytestmark = pytest.mark.slow

WITH_SECRET = f"{SCHEMA}; {BALLAST.format(20)}; INSERT INTO note VALUES ('news'), ('zebra7lantern')"
CLEAR = "PRAGMA secure_delete = OFF; DELETE FROM note WHERE body LIKE 'zebra%'"


@pytest.fixture
async def mesh(tmp_path):
    async with devices(tmp_path) as mesh:
        yield mesh


@pytest.fixture
async def pair(mesh, tmp_path):
    return await sharing([await mesh.start("a"), await mesh.start("b")], tmp_path, WITH_SECRET)


def has_secret(device):
    return any(b"7lantern" in each.read_bytes() for each in device.node.home.path.rglob("*") if each.is_file())


async def added(mesh, name="c", **pairing):
    """Start a new device, and let it get all that it can before it adopts the file."""
    device = WholeFile(await mesh.start(name, **pairing), mesh.folder / f"files-{name}" / "app.db")
    await mesh.sync_started()
    await device.adopt()
    await mesh.sync_started()
    return device


@pytest.mark.parametrize("role", ["member", "reader"])
async def test_a_new_device_gets_only_the_current_version(mesh, pair, role):
    a, b = pair
    a.do(CLEAR)
    await sync(a, b)
    history = await b.versions()
    c = await added(mesh, role=role)
    assert (c.notes, has_secret(c), await c.versions()) == (["news"], False, history[:1])
    assert await b.versions() == history
    assert not (await c.node.verify("a")).fault
    await b.write("later")
    await sync(a, b, c)
    assert (c.notes, has_secret(c), (await c.node.check()).count) == (["news", "later"], False, 0)


async def test_a_change_just_before_the_invitation_counts(mesh, pair):
    a, _ = pair
    async with a.between_rounds():
        a.do(CLEAR)
        await mesh.pair("c")
    assert not has_secret(await added(mesh))


async def test_a_relay_without_the_file_serves_the_current_version(mesh, pair):
    a, _ = pair
    await mesh.start("relay")
    await mesh.sync_started()
    a.do(CLEAR)
    await mesh.sync_started()
    await mesh.stop("b")
    await mesh.pair("c", dials=["relay"])
    await mesh.stop("a")
    c = await added(mesh)
    assert (c.notes, has_secret(c)) == (["news"], False)


async def test_a_device_that_was_away_hands_out_no_old_version(mesh, pair):
    a, _ = pair
    await mesh.stop("b")
    a.do(CLEAR)
    c = await added(mesh)
    await mesh.start("b")
    await mesh.sync_started()
    assert not has_secret(c)


async def test_a_bundle_has_only_the_current_version(mesh, pair, tmp_path):
    a, _ = pair
    a.do(CLEAR)
    await mesh.stop("b")
    await mesh.pair("c")
    await a.node.set_online(False)
    c = WholeFile(await mesh.start("c", online=False), tmp_path / "files-c" / "app.db")
    async for _ in a.node.export_events(tmp_path / "bundle"):
        pass
    async for _ in c.node.import_events(tmp_path / "bundle"):
        pass
    await c.adopt()
    assert (c.notes, has_secret(c)) == (["news"], False)


async def make_conflict(a, b):
    a.do(CLEAR)
    await sync(a, b)
    await b.node.set_online(False)
    await a.write("from a")
    await b.write("from b")
    await b.node.set_online(True)
    await a.conflict()
    await b.conflict()


async def test_a_new_device_can_choose_either_side_of_a_conflict(mesh, pair, tmp_path):
    a, b = pair
    await make_conflict(a, b)
    c = WholeFile(await mesh.start("c"), tmp_path / "files-c" / "app.db")
    card = await c.conflict()
    await c.adopt()
    await c.node.resolve_conflict(card.conflicts[0], prefer="b")
    await sync(a, b, c)
    assert (c.notes, has_secret(c)) == (["news", "from b"], False)


async def test_a_version_stays_revocable_after_it_was_stored_for_a_new_device(mesh, pair):
    a, b = pair
    stolen_ms = wall_ms()
    await asyncio.sleep(0.01)
    await b.write("by the thief")
    await sync(a, b)
    await mesh.stop("b")
    c = await added(mesh)
    await a.node.retire("b", at_ms=stolen_ms)
    await mesh.sync_started()
    await sync(a, c)
    assert a.notes == c.notes == ["news", "zebra7lantern"]


async def test_related_files_arrive_together(mesh, tmp_path):
    (a,) = await sharing_unit([await mesh.start("a")], tmp_path, WITH_SECRET, files=2)
    for path in a.paths:
        WholeFile(a.node, path).do(CLEAR)
    c = Unit(await mesh.start("c"), tmp_path / "files-c", ("app.db", "data.db"))
    await mesh.sync_started()
    await c.adopt()
    await sync(a, c)
    assert (c.notes, has_secret(c)) == (["news"], False)


async def test_forget_drops_the_older_versions_here(mesh, pair):
    a, b = pair
    await mesh.stop("b")
    await a.write("zebra7lantern, which b never confirms")
    a.do(CLEAR)
    await a.round()
    report = await a.node.forget_versions(a.path)
    assert (report.events, has_secret(a), len(await a.versions())) == (2, False, 1)
    b.node = await mesh.start("b")
    await mesh.sync_started()
    await b.write("later")
    await sync(a, b)
    assert (a.notes, has_secret(a), (await a.node.check()).count) == (["news", "later"], False, 0)
    assert has_secret(b)


async def test_forget_keeps_both_sides_of_a_conflict(pair):
    a, b = pair
    await make_conflict(a, b)
    await a.node.forget_versions(a.path)
    assert not has_secret(a)
    await a.node.resolve_conflict((await a.conflict()).conflicts[0], prefer="b")
    await sync(a, b)
    assert a.notes == ["news", "from b"]


async def test_the_command_deletes_the_copies_of_the_file(mesh, pair, tmp_path):
    a, b = pair
    a.do(CLEAR)
    await sync(a, b)
    c = WholeFile(await mesh.start("c"), tmp_path / "files-c" / "app.db")
    c.do(WITH_SECRET)
    await mesh.sync_started()
    await c.adopt(existing="replace")
    await sync(a, c)
    with pytest.raises(NotFoundError, match="does not sync whole"):
        await c.node.forget_versions(a.path)
    await mesh.stop("c")
    assert c.copies
    assert (await meshnode("forget", str(c.path), home=c.node.home.path)).code == 0
    assert (c.copies, has_secret(c), c.notes) == ([], False, ["news"])
