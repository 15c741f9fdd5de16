"""A write that reaches a connected peer takes few statements and commits."""

import asyncio
from functools import partial

import pytest
from support.nodes import PATIENCE_S, TABLE, add_notes

from meshnode.testing import LocalMesh

STATEMENTS = 50
COMMITS = 3  # the write with its frame, the peer's copy with its ack, and the settling of that ack


def trace(statements, engine):
    def note(statement):
        if statement not in statements[-1:]:  # SQLite reports a statement again for each of its table's guards
            statements.append(statement)

    engine.context.db._connection.set_trace_callback(note)


def is_settled(statements):
    return "COMMIT" in statements[-1:] and any(each.startswith("DELETE FROM meshnode_staged") for each in statements)


async def test_a_live_write_takes_few_statements_and_commits():
    async with LocalMesh() as mesh, asyncio.timeout(PATIENCE_S):
        sender, receiver = mesh
        await add_notes(sender, receiver)
        await sender.put(TABLE, {"id": "a"}, {"title": "first"})
        await mesh.wait_synced()
        changes = receiver.changes(since=await receiver.seq())
        sent, received, writes = [], [], []
        await sender.storage.write(partial(trace, sent))
        await receiver.storage.write(partial(trace, received))
        for number in range(10):
            sent.clear()
            received.clear()
            arrival = asyncio.ensure_future(anext(changes))
            await sender.put(TABLE, {"id": "a"}, {"title": str(number), "done": number})
            assert (await arrival).columns["title"] == str(number)
            await sender.storage.changed.until(partial(is_settled, sent))
            writes.append(sent + received)
    shortest = min(writes, key=len)  # the others may include periodic reports, or fill caches
    assert len(shortest) <= STATEMENTS, "\n".join(shortest)
    assert shortest.count("COMMIT") == COMMITS


@pytest.mark.slow
async def test_a_frame_leaves_before_the_caller_of_put_continues():
    async with LocalMesh() as mesh:
        sender, receiver = mesh
        await add_notes(sender, receiver)
        counts = sender.storage.meter.endpoint
        for _ in range(200):  # a periodic job or a busy machine delays some frames, often several in a row
            await mesh.wait_synced()
            before = counts.bytes_sent
            await sender.put(TABLE, {"id": "a"}, {"title": "x" * 500})
            if (sent := counts.bytes_sent - before) > 500:
                break
    assert sent > 500
