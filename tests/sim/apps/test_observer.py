"""Histories in which a device could show a state that nobody wrote, and faults that the observer must catch in them."""

import asyncio

import pytest

from meshnode.engine.apply import deferred_merges
from meshnode.store.blobs import waiting_rows
from sim.apps import faults
from sim.apps.scenarios import SCHEMA, act, play
from sim.apps.schema import TypedSchema
from sim.apps.tasks import FIRST_NUMBER

pytestmark = pytest.mark.slow

TYPED, DATABASE = ("typed", "tasks"), ("database", "tasks")
both_ways = pytest.mark.parametrize("features", [TYPED, DATABASE], ids=lambda each: each[0])


def observe(script, features, **options):
    schema = TypedSchema() if "typed" in features else SCHEMA
    return play(script, "observer", *features, schema=schema, **options)


async def until_more_events(device, events):
    while (await device.node.status()).events == events:  # noqa: ASYNC110  # nothing announces a waiting event
        await asyncio.sleep(0.001)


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
    await until_more_events(c, events)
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


async def relay_that_resumes_with_part_of_a_state(mesh):
    """b continues to send its current rows to c when it has only the first of a's."""
    a, b, c = mesh.members
    keys = await mesh.tasks.write(a, inserts=12)
    await act(mesh, a, "sync", "cut")
    await c.stop()
    await asyncio.sleep(60)  # until a has given up its connections
    for key in keys[1:]:  # each transaction replaces a part of the one before
        for device in (a, b):
            await mesh.tasks.write(device, edited=[keys[0], key])
            await asyncio.sleep(1)
    await c.start()
    await until_more_events(c, (await c.node.status()).events)
    mesh.cut(c)
    await c.stop()
    events = (await b.node.status()).events
    await mesh.connect([a, b])
    await until_more_events(b, events)
    mesh.cut(a)
    await mesh.connect([b, c])
    await asyncio.sleep(10)


@both_ways
def test_a_relay_with_part_of_a_state_does_not_end_the_wait_for_a_transaction(features):
    options = {"devices": 3, "catch_up_backlog": 10, "batch_events": 1, "latency_s": 0.04}
    assert observe(relay_that_resumes_with_part_of_a_state, features, **options).findings == []


def test_a_relay_that_is_behind_does_not_end_the_wait_for_a_transaction():
    assert observe(relay_that_is_behind, TYPED, devices=3, batch_events=1).findings == []


def test_the_observer_catches_a_closing_entry_that_ignores_its_clock():
    with faults.closing_entries_ignore_their_clock():
        assert observe(relay_that_is_behind, TYPED, devices=3, batch_events=1).failed == {"transactions_are_whole"}


async def compacted_transaction(mesh):
    """b's first transaction loses its edit to a later one. c gets both while it still expects their row from a."""
    a, b, c = mesh.members
    events = (await c.node.status()).events
    await c.stop()
    await mesh.tasks.write(a, inserts=40)
    keys = await mesh.tasks.write(a, inserts=1)
    await asyncio.sleep(3)
    for inserts in (1, 0):
        await mesh.tasks.write(b, inserts=inserts, edited=keys)
        await asyncio.sleep(3)
    await b.node.compact()
    await b.stop()
    await c.start()
    await until_more_events(c, events)
    mesh.cut(a)
    await b.start()
    await asyncio.sleep(60)
    assert len(await mesh.tasks.shown(c)) == 42, "b supplies the rest"


@both_ways
def test_a_compacted_transaction_appears_with_the_writes_that_replaced_its_rest(features):
    assert observe(compacted_transaction, features, devices=3, batch_events=1).findings == []


async def compacted_transaction_and_a_large_value(mesh):
    """a's first transaction loses its edit to a later one, whose row then waits for a large value on c."""
    a, b, c = mesh.members
    keys = await mesh.tasks.write(a, inserts=1)
    await act(mesh, a, "sync")
    await c.stop()
    for inserts in (1, 0):
        await mesh.tasks.write(a, inserts=inserts, edited=keys)
        await asyncio.sleep(3)
    edit = f"UPDATE task0 SET b = {FIRST_NUMBER}"
    await mesh.execute(a, "INSERT INTO t0 (id, tag, b) VALUES (1, 'v1', zeroblob(7000))", edit)
    await asyncio.sleep(3)
    await b.stop()
    await a.node.compact()
    await c.start()
    await asyncio.sleep(5)
    assert len(await mesh.tasks.shown(c)) == 2


def test_a_compacted_transaction_waits_while_its_replacement_waits_for_a_large_value():
    assert observe(compacted_transaction_and_a_large_value, ("tasks", "blobs"), devices=3).findings == []


def test_a_compacted_transaction_waits_until_its_replacement_is_checked_for_large_values(monkeypatch):
    step = deferred_merges.step

    def step_after_a_schema_change(context, tx):
        waiting_rows.make_due(tx)
        return step(context, tx)

    monkeypatch.setattr(deferred_merges, "step", step_after_a_schema_change)
    assert observe(compacted_transaction_and_a_large_value, ("tasks", "blobs"), devices=3).findings == []


async def relay_whose_last_event_waits_for_a_large_value(mesh):
    """c has no room for a row's value, so neither its insert nor the edit after that is among c's current rows."""
    a, b, c = mesh.members
    await b.stop()
    await act(mesh, c, "fill_quota")
    keys = await mesh.tasks.write(a, inserts=2)
    for _ in range(12):
        await mesh.tasks.write(a, edited=keys)
        await asyncio.sleep(0.5)
    for sql in ("INSERT INTO t0 (id, tag, b) VALUES (1, 'v1', zeroblob(7000))", "UPDATE t0 SET a = 'v2'"):
        await mesh.execute(a, sql)
        await asyncio.sleep(3)
    await a.stop()
    await b.start()
    await asyncio.sleep(10)
    assert len(await mesh.tasks.shown(b)) == 2


def test_a_catch_up_leaves_out_an_edit_whose_row_waits_at_the_sender():
    history = relay_whose_last_event_waits_for_a_large_value
    assert observe(history, ("tasks", "blobs"), devices=3, catch_up_backlog=10).findings == []


async def failed_upgrade(mesh):
    a, b = mesh.members
    a.program.release = 1
    await a.program.fail_to_migrate(0, is_killed=False)  # at the old version, which b would show
    await asyncio.sleep(3)
    await a.program.migrate()
    await act(mesh, b, "fail_to_migrate")


def test_a_failed_migration_that_is_published_is_caught():
    features = ("database", "starter_rows", "migrations")
    assert observe(failed_upgrade, features).findings == []
    with faults.failed_migrations_count_as_complete():
        assert observe(failed_upgrade, features).failed >= {"failed_migrations_pause", "rows_were_written"}


def test_an_edit_without_its_insert_is_caught():
    verdicts = []

    async def script(mesh):
        a, _ = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')", "UPDATE t0 SET b = 'v2'")
        (row,) = mesh.rows(a)["t0"]
        only_the_edit = {**dict.fromkeys(row), "id": 1, "b": "v2"}
        verdicts.extend(mesh.history.lacks_insert("t0", each) for each in (row, only_the_edit))

    assert observe(script, ()).findings == []
    assert verdicts == [False, True]


def test_the_numbers_of_transactions_are_not_taken_for_references_to_a_renumbered_row():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1'), (2, 'v2')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (3, 'v3')")
        await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES (3, 'v4')")
        for _ in range(4):
            await mesh.tasks.write(b, inserts=2)

    assert observe(script, ("tasks",)).findings == []
