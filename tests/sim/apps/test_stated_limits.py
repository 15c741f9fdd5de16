"""The checkers excuse the limits that the manual states, and still catch the same findings outside them."""

import asyncio
from unittest.mock import patch

import pytest

from meshnode.app_files.adoption.migrations import migration
from meshnode.engine.apply import changesets
from meshnode.store.tables import skipped_versions
from sim.apps import faults
from sim.apps.actions import send_bundle, shift_clock
from sim.apps.scenarios import act, play
from sim.apps.schema import Schema, Table, TypedSchema
from sim.watch import EXCUSE

pytestmark = pytest.mark.slow

DERIVE = Schema([Table("rowid", ("t0", "t0"))] * 2, [("derive", "t0")])


def excuses(outcome):
    return {name.removeprefix(EXCUSE) for name in outcome.happened if name.startswith(EXCUSE)}


async def delete_of_a_migrated_row_that_is_compacted(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1'), (2, 'v2')")
    for value in ("v5", "v6"):  # so that the compaction has an event to drop
        await act(mesh, a, "sync")
        await mesh.execute(a, f"UPDATE t0 SET b = '{value}' WHERE id = 2")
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
    with faults.conflicts_only_at_the_loser():
        assert play(*history, schema=DERIVE).failed == {"same_conflicts"}


def test_a_conflict_with_a_migrations_result_ends_when_the_device_has_the_whole_history_again():
    async def script(mesh):
        await delete_of_a_migrated_row_that_is_compacted(mesh)
        _, b = mesh.members
        await act(mesh, b, "sync")
        assert None in [each.column for each in await b.node.conflicts()]
        await b.node.rehydrate("t0")
        await act(mesh, b, "sync")

    outcome = play(script, "database", "migrations", "compaction", schema=DERIVE)
    assert (outcome.findings, excuses(outcome)) == ([], set())


def edit_before_a_migration(seconds, *, is_behind=False, is_bulk=False):
    async def script(mesh):
        a, b, *_ = mesh.members
        if is_behind:
            await act(mesh, b, "migrate", "sync")
        for device in mesh.members if is_bulk else ():  # only a file that has a version is delayed
            await act(mesh, device, "migrate", "sync")
        await act(mesh, a, "cut")
        await asyncio.sleep(120)  # a connection that survived would deliver the edit before the version change
        assert not any(peer.linked for peer in await a.node.peers())
        keys = await mesh.tasks.write(a, inserts=3 if is_bulk else 2)
        await asyncio.sleep(5)
        await mesh.tasks.write(a, edited=keys[::2])  # of one table
        busy = range(4) if is_bulk else ()  # the node waits for as long as the application goes on writing
        for number in busy:
            await asyncio.sleep(0.2)
            await mesh.execute(a, f"INSERT INTO t1 (id) VALUES ({number})")
        await asyncio.sleep(seconds - 0.2 * len(busy))
        await act(mesh, a, "migrate", "sync")

    schema = Schema([Table("rowid", ("t0", "t0"))] * 2, [("add", "t1"), ("derive", "t0")]) if is_bulk else DERIVE
    return play(script, "observer", "tasks", "migrations", schema=schema, devices=2 + is_behind)


def replaced_write_in_a_waiting_row(*, compacts):
    async def script(mesh):
        a, b, c = mesh.members
        await act(mesh, a, "sync", "cut")
        await mesh.connect([b, c])
        keys = []
        for _ in range(2):
            keys += await mesh.tasks.write(b, inserts=1)
            await asyncio.sleep(5)
        await mesh.migrate(c)
        for device, edited in ((c, keys), (c, keys[:1]), (b, keys[:1])):
            await mesh.tasks.write(device, edited=edited)
            await asyncio.sleep(5)
        await send_bundle(mesh, c, a)
        await act(mesh, a, "sync", *(["compact"] if compacts else []))
        await mesh.migrate(a)
        await act(mesh, a, "sync")

    return play(
        script, "migrations", "database", "declared_versions", "accepts", "pages", "tasks", "observer", devices=3
    )


@pytest.mark.parametrize("compacts", [False, True])
def test_an_awaited_write_does_not_part_the_transactions_that_it_has_replaced(compacts):
    outcome = replaced_write_in_a_waiting_row(compacts=compacts)
    assert (outcome.findings, excuses(outcome)) == ([], set())


def test_only_an_edit_in_the_two_seconds_before_a_migration_may_split_a_transaction():
    outcome = edit_before_a_migration(0.5)
    assert outcome.findings == []
    assert excuses(outcome) == {"a newer version has rewritten the rest of the transaction"}
    with patch.object(migration, "RECENT_MS", 4000):
        assert edit_before_a_migration(2.1).failed == {"transactions_are_whole"}


def test_the_two_seconds_count_from_the_delayed_signing_once_a_member_has_upgraded():
    outcome = edit_before_a_migration(2.1, is_behind=True)
    assert outcome.findings == []
    assert excuses(outcome) == {"a newer version has rewritten the rest of the transaction"}
    with patch.object(migration, "RECENT_MS", 4000):
        assert edit_before_a_migration(4, is_behind=True).failed == {"transactions_are_whole"}


def test_the_two_seconds_count_from_the_delayed_signing_of_an_update_of_several_rows():
    outcome = edit_before_a_migration(2.1, is_bulk=True)
    assert outcome.findings == []
    assert excuses(outcome) == {"a newer version has rewritten the rest of the transaction"}
    with patch.object(migration, "RECENT_MS", 4000):
        assert edit_before_a_migration(4, is_bulk=True).failed == {"transactions_are_whole"}


def part_of_a_transaction(*, sleeps):
    async def script(mesh):
        a, b = mesh.members
        await mesh.tasks.write(a, inserts=1)
        await act(mesh, a, "sync")
        events = (await b.node.status()).events
        await mesh.tasks.write(a, inserts=40)
        while (await b.node.status()).events == events:  # noqa: ASYNC110  # nothing announces a waiting event
            await asyncio.sleep(0.001)
        mesh.cut(a)
        for _ in range(sleeps):
            await act(mesh, b, "days_pass")
            await asyncio.sleep(120)  # for the node to look at what waits

    return play(script, "observer", "typed", "tasks", schema=TypedSchema(), batch_events=1)


def test_part_of_a_transaction_may_show_only_after_a_day_and_five_minutes_awake():
    outcome = part_of_a_transaction(sleeps=2)
    assert outcome.findings == []
    assert excuses(outcome) == {"the rest of the transaction has not arrived in 24 hours"}
    with patch.object(changesets, "_GRACE_MS", 0):
        assert part_of_a_transaction(sleeps=1).failed == {"transactions_are_whole"}


def edit_that_is_dated_before_a_horizon(*, has_slow_clock):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
        await act(mesh, a, "sync")
        await asyncio.sleep(5)
        await act(mesh, a, "sync", "cut")
        if has_slow_clock:
            shift_clock(mesh, a, -20)
        await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
        await asyncio.sleep(1)
        await b.node.evict("t0", before_ms=mesh.synced_ms if has_slow_clock else mesh.now_ms)

    return play(script, "clocks", "eviction")


def test_only_a_slow_clock_may_make_a_table_need_rehydrating():
    outcome = edit_that_is_dated_before_a_horizon(has_slow_clock=True)
    assert outcome.findings == []
    assert excuses(outcome) == {"a slow clock has dated a write before a horizon"}
    assert edit_that_is_dated_before_a_horizon(has_slow_clock=False).failed == {"wait_ends"}


def edits_in_turn_before_a_migration(rows, pause_s=5):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, f"INSERT INTO t0 (id, tag, b) VALUES {rows}")
        for device, value in ((a, "v3"), (b, "v4")):
            await act(mesh, a, "sync")
            await mesh.execute(device, f"UPDATE t0 SET b = '{value}' WHERE id = 1")
        await act(mesh, a, "sync")
        for device in (a, b):
            await device.stop()
        await asyncio.sleep(pause_s)
        for device in (a, b):
            await device.start()
        await act(mesh, a, "migrate", "sync")

    return play(script, "migrations", "turns", schema=DERIVE)


