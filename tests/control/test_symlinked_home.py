"""A node is reachable through every path to its home, including one that is too long for a Unix socket."""

import socket
import tempfile

import pytest
from support.memory_node import PEER, MemoryNode

from meshnode.control.client import ControlClient
from meshnode.control.server import ControlServer
from meshnode.home.config import Config
from meshnode.home.directory import Home


@pytest.fixture
def homes(tmp_path):
    long = Home(tmp_path / ("long" * 30), Config())
    long.prepare()
    (tmp_path / "s").symlink_to(long.path)
    return {"long": long, "short": Home(tmp_path / "s", Config())}


async def peers(home):
    client = await ControlClient.connect(home)
    assert client is not None
    return await client.peers()


@pytest.mark.parametrize(("started", "asked"), [("short", "long"), ("long", "short")])
async def test_a_node_is_found_under_its_other_path(homes, started, asked):
    async with ControlServer(MemoryNode(), homes[started]):
        assert await peers(homes[asked]) == [PEER]
    assert await ControlClient.connect(homes[asked]) is None


async def test_a_long_temporary_folder_does_not_hide_the_node(homes, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(homes["long"].path))
    async with ControlServer(MemoryNode(), homes["short"]):
        assert await peers(homes["long"]) == [PEER]


async def test_a_stale_socket_does_not_hide_a_node_on_a_port(homes):
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind(str(homes["short"].socket_path))
    async with ControlServer(MemoryNode(), homes["long"]):
        assert await peers(homes["short"]) == [PEER]
