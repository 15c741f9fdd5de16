"""Operations that take a table's name also work if it replicates under another one, because of its integer key."""

import pytest
from support.adopted_homes import select
from support.blobs import later_than
from support.damage import execute

from meshnode.api.views.events import EventQuery
from meshnode.runtime.storage import wall_ms
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow


@pytest.fixture
async def mesh(tmp_path):
    async with LocalMesh() as mesh:
        for node, name in zip(mesh, "ab", strict=True):
            execute(tmp_path / name, "CREATE TABLE t(id INTEGER PRIMARY KEY, v, w)")
            await node.adopt_file(tmp_path / name, whole=False)
        await next(iter(mesh)).put("t", {"id": 1}, {"v": "old", "w": "kept"})
        await mesh.wait_synced()
        yield mesh


@pytest.mark.parametrize("how", ["compact", "evict"])
async def test_a_deleted_row_keeps_its_values_until_the_members_have_confirmed_the_delete(mesh, tmp_path, how):
    a, b = mesh
    await mesh.partition(b)
    await a.put("t", {"id": 1}, {"w": "new"})
    await later_than(await a.remove("t", {"id": 1}))
    await (a.compact("t") if how == "compact" else a.evict("t", before_ms=wall_ms()))
    await b.put("t", {"id": 1}, {"v": "edited"})
    await mesh.heal()
    await mesh.wait_synced()
    hidden = next(each for each in await b.conflicts() if each.kind == "incomplete")
    await b.resolve_conflict(hidden.id, prefer="b")
    await mesh.wait_synced()
    assert select(tmp_path / "b", "SELECT v, w FROM t") == [("edited", "new")]


async def test_events_and_verify_select_the_table(mesh):
    a, _ = mesh
    assert len((await a.events(EventQuery(table="t"))).events) == 1
    assert [(each.table, each.equal) for each in (await a.verify("b", table="t")).tables] == [("t", True)]
