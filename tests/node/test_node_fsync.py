"""No ack is sent before its frame is fsynced to the WAL (NEOTH commit contract, protocol §8).

The receiver runs under strace and is otherwise idle, and the sender sends one frame at a time. The trace and the test
share a clock, so a frame's system calls are those between its write and its settlement.
"""

import tempfile
import time
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from secrets import token_hex

import pytest
from support import trace
from support.nodes import PATIENCE_S, TABLE, Process, add_notes, changes_until, free_port, loopback
from support.trace import Call

from meshnode import Node, join

pytestmark = pytest.mark.needs("strace")

FRAMES = 12
ROW_CHARACTERS = 8000  # a frame spans several datagrams
FRAME_WRITES = 2 * ROW_CHARACTERS  # minimum WAL growth: the event in the log plus the row in the table
FULL_DATAGRAM = 1000  # a received datagram this large is part of such a frame
ACK_DATAGRAM = 100  # an ack includes a digest, so it is larger than QUIC's own packets


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """Use a real disk. On tmpfs a sync returns at once, which could hide an ack that does not wait for it."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        yield Path(folder)


async def test_each_ack_leaves_after_an_fdatasync_of_the_wal_that_follows_the_frames_last_write(tmp_path: Path) -> None:
    output = tmp_path / "trace"
    moments: list[float] = []
    async with Node(tmp_path / "a", config=loopback()) as sender:
        await join(tmp_path / "b", (await sender.invite()).invite, name="b")
        before = trace.command(output)
        # Only the receiver knows its peer's address, so there are no duplicate connections.
        async with Process.on_loopback(tmp_path / "b", free_port(), before=before) as receiver:
            await add_notes(sender, receiver.client)
            assert (await sender.wait(timeout_s=PATIENCE_S)).complete
            await sender.put(TABLE, {"id": "first"}, {})
            assert (await sender.wait(timeout_s=PATIENCE_S)).complete
            for number in range(FRAMES):
                moments.append(time.time())
                title = token_hex(ROW_CHARACTERS // 2)  # which deflates to half at best
                await sender.put(TABLE, {"id": f"f{number}"}, {"title": title})
                assert (await sender.wait(timeout_s=PATIENCE_S)).complete
                await changes_until(receiver.client, f"f{number}")
            moments.append(time.time())
            await receiver.stop()
    with output.open() as lines:
        seen = list(trace.calls(lines))
    for begin, end in pairwise(moments):
        check_frame([call for call in seen if begin <= call.at < end])


def check_frame(calls: list[Call]) -> None:
    """Assert that the frame was received, written and synced before any ack-sized datagram was sent."""
    datagrams = [call for call in calls if call.path.startswith("UDP")]
    came = [call for call in datagrams if call.name in ("recvfrom", "recvmsg") and call.result >= FULL_DATAGRAM]
    sent = [call for call in datagrams if call.name in ("sendto", "sendmsg") and call.result >= ACK_DATAGRAM]
    assert came
    assert sent
    synced = sync_of_frame([call for call in calls if call.path.endswith("-wal") and call.began > came[0].ended])
    assert synced.result == 0
    assert synced.ended < min(call.began for call in sent), "an ack left before its frame was on disk"


def sync_of_frame(calls: list[Call]) -> Call:
    """Find the sync of the large transaction that wrote the frame. Small transactions may surround it."""
    size, last = 0, -1
    for call in calls:
        if call.name in ("pwrite64", "write"):
            size, last = size + call.result, max(last, call.ended)
        elif size < FRAME_WRITES:
            size = 0
        else:
            assert call.began > last
            return call
    raise AssertionError("the WAL was never synced after the frame was written")
