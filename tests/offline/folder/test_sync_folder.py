"""Real nodes that sync through a folder (protocol §8.13)."""

import asyncio
import errno
import os
import random
import sqlite3
from contextlib import closing
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace
from support.blobs import eventually
from support.folder import LOOPBACK, FolderMember, files, notes, paired, settle, sync

import meshnode
from meshnode import Node
from meshnode.admin.doctor.context import DiagnosticContext
from meshnode.admin.doctor.rows import check_streams
from meshnode.cli.main import main
from meshnode.errors import MembershipError
from meshnode.home import output_file
from meshnode.mesh.replication.peer_status import PeerState
from meshnode.offline.folder import exchange
from meshnode.util.tasks import cancel_and_wait

pytestmark = pytest.mark.slow


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "cloud"


@pytest.fixture
async def two(tmp_path, folder):
    return await paired(tmp_path, folder, folder)


async def test_changes_are_left_in_the_folder_and_then_received(two, folder):
    a, b = two
    await a.visit(n1="MARKER")
    shown = b"".join(bytes(path.relative_to(folder)) + data for path, data in files(folder).items())
    assert shown
    assert not any(word in shown for word in (b"MARKER", b"notes", b"device", b"meshnode"))
    async with a.on() as node:
        await sync(node)
        assert (await node.status()).summary == "Your changes are in the sync folder. device1 will get them from there."
        assert "left in the folder" in (await node.wait(timeout_s=0)).behind[0].reason
        assert "1 change left in the folder" in str(await node.doctor(["links"]))
        assert await b.visit() == {"n1": "MARKER"}
        assert (await node.wait(timeout_s=30)).complete
        assert "received everything" in str(await node.doctor(["links"]))
    await settle(a, b)
    assert len(files(folder)) == 2


async def test_nothing_is_written_for_a_connected_peer(two, folder):
    a, b = two
    async with Node.open(b.home, **LOOPBACK) as other:
        peers = [f"127.0.0.1:{(await other.status()).port}"]
        async with Node.open(a.home, sync_folder=str(folder), peers=peers, **LOOPBACK) as node:
            await node.wait_synced()
            await node._folder.sync()
            before = files(folder)
            await node.put("notes", {"id": "n1"}, {"body": "Milk"})
            await node._folder.sync()
            await node.wait_synced()
    assert files(folder) == before


async def test_a_blob_is_written_once_and_may_arrive_late(two, folder):
    a, b = two
    large = random.Random(1).randbytes(700_000).hex()
    await a.visit(large=large)
    ((path, data),) = files(folder, "*.blob").items()
    await a.visit(small="Milk")
    assert files(folder, "*.blob") == {path: data}
    assert sum(map(len, files(folder, "*.bundle").values())) < 10_000
    path.write_bytes(data[:100_000])
    assert await b.visit() == {"small": "Milk"}
    await a.visit()
    assert await b.visit() == {"small": "Milk", "large": large}
    assert list(files(folder, "*.blob")) == [path]  # it is not sent back
    await settle(a, b)
    assert not files(folder, "*.blob")


async def test_attachments_and_merged_edits(two):
    a, b = two
    async with a.on() as left, b.on() as right:
        attachment = await left.add_attachment(b"picture")
        await left.add_table("counts", {"id": "TEXT"}, {"n": "INTEGER", "file": "BLOB"}, merge={"n": "sum"})
        await left.put("counts", {"id": "c"}, {"n": 10, "file": attachment})
        await sync(left)
        await sync(right)
        assert b"".join([each async for each in right.read_attachment(attachment)]) == b"picture"
        for node in left, right:
            await node.set_online(False)
        for node, count in (left, 11), (right, 12):
            await node.put("counts", {"id": "c"}, {"n": count})
            await node.set_online(True)

        async def merged():
            await sync(left)
            await sync(right)
            return [(await node.get("counts", {"id": "c"})).columns["n"] for node in (left, right)] == [13, 13]

        await eventually(merged)


def sql(path, statement):
    with closing(sqlite3.connect(path)) as db, db:
        return db.execute(statement).fetchall()


async def test_an_adopted_file_waits_for_a_bundle_that_is_still_arriving(two, folder, tmp_path):
    a, b = two
    await settle(a, b)
    left, right = tmp_path / "left.db", tmp_path / "right.db"
    for path in left, right:
        sql(path, "CREATE TABLE books (title TEXT PRIMARY KEY NOT NULL, stars INTEGER)")
        sql(path, f"INSERT INTO books VALUES ('{path.stem}', 1)")
    before = files(folder)
    async with a.on() as node:
        await node.adopt_file(left, whole=False, schema="app", existing="merge")
        await sync(node)
        sql(left, "INSERT INTO books VALUES ('just before the stop', 2)")
    ((path, data),) = files(folder).items() - before.items()
    path.write_bytes(data[:-1])
    async with b.on() as node:
        await node.adopt_file(right, whole=False, schema="app", existing="merge")
        await sync(node)
        assert (await node.status()).files[0].waits_for == "peer"
        path.write_bytes(data)
    await settle(b, a)
    for path in left, right:
        assert sql(path, "SELECT title FROM books ORDER BY 1") == [("just before the stop",), ("left",), ("right",)]