def test_edits_in_turn_may_pass_for_a_migration_only_in_a_table_with_one_row():
    assert edits_in_turn_before_a_migration("(1, 'v1', 'v2')").failed == {"equals_plain_file"}
    assert edits_in_turn_before_a_migration("(1, 'v1', 'v2'), (2, 'v5', 'v6')").findings == []


@pytest.mark.parametrize("edits_first", [True, False])
def test_an_insert_after_another_devices_delete_does_not_pass_for_a_migration(edits_first):
    async def script(mesh):
        a, b = mesh.members
        edit = [(a, "UPDATE t0 SET b = 'v2'")]
        reinsert = [(a, "DELETE FROM t0"), (b, "INSERT INTO t0 (id, b) VALUES ('k', 'v3')")]
        later = edit + reinsert if edits_first else reinsert + edit
        for device, statement in [(a, "INSERT INTO t0 (id, b) VALUES ('k', 'v1')"), *later]:
            await mesh.execute(device, statement)
            await act(mesh, a, "sync")
        await asyncio.sleep(5)
        await act(mesh, a, "migrate", "sync")

    outcome = play(script, "migrations", "turns", schema=Schema([Table("text", ("t0", "t0"))] * 2, [("derive", "t1")]))
    assert (outcome.findings, excuses(outcome)) == ([], set())


def test_edits_in_turn_may_pass_for_a_migration_only_within_an_hour():
    assert edits_in_turn_before_a_migration("(1, 'v1', 'v2')", pause_s=2 * 3600).findings == []


def tasks_edited_while_stopped(*, edits):
    async def script(mesh):
        a, b = mesh.members
        keys = await mesh.tasks.write(a, inserts=1)
        await act(mesh, a, "sync")
        for device, count in ((a, 1), (b, edits)):
            await device.stop()
            await act(mesh, device, "migrate")
            for _ in range(count):
                await mesh.tasks.write(device, edited=keys)
                await asyncio.sleep(5)

    return play(script, "migrations", "tasks", "observer", schema=DERIVE)


def test_a_replaced_cell_of_a_task_may_be_listed_only_where_the_task_was_written_twice():
    outcome = tasks_edited_while_stopped(edits=2)
    assert outcome.findings == []
    assert excuses(outcome) == {"a value that a user may have set back is replaced by an edit around a migration"}
    assert tasks_edited_while_stopped(edits=1).findings == []
    with patch.object(skipped_versions, "SHORTEST_MS", 0):
        assert "no_conflict_flashes" in tasks_edited_while_stopped(edits=1).failed
