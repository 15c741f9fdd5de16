"""The transfer of one attachment between two node processes: beside live writes, and again with a kill halfway."""

import asyncio
import os
import time
from pathlib import Path
from typing import Final

from meshnode.bench.goodput import stream_rate
from meshnode.bench.nodes import TIMEOUT_S
from meshnode.bench.results import AttachmentTransfer, safe_ratio
from meshnode.bench.two_nodes import NodePair, live, pair
from meshnode.bench.workload import TABLE
from meshnode.limits import MIB
from meshnode.model.blobs import Attachment

WRITE_PAUSE_S: Final = 0.1  # between live writes
_SENT: Final = "meshnode_blob_sent_bytes_total"


async def attachment_transfer(folder: Path, size: int, stream_s: float) -> AttachmentTransfer:
    """Send two attachments of `size` bytes. The endpoint's bulk rate is measured before and after the first."""
    async with pair(folder) as both:
        a, b = both.a, both.b
        await b.start()
        await live(both, 10)  # loads the code that any sync needs
        peaks = a.peak_mb(), b.peak_mb()
        attachment = await _attach(both, folder / "file", size)
        bulk = await stream_rate("own", stream_s)
        transfer = asyncio.ensure_future(_timed_download(both, attachment))
        try:
            # Time small writes for as long as the transfer runs.
            writes = await live(both, 1, until=transfer, pause_s=WRITE_PAUSE_S)
            seconds = await transfer
        finally:
            transfer.cancel()
        added = a.peak_mb() - peaks[0], b.peak_mb() - peaks[1]
        bulk = (bulk + await stream_rate("own", stream_s)) / 2
        resent = await _resent_after_kill(both, await _attach(both, folder / "file", size))
    return AttachmentTransfer(
        mb=size / 1e6,
        mb_per_s=safe_ratio(size / 1e6, seconds),
        bulk_mb_per_s=bulk,
        sender_added_mb=added[0],
        receiver_added_mb=added[1],
        live_writes=writes.writes,
        live_p99_ms=writes.p99_ms,
        resent_mb=resent / 1e6,
    )


async def _attach(both: NodePair, path: Path, size: int) -> Attachment:
    """Write a row with an attachment of random bytes at `a`, while `b` is offline."""
    await both.b.client.set_online(False)
    await asyncio.to_thread(_write_random, path, size)
    steps = [step async for step in both.a.client.import_attachment(path)]
    await asyncio.to_thread(path.unlink)
    attachment = steps[-1].attachment  # the earlier steps only report progress
    assert attachment is not None
    await both.a.client.put(TABLE, {"id": attachment.hash}, {"body": str(attachment)})
    return attachment


def _write_random(path: Path, size: int) -> None:
    with path.open("wb") as file:
        for start in range(0, size, MIB):
            file.write(os.urandom(min(MIB, size - start)))


async def _timed_download(both: NodePair, attachment: Attachment, share: float = 1.0) -> float:
    """Bring `b` online. Return the seconds from the row's arrival until this share of the content is stored."""
    await both.b.client.set_online(True)
    begun = await both.b.wait_for_row(f"SELECT 1 FROM {TABLE} WHERE id = ?", attachment.hash)  # noqa: S608  # our own name
    async for step in both.b.client.fetch_attachment(attachment, timeout_s=TIMEOUT_S):
        if step.bytes >= attachment.size * share:
            break
    return time.perf_counter() - begun


async def _resent_after_kill(both: NodePair, attachment: Attachment) -> float:
    """Kill `b` halfway and let it finish. Return the bytes of content that `a` sent beyond the attachment's size."""
    before = await both.a.metric(_SENT)
    await _timed_download(both, attachment, 0.5)
    await both.b.kill()
    await both.b.start()
    await _timed_download(both, attachment)
    return await both.a.metric(_SENT) - before - attachment.size
