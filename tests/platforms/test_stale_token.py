"""A killed node leaves `control.token` behind, and another program can then get its port."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest
from support.command import TIMEOUT_S, start
from support.memory_node import MemoryNode
from support.ports import free_port
from support.verbs import done

from meshnode.control import address, client
from meshnode.control.client import ControlClient
from meshnode.control.server import ControlServer
from meshnode.home.directory import Home
from meshnode.home.lock import EMBEDDED, acquire_lock, live_holder

REFUSAL = b'{"error": "the token is wrong", "kind": "NotAllowedError"}'
ANSWERS = {
    "silent": b"",
    "accepting": b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}",
    "refusing": b"HTTP/1.1 401 Unauthorized\r\nContent-Length: %d\r\n\r\n%s" % (len(REFUSAL), REFUSAL),
}


@pytest.fixture
def home(tmp_path):
    path = tmp_path / ("too-long-for-a-unix-socket-" * 3)
    done(path, "init")
    assert not address.unix_socket_usable(Home(path).socket_path)
    return Home(path)


@asynccontextmanager
async def other_program(home, answer):
    """Listen on the port of a stale token, and yield the requests received."""
    received = []

    async def serve(reader, writer):
        try:
            received.append(await reader.read(4096))
            writer.write(answer)
            await reader.read()
        finally:
            writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        home.token_path.write_text(json.dumps({"port": server.sockets[0].getsockname()[1], "token": "stale"}))
        yield received


@pytest.mark.parametrize("answer", ANSWERS.values(), ids=ANSWERS)
async def test_clients_and_a_new_server_ignore_the_other_program(home, answer, monkeypatch):
    async with other_program(home, answer) as received:
        with monkeypatch.context() as patch:
            patch.setattr(client, "PING_S", 0.1)
            assert await ControlClient.connect(home) is None
        with await acquire_lock(home.lock_path, "up"):
            assert await ControlClient.connect(home) is None
            async with ControlServer(MemoryNode(), home):
                assert await ControlClient.connect(home) is not None
    assert received == []


@pytest.mark.slow
async def test_up_starts(home):
    async with other_program(home, ANSWERS["accepting"]):
        node = await start("up", "--no-mdns", "--listen", "127.0.0.1", "--port", str(free_port()), home=home.path)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                while b"is up on UDP port" not in (line := await node.stderr.readline()):
                    assert line, "the node exited"
        finally:
            if node.returncode is None:
                node.kill()
            await node.communicate()


async def test_only_a_running_holder_of_the_lock_is_reported(home):
    with await acquire_lock(home.lock_path, EMBEDDED):
        assert live_holder(home.lock_path).unreachable
    home.lock_path.write_text(json.dumps({"pid": 2**22 + 4, "verb": EMBEDDED, "since_ms": 0}))
    assert live_holder(home.lock_path) is None
