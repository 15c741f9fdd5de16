"""The checkers excuse the limits that the manual states, and still catch the same findings outside them."""

import asyncio
from unittest.mock import patch

import pytest

from meshnode.app_files.adoption.authoring.comparison import Comparison
from meshnode.app_files.adoption.migrations import late_versions, migration
from meshnode.app_files.adoption.state.provenance import Provenance
from meshnode.engine.apply import changesets
from meshnode.merge.heads import RowHeads
from meshnode.mesh.replication.network import Network
from meshnode.store.tables import skipped_versions
from sim.apps import faults
from sim.apps.actions import send_bundle, shift_clock
from sim.apps.commands import choose, revert
from sim.apps.profiles import Profile, Rule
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
    assert excuses(outcome) == {"only the whole history shows that a migration's result was deleted knowingly"}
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


def hidden_row_and_edits(*, is_stopped):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1'), (2, 'v2')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "UPDATE t0 SET u = 'x' WHERE id = 1")
        await asyncio.sleep(1)
        await mesh.execute(b, "INSERT INTO t0 (id, tag, b, u) VALUES (3, 'v3', 'v4', 'x')")
        await act(mesh, a, "sync")
        await asyncio.sleep(5)
        if is_stopped:
            await a.stop()
        await mesh.execute(a, "UPDATE t0 SET b = 'v5' WHERE id = 1", "UPDATE t0 SET b = 'v6' WHERE id = 2")
        await asyncio.sleep(5)
        await act(mesh, a, "migrate", "sync")
        await act(mesh, b, "migrate", "sync")
        await mesh.execute(a, "UPDATE t0 SET u = NULL")

    schema = Schema([Table("rowid", ("t0", "t0"), uniques=("(u)",))] * 2, [("add", "t1")])
    return play(script, "migrations", schema=schema)


def test_only_edits_that_are_read_with_a_migration_may_make_their_column_seem_converted():
    outcome = hidden_row_and_edits(is_stopped=True)
    assert outcome.findings == []
    assert excuses(outcome) == {"an edit around an undeclared migration has made its column seem converted"}
    with faults.columns_count_as_converted():
        assert hidden_row_and_edits(is_stopped=False).failed == {"conflicts_are_concurrent"}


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


def test_a_restored_node_may_take_a_reused_id_with_alike_values_for_an_edit():
    tags = []

    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES (4, 'v1')")
        await act(mesh, a, "back_up", "sync", "cut", "restore")
        await mesh.execute(a, "DELETE FROM t0")
        await asyncio.sleep(1)
        await mesh.execute(b, "UPDATE t0 SET tag = 'v2', u = 'y'")
        await mesh.execute(a, "INSERT INTO t0 (id, tag, u) VALUES (4, 'v3', 'y')")
        await act(mesh, a, "sync")
        tags.extend((each.column, each.ours.value, each.theirs.value) for each in await a.node.conflicts())

    assert play(script, "backups").findings == []
    assert tags == [("tag", "v3", "v2")]
    with patch.object(RowHeads, "clashes", lambda *_: []), patch.object(Comparison, "record", lambda *_: None):
        assert "nothing_lost" in play(script, "backups").failed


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


