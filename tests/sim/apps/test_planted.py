"""Each checker can fail: a fault that is planted in the product makes it fail, and no other."""

import pytest

from sim.apps import faults
from sim.apps.checkers import CHECKERS
from sim.apps.notes import KEPT
from sim.apps.profiles import Profile, Rule
from sim.apps.scenarios import SCHEMA, act, play
from sim.apps.schema import Schema, Table
from sim.faults import events_not_counted

pytestmark = pytest.mark.slow

CAUGHT_BY = {
    "wait_ends": faults.hidden_row_delays_checkout,
    "files_equal": faults.updates_not_checked_out,
    "nothing_lost": faults.hidden_rows_recorded_as_resolved,
    "nothing_returns": faults.deletes_thrown_away,
    "equals_plain_file": faults.conversions_undone,
    "edits_merge": faults.increments_dropped,
    "tasks_arrive": faults.deletes_thrown_away,
    "starter_rows_exist_once": faults.deletes_thrown_away,
    "pages_are_migrated": faults.checksums_count_as_generated,
    "same_conflicts": faults.conflicts_only_at_the_loser,
    "converted_once": faults.versions_not_checked,
    "files_valid": faults.local_triggers_skipped,
    "profile_holds": faults.undeclared_rules_ignored,
    "attachments_readable": faults.attachments_not_announced,
    "check_is_clean": events_not_counted,
    "restart_signs_nothing": faults.start_writes_a_row,
    "conflicts_resolve": faults.resolving_writes_nothing,
    "no_errors": faults.background_task_raises,
}
WITH_RULE = Schema([Table("rowid", ("t0", "t0"))] * 2, [], profile=Profile({"t0": Rule(("u",), "hide")}))


async def collisions(mesh):
    """Touch everything that the faults break, since a random run reaches only some of it."""
    a, b = mesh.members
    attachment, price = mesh.history.issue(str(await a.node.add_attachment(b"v0", name="v0"))), mesh.history.issue(50)
    await mesh.execute(a, f"INSERT INTO t0 (id, tag, b, price, w) VALUES (1, 'v1', '{attachment}', {price}, 2)")
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (2, 'v2')")
    await act(mesh, a, "sync", "cut")
    await mesh.execute(a, "UPDATE t0 SET a = 'v3' WHERE id = 1", "DELETE FROM t0 WHERE id = 2")
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (3, 'v4')", "INSERT INTO t0 (tag, u) VALUES ('v5', 'x')")
    await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES (3, 'v6')", "INSERT INTO t0 (tag, u) VALUES ('v7', 'x')")
    await mesh.execute(b, "INSERT INTO t1 (tag, r0) VALUES ('v8', 3)", "INSERT INTO t0 (tag, w) VALUES ('v9', 2)")
    await mesh.execute(b, "UPDATE t0 SET a = 'v10' WHERE id = 1")
    await act(mesh, a, "sync", "migrate", "sync")


async def migrating_in_turn(mesh):
    await mesh.execute(mesh.members[0], "INSERT INTO t0 (id, tag, price) VALUES (1, 'v1', 50)")
    await act(mesh, mesh.members[0], "sync", "migrate", "sync")


async def counting_apart(mesh):
    for device in mesh.members:
        mesh.cut(device)
        row = (await mesh.notes.rows(device))[KEPT]
        await mesh.notes.save(device, KEPT, row, {"views": 1})
        mesh.notes.expected[KEPT].views += 1


async def deleting_a_task(mesh):
    a = mesh.members[0]
    keys = await mesh.tasks.write(a, inserts=1)
    await a.flush()
    await mesh.tasks.write(a, deleted=keys)


async def deleting_a_starter_row(mesh):
    await mesh.starter_rows.change(mesh.members[0], "delete", "lane", "todo")


async def deriving_apart(mesh):
    for device in mesh.members:
        await act(mesh, device, "cut")
        await mesh.pages.write(device)
        await act(mesh, device, "migrate")


async def deleting_a_row(mesh):
    a = mesh.members[0]
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
    await act(mesh, a, "sync")
    await mesh.execute(a, "DELETE FROM t0")


SCENARIOS = {
    "nothing_returns": (deleting_a_row,),
    "pages_are_migrated": (deriving_apart, "database", "migrations", "pages"),
    "starter_rows_exist_once": (deleting_a_starter_row, "database", "starter_rows"),
    "tasks_arrive": (deleting_a_task, "tasks"),
    "equals_plain_file": (migrating_in_turn, "migrations", "turns"),
    "edits_merge": (counting_apart, "rules"),
}


def test_every_checker_has_a_fault():
    assert CAUGHT_BY.keys() == {"wait_ends", "files_equal", "no_errors", *(each.__name__ for each in CHECKERS)}


@pytest.mark.parametrize(
    "scenario", [(collisions, "migrations"), *SCENARIOS.values()], ids=lambda each: each[0].__name__
)
def test_the_scenario_passes_without_a_fault(scenario):
    assert play(*scenario).findings == []


@pytest.mark.parametrize("checker", CAUGHT_BY)
def test_one_checker_alone_catches_its_fault(checker):
    script, *features = SCENARIOS.get(checker, (collisions, "migrations"))
    with CAUGHT_BY[checker]():
        failed = play(script, *features, schema=WITH_RULE if checker == "profile_holds" else SCHEMA).failed
    assert failed == {checker}