async def test_members_join_are_relayed_and_retire(two, folder, tmp_path):
    a, b = two
    c = FolderMember(tmp_path / "new", folder)
    async with a.on() as node, Node.open(c.home, name="new", invite=(await node.invite()).invite, **LOOPBACK) as new:
        await new.wait_synced("device0")
        await new.put("notes", {"id": "n1"}, {"body": "relayed"})
        await new.wait_synced("device0")
    assert await b.visit(n2="direct") == {"n1": "relayed", "n2": "direct"}
    assert await c.visit() == {"n1": "relayed", "n2": "direct"}
    async with a.on() as node:
        await node.retire("new")
    await b.visit(n3="secret")
    await settle(a, b)
    assert "n3" in await a.visit()
    assert "n3" not in await c.visit()


@pytest.mark.parametrize("was_read", [False, True])
async def test_a_restored_home_gets_its_later_writes_back(two, tmp_path, was_read):
    a, b = two
    await a.visit(n1="before")
    async with a.on() as node:
        await node.backup(tmp_path / "backup")
    await a.visit(n2="after")
    if was_read:
        await settle(b, a)
    a.home = tmp_path / "restored"
    await asyncio.to_thread(meshnode.restore, tmp_path / "backup", a.home)
    async with a.on() as node:
        await node.resume()
    await a.visit(n3="restored")
    await settle(a, b)
    assert await a.visit() == await b.visit() == {"n1": "before", "n2": "after", "n3": "restored"}


@pytest.mark.parametrize("problem", ["unmounted", "full"])
async def test_a_problem_is_reported_once_and_sync_resumes(two, folder, caplog, monkeypatch, problem):
    def no_space(_descriptor):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    a, b = two
    with monkeypatch.context() as patch:
        if problem == "full":
            patch.setattr(output_file, "sync_to_disk", no_space)
        else:
            folder.rmdir()
        async with a.on() as node:
            await node.put("notes", {"id": "n1"}, {"body": "Milk"})
            for _ in range(3):
                await node._folder.sync()
            assert (await node.status()).summary.startswith("Cannot use the sync folder")
            assert "Cannot use the sync folder" in str(await node.doctor(["links"]))
            assert sum("sync folder" in each for each in caplog.messages) == 1
            patch.undo()
            folder.mkdir(exist_ok=problem == "full")
            await node._folder.sync()
            assert not (await node.status()).folder_problem
            assert await b.visit() == {"n1": "Milk"}


def disturb(rng, folder, seen):
    """Lose, truncate, duplicate or restore a file that the folder has ever held."""
    seen.update((path, data) for path, data in files(folder, "*.bundle").items() if path not in seen)
    path = rng.choice(list(seen))
    match rng.randrange(5):
        case 0:
            path.unlink(missing_ok=True)
        case 1:
            path.write_bytes(seen[path][: rng.randrange(len(seen[path]))])
        case 2:
            path.with_name(f"{path.name} (conflicted copy)").write_bytes(seen[path])
        case 3:
            path.write_bytes(rng.choice(list(seen.values())))
        case _:
            path.write_bytes(seen[path])


@pytest.mark.parametrize("seed", range(int(os.environ.get("MESHNODE_CASES", "1"))))
async def test_three_devices_converge_through_an_unreliable_folder(tmp_path, folder, seed):
    rng, seen, expected = random.Random(seed), {}, {}
    a, b, c = devices = await paired(tmp_path, folder, folder, folder)
    async with a.on() as first, b.on() as second, c.on() as third:
        nodes = first, second, third
        for node in nodes:
            await node._folder.stop()  # the test decides when each device looks at the folder
        for step in range(30):
            node, expected[f"n{step}"] = rng.choice(nodes), str(step)
            await node.put("notes", {"id": f"n{step}"}, {"body": str(step)})
            before = files(folder)
            await sync(node)
            for path in sorted(files(folder).keys() - before.keys()):
                seen[path] = path.read_bytes()
                if rng.random() < 0.4:
                    path.unlink()  # delayed until `disturb` restores it
            disturb(rng, folder, seen)
    await settle(*devices)
    for device in devices:
        async with device.on() as node:
            assert await notes(node) == expected
            assert (await node.wait(timeout_s=10)).complete
            assert not await node.notices(kind="rolled-back")