async def replace_of_a_deleted_row_in_a_released_file(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t1 (id, tag, a, w) VALUES (1, 'v1', 'v2', 3)")
    await act(mesh, b, "sync", "release")
    await mesh.execute(a, "DELETE FROM t1")
    await asyncio.sleep(1)
    await mesh.execute(b, "REPLACE INTO t1 (id, tag, b, w) VALUES (1, 'v3', 'v4', 3)")
    await act(mesh, b, "release", "sync")
    assert [(row["tag"], row["a"], row["b"], row["w"]) for row in mesh.rows(a)["t1"]] == [("v3", None, "v4", 3)]
    assert await b.node.conflicts() == []


def test_a_replace_in_a_released_file_may_count_as_a_new_row():
    assert play(replace_of_a_deleted_row_in_a_released_file).findings == []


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
    outcome = edits_in_turn_before_a_migration("(1, 'v1', 'v2')")
    assert outcome.findings == []
    assert excuses(outcome) == {"two edits of a table's only row look like a migration whose version came late"}
    with patch.object(late_versions, "_is_bulk_update", return_value=True):
        outcome = edits_in_turn_before_a_migration("(1, 'v1', 'v2'), (2, 'v5', 'v6')")
    assert outcome.failed == {"equals_plain_file", "conflicts_are_concurrent"}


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
    with patch.object(late_versions, "LATE_MS", 3 * late_versions.LATE_MS):
        outcome = edits_in_turn_before_a_migration("(1, 'v1', 'v2')", pause_s=2 * 3600)
    assert outcome.failed == {"equals_plain_file", "conflicts_are_concurrent"}


async def edit_of_a_row_whose_id_is_reused(mesh):
    a, b = mesh.members
    await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES (1, 'v1'), (2, 'v2')")
    await act(mesh, a, "sync", "cut")
    await mesh.execute(b, "DELETE FROM t0 WHERE id = 2")
    await asyncio.sleep(1)
    await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES (2, 'v3')")
    await asyncio.sleep(1)
    await mesh.execute(a, "UPDATE t0 SET a = 'v4' WHERE id = 2")


def test_a_side_is_chosen_on_a_device_that_awaits_no_peer():
    """A row that the choice leaves hidden is not listed while a connected peer is sending."""
    with patch.object(Network, "is_receiving", property(lambda network: bool(network.linked))):
        assert play(edit_of_a_row_whose_id_is_reused).findings == []


def row_of_a_middle_version_is_restored(*, skips):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag, price) VALUES (1, 'v1', 1000), (2, 'v2', 2000)")
        await act(mesh, b, "sync", "cut")
        if skips:
            b.program.release += 1
        else:
            await act(mesh, b, "migrate")
        await act(mesh, b, "migrate")
        await act(mesh, a, "migrate")
        await mesh.execute(a, "UPDATE t0 SET price = 3001 WHERE id = 1")
        await act(mesh, a, "migrate")
        await mesh.execute(b, "DELETE FROM t0 WHERE id = 1")
        await act(mesh, a, "sync")
        (conflict,) = await mesh.conflicts(a)
        await choose(mesh, a, conflict, "a")

    schema = Schema([Table("rowid", ("t0", "t0"))] * 2, [("convert", "t0"), ("add", "t1")])
    return play(script, "database", "migrations", schema=schema)


def test_a_converted_value_may_be_listed_as_unconverted_only_if_a_device_has_skipped_its_version():
    outcome = row_of_a_middle_version_is_restored(skips=True)
    assert outcome.findings == []
    assert excuses(outcome) == {"a device that skips a version cannot say which step has converted a column"}
    with patch.object(Provenance, "predates_rewrite", return_value=True):
        assert row_of_a_middle_version_is_restored(skips=False).failed == {"conflicts_are_concurrent"}


def edits_while_stopped(*, by_both, migration="convert"):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag, a, price) VALUES (1, 'v1', 'v2', 1000), (2, 'v3', 'v4', 2000)")
        await act(mesh, a, "sync")
        for device in mesh.members:
            await device.stop()
        await mesh.execute(a, "UPDATE t0 SET a = 'v5' WHERE id = 1")
        for device in mesh.members:
            await act(mesh, device, "migrate")
        if by_both:
            await mesh.execute(b, "UPDATE t0 SET b = 'v6' WHERE id = 1")
        for device in mesh.members:
            await device.start()

    return play(script, "migrations", schema=Schema([Table("rowid", ("t0", "t0"))] * 2, [(migration, "t0")]))


def test_a_replaced_value_may_be_listed_after_a_rebuild_that_the_node_has_not_watched():
    outcome = edits_while_stopped(by_both=False, migration="rebuild")
    assert outcome.findings == []
    assert excuses(outcome) == {"a value that a user may have set back is replaced by an edit around a migration"}


