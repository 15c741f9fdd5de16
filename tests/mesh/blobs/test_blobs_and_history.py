"""Large values when current rows are sent first, and when history is declined or bounded."""

import pytest
from support.blobs import Note, chunks, data, eventually, notes, read

from meshnode.engine.delivery import catch_up
from meshnode.mesh.retention import history_limit
from meshnode.model.policy import DAY_MS
from meshnode.runtime.storage import wall_ms
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow


async def write_versions(node, table):
    """Leave the rows with a large value replaced by a large one, by a small one, and replacing a small one."""
    for version in range(5):
        await table.upsert(*(Note(key, f"version {version}", b"small") for key in "123"))
    await table.patch("1", data=data(1), file=await node.add_attachment(b"file", name="f"))
    await table.patch("1", data=data(2))
    await table.patch("2", data=data(1))
    await table.patch("2", data=b"small again")
    await table.patch("3", data=data(3))
    await table.patch("3", title="last")
    return [row async for row in table.rows()]


@pytest.mark.parametrize("fetch_history", [True, False])
async def test_a_new_device_gets_the_current_large_values(monkeypatch, fetch_history):
    monkeypatch.setattr(catch_up, "CATCH_UP_BACKLOG", 8)
    async with LocalMesh("a", fetch_history=fetch_history) as mesh:
        (a,) = mesh
        rows = await write_versions(a, *await notes(a))
        b = await mesh.add("b")
        (theirs,) = await notes(b)
        await mesh.wait_synced()
        assert [row async for row in theirs.rows()] == rows
        assert await read(b, rows[0].file) == b"file"
        assert ((await b.status()).events == (await a.status()).events) == fetch_history
        assert (await b.check()).count == 0


async def test_bounded_history_frees_replaced_values_and_keeps_rows_that_wait():
    async with LocalMesh(history_days=1) as mesh:
        a, b = mesh
        ours, theirs = await notes(a, b)
        await b.set_config({"blob_quota_mib": 1})
        rows = await write_versions(a, ours)

        async def has_every_event():
            return (await b.status()).events == (await a.status()).events

        await eventually(has_every_event)
        assert await history_limit.compact_if_due(b.storage, b._mesh, wall_ms() + 2 * DAY_MS)
        await b.set_config({"blob_quota_mib": 0})
        await mesh.wait_synced()
        assert [row async for row in theirs.rows()] == rows

        before = await chunks(a)
        assert await history_limit.compact_if_due(a.storage, a._mesh, wall_ms() + 2 * DAY_MS)
        assert await chunks(a) == before - 2
        assert [row async for row in ours.rows()] == rows
        assert (await a.check()).count == (await b.check()).count == 0
