"""`open` returns while the network's code is loading, and keeps its promises meanwhile."""

import asyncio
import socket
import subprocess
import sys
from contextlib import contextmanager

import pytest
from support.nodes import PATIENCE_S, TABLE, add_notes, free_port, pair_of_homes

from meshnode import ClosedError, Node, StoreError, TransportError
from meshnode.features.replication.network import Network
from meshnode.node import network_loading

pytestmark = pytest.mark.slow


def settings(port, *peers):
    return {"listen": "127.0.0.1", "port": port, "mdns_enabled": False, "peers": [f"127.0.0.1:{to}" for to in peers]}


@contextmanager
def slow_imports():
    """Keep the network from loading until the block ends."""
    with network_loading._loading:
        yield


def bound(port):
    sock = socket.socket(type=socket.SOCK_DGRAM)
    try:
        sock.bind(("127.0.0.1", port))
    except OSError:
        sock.close()
        raise
    return sock


async def test_tables_work_at_once_and_calls_about_the_network_wait(tmp_path):
    ports = free_port(), free_port()
    homes = await pair_of_homes(tmp_path, ports)
    node = Node.open(homes[0], **settings(ports[0]))
    async with asyncio.timeout(PATIENCE_S), Node.open(homes[1], **settings(ports[1], ports[0])) as peer:
        await add_notes(peer)
        with slow_imports():
            await node.__aenter__()
            calls = (node.status(), node.invite(), node.wait_synced(timeout_s=PATIENCE_S))
            waiting = [asyncio.ensure_future(call) for call in calls]
            await add_notes(node)
            await node.put(TABLE, {"id": "a"}, {"title": "early"})
            assert (await node.table(TABLE).get("a"))["title"] == "early"
            assert not any(call.done() for call in waiting)
            with pytest.raises(OSError, match=r"in use|10048"):
                bound(ports[0])
        try:
            status, _, synced = await asyncio.gather(*waiting)
            assert (status.online, status.port, synced.complete) == (True, ports[0], True)
            assert (await peer.table(TABLE).get("a"))["title"] == "early"
        finally:
            await node.close()


async def test_a_taken_port_fails_open_unless_the_node_may_choose_another(tmp_path):
    async with Node.open(tmp_path / "n", **settings(free_port())) as node:
        node.home.change_setting("port", own_port := free_port())
    with slow_imports(), bound(port := free_port()), pytest.raises(TransportError, match=f"UDP port {port}"):
        await Node.open(tmp_path / "n", **settings(port)).__aenter__()
    with bound(own_port):
        with slow_imports():
            node = await Node.open(tmp_path / "n", listen="127.0.0.1", mdns_enabled=False).__aenter__()
        try:
            assert len(await node.notices(kind="port-taken")) == 1
            assert (await node.status()).port not in (0, own_port)
        finally:
            await node.close()


async def test_closing_frees_the_port_and_ends_the_waiting_calls(tmp_path):
    with slow_imports():
        node = await Node.open(tmp_path / "n", **settings(port := free_port())).__aenter__()
        status, closing = asyncio.ensure_future(node.status()), asyncio.ensure_future(node.close())
        await node.wait_closed()
    await closing
    with pytest.raises(ClosedError):
        await status
    bound(port).close()


async def test_going_offline_at_once_is_not_undone(tmp_path):
    with slow_imports():
        node = await Node.open(tmp_path / "n", **settings(free_port())).__aenter__()
    try:
        await node.set_online(False)
        assert not (await node.status()).online
    finally:
        await node.close()


async def test_a_failure_is_reported_and_the_node_can_go_online_later(tmp_path, monkeypatch, caplog):
    async def fail(_network):
        raise StoreError("the disk is full")

    monkeypatch.setattr(Network, "membership_changed", fail)
    with slow_imports():
        node = await Node.open(tmp_path / "n", **settings(port := free_port())).__aenter__()
    try:
        assert not (await node.status()).online
        assert "the disk is full" in caplog.text
        monkeypatch.undo()
        await node.set_online(True)
        assert ((await node.status()).online, (await node.status()).port) == (True, port)
    finally:
        await node.close()


def run(code, *arguments):
    subprocess.run([sys.executable, "-c", code, *map(str, arguments)], check=True, timeout=PATIENCE_S)


def test_a_first_read_needs_no_network_code_and_the_loop_imports_none(tmp_path):
    code = """
import asyncio, sys, threading
from meshnode import Node
from meshnode.node import network_loading

on_loop = []

def note(event, arguments):
    if event == "import" and threading.current_thread() is threading.main_thread():
        on_loop.append(arguments[0])

async def main():
    network_loading._loading.acquire()
    sys.addaudithook(note)
    async with Node.open(sys.argv[1], listen="127.0.0.1", port=int(sys.argv[2]), mdns_enabled=False) as node:
        await node.add_table("notes", dict(id="TEXT"), dict(title="TEXT"))
        await node.put("notes", dict(id="a"), dict(title="x"))
        row = await node.table("notes").get("a")
        loaded = set(sys.modules)
        network_loading._loading.release()
        assert row and (await node.status()).online
    early = loaded & {"aioquic", "cryptography.x509", "zeroconf", "pycose", "meshnode.features.adoption.file"}
    stalling = [name for name in on_loop if name.startswith(("meshnode", "aioquic", "cryptography", "zeroconf"))]
    assert not (early or stalling), (early, on_loop)

asyncio.run(main())"""
    run("import sys; from meshnode.cli.main import main; main(['--home', sys.argv[1], 'init'])", tmp_path / "n")
    run(code, tmp_path / "n", free_port())


@pytest.mark.skipif(sys.platform == "win32", reason="it has no fork")
def test_a_child_forked_right_after_open_can_run_its_own_node(tmp_path):
    code = """
import os, signal, sys, time
from meshnode import BlockingNode

def opened(name, port):
    return BlockingNode.open(os.path.join(sys.argv[1], name), listen="127.0.0.1", port=int(port), mdns_enabled=False)

with opened("parent", sys.argv[2]):
    while "cryptography.x509" not in sys.modules:
        time.sleep(0.001)
    if not (child := os.fork()):
        signal.alarm(30)
        with opened("child", sys.argv[3]) as node:
            online = node.status().online
        os._exit(not online)
    assert os.waitpid(child, 0)[1] == 0"""
    run(code, tmp_path, free_port(), free_port())