def library(path, *titles):
    sql(path, "CREATE TABLE books (id INTEGER PRIMARY KEY, title TEXT)")
    for title in titles:
        sql(path, f"INSERT INTO books (title) VALUES ('{title}')")
    return path


async def test_adopting_on_a_stopped_node_waits_for_the_folder(two, folder, tmp_path):
    a, b = two
    await settle(a, b)
    left, right = library(tmp_path / "left.db", "mine"), library(tmp_path / "right.db", "default")
    async with a.on() as node:
        await node.adopt_file(left, whole=False, schema="app")
    for command in ("config", "set", "sync_folder", str(folder)), ("adopt", str(right), "--rows", "--schema", "app"):
        assert await asyncio.to_thread(main, ["--home", str(b.home), *command]) == 0
    await settle(b, a)
    assert sql(left, "SELECT title FROM books") == [("mine",)]
    async with b.on() as node:
        await sync(node)
        assert "--existing" in (await node.status()).files[0].problem


async def test_an_earlier_bundle_does_not_count_while_a_member_is_sending(two, monkeypatch):
    a, b = two
    await settle(a, b)
    async with b.on() as node:
        await sync(node)
        replication = node._services.replication
        assert await replication.has_caught_up()
        sending = {bytes.fromhex((await node.peers())[0].site): PeerState(linked=True, awaits_backlog=True)}
        monkeypatch.setattr(type(node._mesh), "peer_states", sending)
        assert not await replication.has_caught_up()


async def test_the_shortest_run_updates_an_adopted_file(two, tmp_path):
    a, b = two
    left, right = library(tmp_path / "left.db"), library(tmp_path / "right.db")
    for device, path in (a, left), (b, right):
        async with device.on() as node:
            await node.adopt_file(path, whole=False, schema="app")
    await settle(a, b)
    sql(left, "INSERT INTO books (title) VALUES ('new')")
    await a.visit()
    async with b.on() as node:
        await cancel_and_wait(*node._tasks)  # the background tasks may get no turn
    assert sql(right, "SELECT title FROM books") == [("new",)]


async def test_a_device_leaves_only_after_its_changes_were_received(two):
    a, b = two
    async with b.on() as node:
        await node.put("notes", {"id": "n1"}, {"body": "last"})
        with pytest.raises(MembershipError, match="has not left"):
            await node.leave()
    assert await a.visit() == {"n1": "last"}
    async with b.on() as node:
        await sync(node)
        await node.leave()
        assert (await node.status()).retired
    async with a.on() as node:
        await sync(node)
        assert [member.name for member in await node.members() if member.retired] == ["device1"]
        assert await notes(node) == {"n1": "last"}
    await settle(a, b)


async def test_wait_covers_what_is_still_to_be_read(two, folder):
    a, b = two
    await settle(a, b)
    before = files(folder)
    await a.visit(n1="Milk")
    ((path, data),) = files(folder).items() - before.items()
    path.write_bytes(data[:-1])
    async with b.on() as node:
        assert not (await node.wait(timeout_s=0)).complete
        await sync(node)
        assert "from device0" in (await node.wait(timeout_s=0)).behind[0].reason
        assert "from device0 are arriving" in (await node.status()).summary
        unmounted = folder.rename(folder.with_name("unmounted"))
        await node._folder.sync()
        assert "Cannot use the sync folder" in (await node.wait(timeout_s=0)).problems[0].text
        assert not (await node.wait(timeout_s=0)).complete
        unmounted.rename(folder)
    path.write_bytes(data)
    async with b.on() as node:
        assert (await node.wait(timeout_s=30)).complete
        assert await notes(node) == {"n1": "Milk"}


async def test_status_tells_whether_a_blob_is_in_the_folder(two, monkeypatch):
    async with two[0].on() as node:
        with monkeypatch.context() as patch:
            patch.setattr(exchange, "write_blob", AsyncMock(side_effect=OSError(errno.ENOSPC, "full")))
            await node.put("notes", {"id": "n1"}, {"body": random.Random(1).randbytes(700_000).hex()})
            await node._folder.sync(stopping=True)
            assert (await node.status()).peers[0].detail.endswith("large item to send")
        await sync(node)
        assert (await node.status()).peers[0].detail.endswith("large item left in the folder")
        assert "large item left in the folder" in (await node.wait(timeout_s=0)).behind[0].reason


async def test_doctor_counts_each_member_once(two):
    await settle(*two)
    async with two[0].on() as node:
        streams = [replace(each, last_error="") for each in await node.sync_state()]  # these nodes may not dial
        answers = AsyncMock(status=node.status, sync_state=AsyncMock(return_value=streams))
        (finding,) = await check_streams(DiagnosticContext(node.home, 0, node=answers))
    assert len(streams) == 2
    assert "with 1 device" in finding.found
