"""Sync resumes promptly after cable, interface and address changes, and after sleep (protocol §11)."""

import asyncio
import os
import signal
import sys
import time
from pathlib import Path

import pytest
from support.lan import Lan
from support.lan_mesh import LanMesh, links_to, row_at
from support.nodes import TABLE

from meshnode.api.interface import Operations
from meshnode.limits import HANDSHAKE_S

pytestmark = pytest.mark.needs("root", "ip", "tc")

# Detect a silent connection after 1.5 s instead of 45 s, so that failed dials soon increase the backoff.
# The hello exchange keeps its usual timeout: it waits for the database, which takes longer on a busy machine.
IMPATIENT = {"KEEP_ALIVE_S": 0.5, "SILENCE_S": 1.5, "HANDSHAKE_S": 0.5, "HELLO_S": HANDSHAKE_S}
AWAY_S = 4.0  # outage duration, longer than the peers' silence timeout
RESUME_S = 3.5  # from the end of the outage to the first row
PAUSE_S = 0.005  # interval between application writes
# A silent connection outlasts the test, so sync can resume only because a node noticed the new address.
NO_IDLE_TIMEOUT = {"SILENCE_S": 3600.0}

CABLE, INTERFACE, MACHINE = 1, 2, 3
WRITER, READER = 0, 1
UP = (
    "from meshnode.net.host.adapters import *; print([one.device.up for one in local_interfaces() if one.name == "
    "'eth0'])"
)


@pytest.mark.full("variants")
async def test_sync_resumes_after_unplugging_interface_restart_and_sleep(homes: list[Path], tmp_path: Path) -> None:
    """Three nodes go offline at once in different ways, and catch up promptly when they return."""
    with Lan(4) as lan:
        async with LanMesh(lan, homes, tmp_path).running(0, 1, 2, 3, limits=IMPATIENT) as (here, *others):
            await links_to(here.client, "n1", "n2", "n3")
            lan.cut(CABLE)
            lan.interface_down(INTERFACE)
            os.kill(others[MACHINE - 1].pid, signal.SIGSTOP)
            started = time.monotonic()
            # Only the affected host can detect an unplugged cable, so it must treat that as a network change.
            assert lan.run(CABLE, [sys.executable, "-c", UP]).stdout == "[False]\n"
            await links_to(here.client)
            await here.client.put(TABLE, {"id": "meanwhile"}, {"done": 1})
            await asyncio.sleep(max(0.0, started + AWAY_S - time.monotonic()))
            lan.mend(CABLE)
            lan.interface_up(INTERFACE)
            os.kill(others[MACHINE - 1].pid, signal.SIGCONT)
            took = await asyncio.gather(*(row_at(node.client, "meanwhile", seconds=RESUME_S) for node in others))
            print("from coming back to the row: cable {:.1f} s, interface {:.1f} s, sleep {:.1f} s".format(*took))
            await links_to(here.client, "n1", "n2", "n3")


class Writing:
    """Writes a row every few milliseconds: a realistic load, not the maximum."""

    def __init__(self, node: Operations) -> None:
        self.written = 0
        self._node = node

    async def run(self) -> None:
        """Write until cancelled."""
        while True:
            await self._node.put(TABLE, {"id": f"n{self.written + 1}"}, {"done": 1})
            self.written += 1
            await asyncio.sleep(PAUSE_S)


async def test_sync_survives_address_changes_during_writes(homes: list[Path], tmp_path: Path) -> None:
    """The only address is replaced abruptly, and peers learn the new one only through mDNS."""
    with Lan(2) as lan:
        for host in (WRITER, READER):
            lan.configure(host, "-6", "address", "flush", "dev", "eth0")
        async with LanMesh(lan, homes[:2], tmp_path).running(WRITER, READER, limits=NO_IDLE_TIMEOUT) as nodes:
            writer, reader = nodes
            await links_to(writer.client, "n1")
            writing = Writing(writer.client)
            task = asyncio.create_task(writing.run())
            try:
                await row_at(reader.client, "n10")
                for changing in (READER, WRITER):
                    lan.readdress(changing, f"10.47.0.{90 + changing}/24")
                    later = f"n{writing.written + 2}"  # the first row not yet in flight
                    print(f"a row again after {await row_at(reader.client, later):.1f} s")
            finally:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
            await row_at(reader.client, f"n{writing.written}")
            assert "Traceback" not in "".join([*writer.said, *reader.said])
