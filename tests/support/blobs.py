"""Content for tests of large values and attachments, and ways to hold it back."""

import random
from dataclasses import dataclass

from meshnode import Attachment
from meshnode.engine.apply import deferred_merges
from meshnode.limits import MIB
from meshnode.model.blobs import LargeValue
from meshnode.runtime.storage import wall_ms
from meshnode.store.blobs import content, large_values
from support.waiting import eventually

LARGE = MIB + MIB // 4


@dataclass
class Note:
    id: str
    title: str = ""
    data: bytes | None = None
    text: str | None = None
    file: Attachment | None = None


def data(seed, size=LARGE):
    return random.Random(seed).randbytes(size)


async def notes(*nodes):
    return [await node.table("notes", Note).create(key="id") for node in nodes]


async def read(node, attachment, **options):
    return b"".join([piece async for piece in node.read_attachment(attachment, **options)])


async def sql(node, query):
    return await node.storage.read(lambda tx: tx.execute(query).fetchall())


async def chunks(node):
    return (await sql(node, "SELECT count(data) FROM meshnode_blob_chunks"))[0][0]


async def later_than(receipt):
    await eventually(lambda: wall_ms() > receipt.hlc[0])


async def rows_wait(node, count=1):
    async def waiting():
        return (await node.status()).blobs.waiting_rows == count

    await eventually(waiting)


async def notice_kinds(node):
    return {notice.kind for notice in await node.notices()}


def supply(engine, *values):
    """Give an engine this content, as a transfer would, and let its rows follow."""
    engine.context.transact(lambda tx: [large_values.store(tx, value) for value in values])
    while engine.context.transact(lambda tx: deferred_merges.step(engine.context, tx)):
        pass


def stall(engine, value):
    """Record that no member has this content."""
    engine.context.transact(
        lambda tx: content.set_problem(tx, [LargeValue.of(value).blob], content.Problem.UNAVAILABLE)
    )
