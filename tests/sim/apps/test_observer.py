"""Histories in which a device could show a state that nobody wrote, and faults that the observer must catch in them."""

import asyncio

import pytest

from sim.apps import faults
from sim.apps.scenarios import SCHEMA, act, play
from sim.apps.schema import TypedSchema

pytestmark = pytest.mark.slow

TYPED, DATABASE = ("typed", "tasks"), ("database", "tasks")
both_ways = pytest.mark.parametrize("features", [TYPED, DATABASE], ids=lambda each: each[0])


def observe(script, features, **options):
    schema = TypedSchema() if "typed" in features else SCHEMA
    return play(script, "observer", *features, schema=schema, **options)


async def relayed_edit(mesh):
    a, b, c = mesh.members
    await c.stop()
    keys = await mesh.tasks.write(a, inserts=2)
    await asyncio.sleep(2)
    await mesh.tasks.write(b, edited=keys)
    await a.stop()
    await c.start()
    await asyncio.sleep(10)


async def catch_up_on_rewritten_rows(mesh):
    a, b = mesh.members
    await b.stop()
    for keys in [await mesh.tasks.write(a, inserts=3) for _ in range(8)]:
        await mesh.tasks.write(a, edited=keys[:2])


async def relay_that_is_behind(mesh):
    """c has part of a's second transaction when b, which has only the first, says that it has sent everything."""
    a, b, c = mesh.members
    await mesh.tasks.write(a, inserts=2)
    await act(mesh, a, "sync")
    # A device that limits a table's history sends closing entries instead of watermarks.
    await b.node.set_config({"replicate_raw_ingress": True, "replay_budget_days": 30})
    await b.node.classify("task1", "raw")
    await b.stop()
    events = (await c.node.status()).events
    await mesh.tasks.write(a, inserts=40)
    while (await c.node.status()).events == events:  # noqa: ASYNC110  # nothing announces a waiting event
        await asyncio.sleep(0.001)
    mesh.cut(a)
    await b.start()
    await asyncio.sleep(10)
    await b.node.classify("task1", "shared")


@both_ways
def test_an_edit_appears_after_its_row(features):
    assert observe(relayed_edit, features, devices=3).findings == []


@both_ways
def test_a_catch_up_shows_whole_transactions(features):
    assert (
        observe(catch_up_on_rewritten_rows, features, catch_up_backlog=10, live_backlog=6, batch_events=1).findings
        == []
    )


def test_a_relay_that_is_behind_does_not_end_the_wait_for_a_transaction():
    assert observe(relay_that_is_behind, TYPED, devices=3, batch_events=1).findings == []


def test_the_observer_catches_a_closing_entry_that_ignores_its_clock():
    with faults.closing_entries_ignore_their_clock():
        assert observe(relay_that_is_behind, TYPED, devices=3, batch_events=1).failed == {"transactions_are_whole"}


async def failed_upgrade(mesh):
    a, b = mesh.members
    a.program.release = 1
    await a.program.fail_to_migrate(0, is_killed=False)  # at the old version, which b would show
    await asyncio.sleep(3)
    await a.program.migrate()
    await act(mesh, b, "fail_to_migrate")


@pytest.mark.full
def test_a_failed_migration_that_is_published_is_caught():
    features = ("database", "starter_rows", "migrations")
    assert observe(failed_upgrade, features).findings == []
    with faults.failed_migrations_count_as_complete():
        assert observe(failed_upgrade, features).failed >= {"failed_migrations_pause", "rows_were_written"}