def test_without_a_rebuild_a_replaced_value_may_be_listed_only_if_both_devices_were_edited():
    outcome = edits_while_stopped(by_both=True)
    assert outcome.findings == []
    assert excuses(outcome) == {"a value that a user may have set back is replaced by an edit around a migration"}
    assert edits_while_stopped(by_both=False).findings == []
    with patch.object(skipped_versions, "SHORTEST_MS", 0):  # a single write then seems to have skipped a version
        assert edits_while_stopped(by_both=False).failed == {"conflicts_are_concurrent"}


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


def edit_during_a_repair(*, lo):
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')")
        await act(mesh, a, "sync")
        mesh.cut(c)
        for device, assignment in ((c, f"lo = {lo}"), (a, "hi = 50")):
            await mesh.execute(device, f"UPDATE t0 SET {assignment}")
            await asyncio.sleep(3)
        mesh.cut(b)
        await mesh.connect([a, c])
        await asyncio.sleep(30)
        await mesh.execute(b, "UPDATE t0 SET hi = 70")

    return play(script, devices=3, schema=Schema([Table("rowid", ("t0", "t0"), has_check=True)] * 2, []))


def test_an_edit_may_conflict_with_a_value_that_it_saw_only_if_a_repair_wrote_that_again():
    outcome = edit_during_a_repair(lo=60)
    assert outcome.findings == []
    assert outcome.happened["conflicts between values"] == 2
    with faults.seen_values_conflict():
        assert edit_during_a_repair(lo=40).failed == {"conflicts_are_concurrent"}


async def edit_of_a_row_whose_id_is_reused_in_one_transaction(mesh):
    a, b = mesh.members
    await mesh.execute(b, "INSERT INTO t0 (id, tag, u) VALUES (1, 'v1', 'x')")
    await act(mesh, a, "sync", "cut")
    await mesh.execute(a, "UPDATE t0 SET b = 'v2'")
    await asyncio.sleep(1)
    await mesh.execute(b, "DELETE FROM t0", "INSERT INTO t0 (id, tag, b, u) VALUES (1, 'v3', 'v4', 'x')")


def test_a_chosen_value_may_go_to_the_row_that_took_over_its_id_in_one_transaction():
    assert play(edit_of_a_row_whose_id_is_reused_in_one_transaction).findings == []
    with faults.resolving_writes_nothing():
        assert play(edit_of_a_row_whose_id_is_reused_in_one_transaction).failed == {"conflicts_resolve"}


def revert_into_a_duplicate(*, unique):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, f"INSERT INTO t0 (id, a, u) VALUES ('f', 'v1', '{unique}')")
        await asyncio.sleep(2)
        before = mesh.now_ms
        await asyncio.sleep(2)
        await mesh.execute(a, "UPDATE t0 SET a = 'v2', u = NULL", "INSERT INTO t0 (id, a, u) VALUES ('e', 'v3', 'x')")
        await act(mesh, a, "sync")
        assert await revert(mesh, a, table="t0", key={"id": "f"}, to_ms=before)
        await act(mesh, a, "sync")
        await mesh.execute(b, "UPDATE t0 SET a = 'v4' WHERE id = 'e'")

    profile = Profile({"t0": Rule(("u",), "merge")})
    return play(script, "profile", schema=Schema([Table("text", ("t0", "t0"))] * 2, [], profile=profile))


def test_a_value_may_stay_listed_if_only_the_merge_of_a_reverted_row_has_replaced_it():
    outcome = revert_into_a_duplicate(unique="x")
    assert outcome.findings == []
    assert excuses(outcome) == {"a command has made a duplicate, whose merge replaced the value"}
    with faults.seen_values_conflict():
        assert revert_into_a_duplicate(unique="y").failed == {"conflicts_are_concurrent"}
