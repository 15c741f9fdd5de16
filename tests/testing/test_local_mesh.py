"""`meshnode.testing`: pairing, partitions and cleanup."""

import asyncio
import threading

import pytest

from meshnode import BehindError, ClosedError, ConfigError, Node, UsageError
from meshnode.testing import BlockingLocalMesh, LocalMesh

KEY = {"id": "TEXT"}


async def ids(node: Node) -> str:
    return "".join(row["id"] for row in await node.query("SELECT id FROM notes ORDER BY id"))


@pytest.mark.slow
async def test_each_side_of_a_partition_syncs_alone_until_healed() -> None:
    async with LocalMesh("a", "b", "c", "d") as mesh:
        a, b, c, d = mesh
        await a.add_table("notes", KEY, {})
        await mesh.wait_synced()
        await mesh.partition(c, d)
        d = await mesh.restart(d)
        for node, name in zip(mesh, "abcd", strict=True):
            await node.put("notes", {"id": name}, {})
        await c.request_sync()
        await mesh.wait_synced()
        assert [await ids(node) for node in mesh] == ["ab", "ab", "cd", "cd"]
        await mesh.partition(b, c)
        await mesh.wait_synced()
        assert [await ids(node) for node in mesh] == ["ab", "abcd", "abcd", "cd"]
        await mesh.heal()
        await mesh.wait_synced()
        assert [await ids(node) for node in mesh] == ["abcd"] * 4


@pytest.mark.slow
async def test_a_new_partition_opens_no_path_while_the_old_connections_last(monkeypatch) -> None:
    async with LocalMesh("a", "b", "c") as mesh:
        a, b, _ = mesh
        await a.add_table("notes", KEY, {})
        await mesh.wait_synced()
        await mesh.partition(a)
        await a.put("notes", {"id": "a"}, {})
        status = Node.status

        async def slow_status(node):
            await a.request_sync()
            await asyncio.sleep(0.15)
            return await status(node)

        with monkeypatch.context() as patch:
            patch.setattr(Node, "status", slow_status)
            await mesh.partition(a, b)
        await mesh.wait_synced()
        assert [await ids(node) for node in mesh] == ["a", "a", ""]


def test_a_blocking_mesh_produces_a_conflict_and_cleans_up() -> None:
    threads = set(threading.enumerate())
    with BlockingLocalMesh() as mesh:
        mesh.partition()
        for node, title in zip(mesh, ("Milk", "Bread"), strict=True):
            node.add_table("notes", KEY, {"title": "TEXT"})
            node.put("notes", {"id": "n1"}, {"title": title})
        mesh.heal()
        mesh.wait_synced()
        a, b = mesh
        assert a.table("notes").get("n1") == b.table("notes").get("n1")
        assert {side.value for each in a.conflicts() for side in (each.ours, each.theirs)} == {"Milk", "Bread"}
        status = a.status()
        assert (status.discovery, status.addresses) == ("off", [f"127.0.0.1:{status.port}"])
    assert not a.home.path.parent.exists()
    with pytest.raises(ClosedError):
        b.status()
    for thread in set(threading.enumerate()) - threads:
        thread.join(60)
        assert not thread.is_alive()


async def test_a_node_that_the_test_took_offline_stays_offline() -> None:
    async with LocalMesh() as mesh:
        a, b = mesh
        await b.set_online(False)
        await a.add_table("notes", KEY, {})
        await a.put("notes", {"id": "n1"}, {})
        await mesh.heal()
        with pytest.raises(BehindError, match="b: "):
            await mesh.wait_synced(timeout_s=0)


async def test_misuse_is_explained() -> None:
    with pytest.raises(UsageError, match="'listen'"):
        LocalMesh(listen="::")
    with pytest.raises(ConfigError, match="colour"):
        LocalMesh(colour="red")
    with pytest.raises(ClosedError, match="`with` block"):
        list(LocalMesh())
    with pytest.raises(UsageError, match="its own name"):
        async with LocalMesh("a", "a"):
            pass
    async with LocalMesh("a") as mesh:
        with pytest.raises(UsageError, match="a node of this test mesh"):
            await mesh.partition("a")
