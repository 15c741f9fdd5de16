"""Fixed seeds pass, and each checker catches a fault that is planted in the product."""

import asyncio
from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import AsyncMock, patch

import pytest

from meshnode.admin.status import overview
from meshnode.admin.status.wait import WaitService
from meshnode.engine.conflicts import conflict_store
from meshnode.merge import rules
from meshnode.merge.heads import RowHeads
from meshnode.model.schema_records import MergeRule
from meshnode.review.conflicts import write_backs
from meshnode.store.tables import merge_queue
from sim.apps.actions import send_bundle
from sim.apps.faults import increments_dropped
from sim.apps.notes import KEPT
from sim.rules.checkers import CHECKERS
from sim.rules.run import report, run
from sim.rules.workload import DOOMED, delete, plan_of

pytestmark = pytest.mark.slow

PLAN = replace(plan_of(0, ["deletes"]), devices=3)


def winner_lists_no_conflict():
    put = conflict_store.put
    return patch.object(
        conflict_store,
        "put",
        lambda tx, each: (each.column != "title" or each.ours.rank < each.theirs.rank) and put(tx, each),
    )


@contextmanager
def write_backs_outlast_wait():
    finish = write_backs.WriteBacks.finish

    async def late(self):
        if await self._runtime.storage.read(merge_queue.count):  # the delay starts when there is work
            await asyncio.sleep(4)
        await finish(self)

    with (
        patch.object(write_backs.WriteBacks, "finish", late),
        patch.object(WaitService, "_merge_count", AsyncMock(return_value=0)),
        patch.object(overview, "unfinished_rows", lambda _tx: ""),
    ):
        yield


FAULTS = {
    "sums_exact": increments_dropped,
    "nothing_lost": lambda: patch.dict(rules._TEXT_MERGES, {MergeRule.SET: lambda _ancestor, _edit, winner: winner}),
    "nothing_doubled_or_back": lambda: patch.dict(
        rules._TEXT_MERGES, {MergeRule.TEXT: lambda *all_three: "\n".join(all_three)}
    ),
    "deletes_hold": lambda: patch.object(RowHeads, "revived_by_write_backs", lambda _: []),
    "devices_agree": winner_lists_no_conflict,
    "write_backs_end": write_backs_outlast_wait,
}


async def merge_after_a_delete(mesh):
    """Touch everything that the faults break, since a random run reaches only some of it."""
    a, b, c = mesh.members
    for device in (a, b):
        mesh.cut(device)
        for key in (KEPT, DOOMED):
            row, name, expected = (await mesh.notes.rows(device))[key], device.name, mesh.notes.expected[key]
            await mesh.notes.save(
                device, key, row, {"views": 1, "body": f"{name}\n{row['body']}", "tags": f'["{name}"]', "title": name}
            )
            expected.views += 1
            expected.added["tags"].add(name)
        await asyncio.sleep(0.1)
    await delete(mesh, c, None)
    await send_bundle(mesh, a, b)
    await asyncio.sleep(0.1)


def test_the_history_passes_without_a_fault():
    assert run(PLAN, merge_after_a_delete, print).findings == []


@pytest.mark.parametrize("checker", [each.__name__ for each in CHECKERS])
def test_one_checker_alone_catches_its_fault(checker):
    with FAULTS[checker]():
        assert run(PLAN, merge_after_a_delete, print).failed == {checker}


@pytest.mark.parametrize(
    ("seed", "features"),
    [
        (2, None),
        (106, "bundles compaction deletes retirement stale transactions large"),
        (16, "adopted compaction deletes"),
        (5001, "undo theft"),
    ],
)
def test_a_random_run(seed, features):
    outcome = run(plan_of(seed, features and features.split()))
    assert not outcome.findings, report(outcome)
