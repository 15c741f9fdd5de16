"""Each check can fail: a history passes, and fails that check once a fault is planted in the product."""

from functools import partial
from unittest.mock import patch

import pytest

from meshnode import Node
from sim.apps import faults
from sim.identity import actions, rates
from sim.identity.histories import apart, paired
from sim.identity.plan import plan_of
from sim.identity.run import play, run
from sim.identity.schema import Schema

pytestmark = pytest.mark.slow

SCHEMA = Schema(unique=("lists",))
ROWS = (
    "INSERT INTO lists (id, tag, title, note) VALUES (1, 101, 'Milk', 'oat'), (2, 102, 'Bread', 'rye')",
    "INSERT INTO items (id, tag, title, list) VALUES (1, 103, 'Shop', 1)",
)


async def editing(mesh):
    _, b = await paired(mesh, *ROWS)
    await mesh.execute(b, "UPDATE lists SET note = 'soy' WHERE id = 1", "UPDATE items SET list = 2")


async def deleting(mesh):
    _, b = await paired(mesh, *ROWS)
    await mesh.execute(b, "DELETE FROM lists WHERE id = 2")


async def clearing_apart(mesh):
    a, b = await apart(mesh, *ROWS)
    await mesh.execute(a, "UPDATE lists SET note = NULL WHERE id = 1")
    await mesh.execute(b, "UPDATE lists SET note = 'soy' WHERE id = 1")


async def clashing(mesh):
    a, b = await apart(mesh, *ROWS)
    await mesh.execute(a, "INSERT INTO lists (tag, title, code) VALUES (104, 'Tea', 'x')")
    await mesh.execute(b, "INSERT INTO lists (tag, title, code) VALUES (105, 'Jam', 'x')")


async def sharing_an_id(mesh):
    a, b = await apart(mesh, *ROWS)
    await mesh.execute(a, "INSERT INTO lists (id, tag, title) VALUES (3, 104, 'Tea')")
    await mesh.execute(b, "INSERT INTO lists (id, tag, title) VALUES (3, 105, 'Jam')", "UPDATE items SET list = 3")


async def choosing_the_loser(mesh):
    await clearing_apart(mesh)
    await actions.sync(mesh, a := mesh.devices[0])
    async with a.isolated():
        (conflict,) = await mesh.conflicts(a)
        assert conflict.shown == "theirs"
        await mesh.choose(a, conflict, conflict.ours)


async def choosing_the_delete(mesh):
    a, b = await apart(mesh, *ROWS)
    await mesh.execute(a, "DELETE FROM lists WHERE id = 2")
    await mesh.execute(b, "UPDATE items SET list = 2")  # which keeps the row
    await actions.sync(mesh, b)
    await mesh.execute(b, "DELETE FROM items")
    for device in (a, b):
        await actions.sync(mesh, device)
        async with device.isolated():
            for conflict in await mesh.conflicts(device):
                (delete,) = (side for side in (conflict.ours, conflict.theirs) if side.value is None)
                await mesh.choose(device, conflict, delete)


def choices_only_close_conflicts():
    return patch.object(Node, "resolve_conflict", lambda node, conflict, **_: node.acknowledge_conflict(conflict))


PLANTED = [
    (partial(faults.reference_edits_thrown_away, ["list"]), editing, "nothing_is_lost"),
    (faults.losing_nulls_unlisted, clearing_apart, "nothing_is_lost"),
    (faults.hidden_rows_recorded_as_resolved, clashing, "nothing_is_lost"),
    (faults.birth_tokens_ignored, sharing_an_id, "values_were_written"),
    (faults.deletes_thrown_away, deleting, "nothing_returns"),
    (faults.hidden_row_delays_checkout, clashing, "files_agree"),
    (partial(faults.updates_not_checked_out, "note"), editing, "files_agree"),
    (faults.resolving_writes_nothing, choosing_the_loser, "choice_is_shown"),
    (choices_only_close_conflicts, choosing_the_delete, "nothing_returns"),
]


@pytest.mark.parametrize("history", dict.fromkeys(history for _, history, _ in PLANTED))
def test_a_history_passes_without_a_fault(history):
    outcome = play(history, schema=SCHEMA)
    assert outcome.findings == []
    assert outcome.happened[rates.NEEDLESS] == outcome.happened[rates.DOUBLED] == 0


@pytest.mark.parametrize(("fault", "history", "check"), PLANTED)
def test_a_check_catches_a_planted_fault(fault, history, check):
    with fault():
        assert check in play(history, schema=SCHEMA).failed


def test_a_random_run_catches_a_lost_null():
    plan = plan_of(5, ("database",), range(50))
    assert run(plan).findings == []
    with faults.losing_nulls_unlisted():
        assert run(plan).failed == {"nothing_is_lost"}


def test_a_needless_conflict_is_counted_and_fails_only_devices_that_take_turns():
    assert play(editing, "turns").findings == []
    with faults.seen_values_conflict():
        outcome = play(editing)
        assert (outcome.findings, outcome.happened[rates.NEEDLESS]) == ([], 2)
        assert play(editing, "turns").failed == {"turns_equal_a_plain_file"}
