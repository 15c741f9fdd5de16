"""The checkers excuse the limits that the manual states, and still catch the same findings outside them."""

import asyncio

import pytest

from sim.apps import faults
from sim.apps.scenarios import act, play
from sim.apps.schema import Schema, Table
from sim.watch import EXCUSE

pytestmark = pytest.mark.slow

DERIVE = Schema([Table("rowid", ("t0", "t0"))] * 2, [("derive", "t0")])


def excuses(outcome):
    return {name.removeprefix(EXCUSE) for name in outcome.happened if name.startswith(EXCUSE)}


async def delete_of_a_migrated_row_that_is_compacted(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1'), (2, 'v2')")
    await act(mesh, a, "sync", "cut", "migrate")
    await mesh.execute(b, "DELETE FROM t0 WHERE id = 1", "UPDATE t0 SET a = 'v3'")
    await asyncio.sleep(1)
    await mesh.execute(a, "UPDATE t0 SET a = 'v4' WHERE id = 2")
    await act(mesh, a, "sync")
    await act(mesh, b, "compact", "migrate")


def test_a_device_that_has_compacted_may_keep_a_conflict_with_a_migrations_result():
    history = delete_of_a_migrated_row_that_is_compacted, "database", "migrations", "compaction"
    outcome = play(*history, schema=DERIVE)
    assert outcome.findings == []
    assert excuses(outcome) == {"only the whole history shows that a migration's result was deleted knowingly"}
    with faults.conflicts_only_at_the_loser():
        assert play(*history, schema=DERIVE).failed == {"same_conflicts"}
