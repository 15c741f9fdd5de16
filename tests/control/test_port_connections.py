"""Connection limits and idle timeouts on the node's TCP ports."""

import asyncio
import os

import pytest
from support.memory_node import MemoryNode
from support.ports import free_port

from meshnode.control import http_server
from meshnode.control.server import metrics_port

HEAD = b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n"


def open_files() -> int:
    return len(os.listdir("/dev/fd"))


@pytest.mark.needs("posix")
async def test_idle_connections_are_evicted_and_time_out() -> None:
    """Otherwise any local user could exhaust the descriptors needed for control, settings and peers."""
    port, most = free_port(), 8
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(http_server, "CONNECTIONS", most)
        patch.setattr(http_server, "HEAD_S", 0.3)
        async with metrics_port(MemoryNode(), port):
            before = open_files()
            slow = [await asyncio.open_connection("127.0.0.1", port) for _ in range(4 * most)]
            for _, writer in slow:
                writer.write(HEAD + b"X: ")  # never finished
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(HEAD + b"\r\n")
            assert (await reader.readline()).split()[1] == b"200"
            assert open_files() - before <= len(slow) + 1 + most
            async with asyncio.timeout(60):
                ends = await asyncio.gather(*(each.read() for each, _ in slow), return_exceptions=True)
            assert all(isinstance(end, OSError) or end == b"" or b" 408 " in end for end in ends)
            for each in (writer, *(writer for _, writer in slow)):
                each.close()
