"""`open` leaves nothing loading in the background, and tells the program if the network cannot start."""

import asyncio
import signal
import socket
import subprocess
import sys

import pytest
from support.nodes import PATIENCE_S, TABLE, add_notes, free_port, pair_of_homes
from support.own_database import sql

from meshnode import Node, StoreError, TransportError
from meshnode.app_files.sqlite import sql_text
from meshnode.mesh.replication.network import Network

pytestmark = pytest.mark.slow


def settings(port, *peers):
    return {"listen": "127.0.0.1", "port": port, "mdns_enabled": False, "peers": [f"127.0.0.1:{to}" for to in peers]}


def bound(port):
    sock = socket.socket(type=socket.SOCK_DGRAM)
    try:
        sock.bind(("127.0.0.1", port))
    except OSError:
        sock.close()
        raise
    return sock


async def test_a_taken_port_fails_open_unless_the_node_may_choose_another(tmp_path):
    async with Node.open(tmp_path / "n", **settings(free_port())) as node:
        node.home.change_setting("port", own_port := free_port())
    with bound(port := free_port()), pytest.raises(TransportError, match=f"UDP port {port}"):
        await Node.open(tmp_path / "n", **settings(port)).__aenter__()
    with bound(own_port):
        node = await Node.open(tmp_path / "n", listen="127.0.0.1", mdns_enabled=False).__aenter__()
        try:
            assert len(await node.notices(kind="port-taken")) == 1
            assert (await node.status()).port not in (0, own_port)
        finally:
            await node.close()


async def test_a_node_whose_address_is_gone_opens_offline_and_says_why(tmp_path):
    async with Node.open(tmp_path, **settings(free_port())) as node:
        await add_notes(node)
    node.home.change_setting("listen", "192.0.2.1")  # no interface has it
    async with Node.open(tmp_path, mdns_enabled=False) as node:
        await node.put(TABLE, {"id": "a"}, {"title": "offline"})
        assert (await node.table(TABLE).get("a"))["title"] == "offline"
        statuses = asyncio.Queue()
        node.on_status(statuses.put_nowait)
        status = await statuses.get()
        assert (status.state, status.text) == (
            "needs attention",
            "The network could not start. Restart the application to try again.",
        )
        assert "192.0.2.1" in status.problems[0].detail
        with pytest.raises(TransportError, match="cannot be used"):
            await node.set_online(True)


async def test_a_failure_is_reported_and_the_node_can_go_online_later(tmp_path, monkeypatch, caplog):
    async def fail(_network):
        raise StoreError("the disk is full")

    monkeypatch.setattr(Network, "membership_changed", fail)
    async with Node.open(tmp_path / "n", **settings(port := free_port())) as node:
        status = await node.status()
        assert (status.online, status.network_problem) == (False, "the disk is full")
        assert "the disk is full" in caplog.text
        monkeypatch.undo()
        await node.set_online(True)
        status = await node.status()
        assert (status.online, status.port, status.network_problem) == (True, port, "")


async def test_opening_a_file_does_not_parse_its_capture_triggers(tmp_path, monkeypatch):
    async with Node.open(tmp_path / "n", **settings(free_port())) as node:
        db = await node.database(tmp_path / "app.db")
        async with db.migration():
            sql(db, "CREATE TABLE authors (id INTEGER PRIMARY KEY, name TEXT)")
            sql(db, "CREATE TABLE books (id INTEGER PRIMARY KEY, title TEXT)")
    parsed, tokenize = [], sql_text.tokenize
    monkeypatch.setattr(sql_text, "tokenize", lambda text: parsed.append(text) or tokenize(text))
    sql_text.split_trigger.cache_clear()
    async with Node.open(tmp_path / "n", **settings(free_port())) as node:
        await node.database(tmp_path / "app.db")
    assert parsed
    assert [text for text in parsed if "meshnode_notes" in text] == []


def run(code, *arguments, exit_code=0):
    ended = subprocess.run([sys.executable, "-c", code, *map(str, arguments)], check=False, timeout=PATIENCE_S)
    assert ended.returncode == exit_code


async def test_syncing_imports_no_library_after_open(tmp_path):
    code = """
import sys
from meshnode import BlockingNode

with BlockingNode.open(sys.argv[1], listen="127.0.0.1", mdns_enabled=False, peers=[sys.argv[2]]) as node:
    loaded = set(sys.modules)
    node.on_status(print)
    node.wait_synced()
    for letter in "abc":  # old versions of a long value are compressed
        node.put(sys.argv[3], dict(id="a"), dict(title=letter * 5000))
        node.wait_synced()
late = [name for name in sys.modules.keys() - loaded if not name.startswith("meshnode.")]
assert not late, late"""
    ports = free_port(), free_port()
    homes = await pair_of_homes(tmp_path, ports)
    async with Node.open(homes[0], **settings(ports[0])) as peer:
        await add_notes(peer)
        await asyncio.to_thread(run, code, homes[1], f"127.0.0.1:{ports[0]}", TABLE)


@pytest.mark.needs("posix")
def test_ctrl_c_right_after_open_ends_the_program_as_interrupted(tmp_path):
    """Python forgets the interrupt, and exits with 1, if another thread defines a dataclass meanwhile."""
    code = """
import sys
from meshnode import BlockingNode

node = BlockingNode.open(sys.argv[1], listen="127.0.0.1", port=int(sys.argv[2]), mdns_enabled=False)
node.on_status(print)
raise KeyboardInterrupt"""
    run(code, tmp_path, free_port(), exit_code=-signal.SIGINT)


@pytest.mark.needs("posix")
def test_a_child_forked_right_after_open_can_run_its_own_node(tmp_path):
    code = """
import os, signal, sys
from meshnode import BlockingNode

def opened(name, port):
    return BlockingNode.open(os.path.join(sys.argv[1], name), listen="127.0.0.1", port=int(port), mdns_enabled=False)

with opened("parent", sys.argv[2]):
    if not (child := os.fork()):
        signal.alarm(30)
        with opened("child", sys.argv[3]) as node:
            online = node.status().online
        os._exit(not online)
    assert os.waitpid(child, 0)[1] == 0"""
    run(code, tmp_path, free_port(), free_port())
