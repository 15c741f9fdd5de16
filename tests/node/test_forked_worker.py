"""A forked worker that outlives its application holds none of the node's locks or ports."""

import os
import signal
import subprocess
import sys

import pytest

from meshnode import BlockingNode

pytestmark = pytest.mark.slow

KILLED_WHILE_WRITING = """
import asyncio, os, signal, sys
from meshnode import Node

async def main():
    async with Node.open(sys.argv[1], listen="127.0.0.1", mdns_enabled=False, control=True) as node:
        port = (await node.status()).port
        if os.fork() == 0:
            print(os.getpid(), port, flush=True)
            signal.pause()
        await node.storage.transact(lambda *_: os.kill(os.getpid(), signal.SIGKILL))

asyncio.run(main())
"""


def test_a_killed_application_starts_again_on_its_port(tmp_path):
    home = tmp_path / "home"
    with subprocess.Popen([sys.executable, "-c", KILLED_WHILE_WRITING, home], stdout=subprocess.PIPE) as application:
        worker, port = map(int, application.stdout.readline().split())
    try:
        assert application.returncode == -signal.SIGKILL
        with BlockingNode.open(home, listen="127.0.0.1", mdns_enabled=False, control=True, patience_s=0) as node:
            assert node.status().port == port
    finally:
        os.kill(worker, signal.SIGKILL)
