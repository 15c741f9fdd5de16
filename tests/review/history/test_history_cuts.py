"""Reverts on a device that another member sent only part of the history."""

import random
from contextlib import asynccontextmanager

import pytest
from support.nodes import PATIENCE_S, TABLE, free_port, linked, loopback, pair_of_homes, until
from support.separate import invite, separate, synced, write

from meshnode import Node
from meshnode.store.log import history_gaps
from meshnode.tables.definitions.service import exchange

pytestmark = pytest.mark.slow

KEY = {"id": "k"}


async def start(devices, clock, *names):
    nodes = await devices.create(*names)
    for node in nodes:
        await node.add_table(TABLE, {"id": "TEXT"}, {"title": "TEXT", "done": "INTEGER"})
    clock.mark()
    return nodes


async def rows(node):
    return {row.key["id"]: {k: v for k, v in row.columns.items() if v is not None} for row in await node.rows(TABLE)}


async def edit_twice(node, clock):
    """Write two titles, and return a time between them."""
    await node.put(TABLE, KEY, {"title": "first"})
    then = clock.mark()
    await node.put(TABLE, KEY, {"title": "second"})
    clock.mark()
    return then


async def outcome(node, then):
    report = await node.preview_revert(TABLE, to_ms=then)
    return [(row.action, *(change.new for change in row.changes)) for row in report.rows]


async def test_a_cut_passes_through_a_relay_and_closes_when_the_events_arrive(devices, clock):
    a, full, relay, far = await start(devices, clock, "a", "full", "relay", "far")
    then = await edit_twice(a, clock)
    await devices.send(a, full)
    await a.compact(TABLE)
    for source, target in ((a, full), (a, relay), (relay, far)):
        await devices.send(source, target)
    assert await outcome(full, then) == [("update", "first")]
    report = await far.revert(TABLE, to_ms=then)
    assert (report.changed, report.skipped, "a compacted" in report.warnings[0]) == (0, 1, True)
    (page,) = [page async for page in far.find_rows(TABLE, at_ms=then)]
    assert "a compacted" in page.warnings[0]
    assert [each.certain for each in (await far.history(TABLE, KEY)).entries] == [False]
    await devices.send(full, far)
    assert await outcome(far, then) == [("update", "first")]
    assert (await far.history(TABLE, KEY)).warnings == []


async def test_a_row_that_changed_only_after_the_cut_can_be_reverted_to_any_time(devices, clock):
    a, b = await start(devices, clock, "a", "b")
    await a.put(TABLE, {"id": "calm"}, {"title": "old"})
    then = await edit_twice(a, clock)
    await a.compact(TABLE)
    await a.remove(TABLE, {"id": "calm"})
    await devices.send(a, b)
    assert await outcome(b, then) == [("skip",), ("restore", "old")]


async def test_a_late_joiner_with_the_whole_history_reverts(devices, clock):
    (a,) = await start(devices, clock, "a")
    then = await edit_twice(a, clock)
    b = await devices.admit("b")
    await devices.send(a, b)
    assert await outcome(b, then) == [("update", "first")]


async def test_a_revert_is_exact_or_skips_whatever_the_members_dropped(devices, clock):
    writer, relay, reader = nodes = await start(devices, clock, "writer", "relay", "reader")
    await devices.send(writer, relay)  # a bundle opens only on the devices that its writer knows
    rng, past = random.Random(2), {}
    for step in range(30):
        key = {"id": rng.choice("pqrs")}
        if rng.random() < 0.2 and key["id"] in await rows(writer):
            await writer.remove(TABLE, key)
        else:
            await writer.put(TABLE, key, dict(rng.sample([("title", f"v{step}"), ("done", step)], rng.randint(1, 2))))
        past[clock.mark()] = await rows(writer)
        if rng.random() < 0.2:
            await devices.send(*rng.sample(nodes, 2))
        if step % 8 == 7:
            node = rng.choice((writer, relay))
            await (node.compact(TABLE) if rng.random() < 0.6 else node.evict(TABLE, before_ms=list(past)[-3]))
    await devices.send(writer, relay)
    await devices.send(relay, reader)
    skipped = 0
    for then in past:
        report = await reader.preview_revert(TABLE, to_ms=then)
        left = {row.key["id"] for row in report.rows if row.action == "skip"}
        found = [row async for page in reader.find_rows(TABLE, at_ms=then) for row in page.rows]
        shown = {row.key["id"]: {k: v for k, v in row.columns.items() if v is not None} for row in found}
        assert all(shown.get(key) == past[then].get(key) for key in set("pqrs") - left)
        skipped += len(left)
    assert 0 < skipped < 4 * len(past)


@asynccontextmanager
async def connected(folder):
    ports = free_port(), free_port()
    homes = await pair_of_homes(folder, ports)
    async with (
        Node(homes[0], config=loopback(ports[1], port=ports[0], name="a")) as a,
        Node(homes[1], config=loopback(ports[0], port=ports[1], name="b")) as b,
    ):
        await linked(a, b)
        yield a, b


async def written_twice(node):
    """Write two titles on the system clock, and return the time of the first."""
    then = (await node.put(TABLE, KEY, {"title": "first"})).hlc[0]
    while (await node.put(TABLE, {"id": "k"}, {"title": "second"})).hlc[0] == then:
        then = (await node.put(TABLE, KEY, {"title": "first"})).hlc[0]
    return then


async def stream_passed(sender, receiver):
    """Wait until the stream has passed every event so far. Sync alone does not wait for events that it skips."""
    for node in (sender, receiver):
        await node.add_table("markers", {"id": "TEXT"}, {"title": "TEXT"})
    await sender.put("markers", KEY, {"title": "last"})
    await until(receiver, lambda: receiver.rows("markers"))
    assert (await sender.wait(timeout_s=PATIENCE_S)).complete


async def rehydrated(node, then):
    await node.rehydrate(TABLE)

    async def is_exact():
        return await outcome(node, then) == [("update", "first")]

    await until(node, is_exact)


async def test_rehydrating_closes_the_gap_of_a_compaction(tmp_path):
    async with connected(tmp_path) as (a, b):
        then = await written_twice(a)
        await synced(a, b)
        await a.compact(TABLE)
        assert await outcome(a, then) == [("skip",)]
        await rehydrated(a, then)


@pytest.mark.parametrize("late", ["sender", "receiver"])
async def test_a_table_that_is_shared_later_lacks_its_history_until_it_is_rehydrated(tmp_path, late):
    async with connected(tmp_path) as (a, b):
        await (a if late == "sender" else b).classify(TABLE, "private")
        then = await written_twice(a)
        await stream_passed(a, b)
        await (a if late == "sender" else b).classify(TABLE, "shared")
        await until(b, lambda: rows(b))
        await synced(a, b)
        report = await b.revert(TABLE, to_ms=then)
        assert (report.changed, report.skipped) == (0, 1)
        await rehydrated(b, then)


async def test_a_revert_names_a_member_whose_release_reported_no_cuts(tmp_path):
    async with connected(tmp_path) as (a, b):
        stored = history_gaps.Gap(history_gaps.OLD_PEER, 2, 2, b.storage.engine.context.site)
        await a.storage.transact(lambda _context, tx: history_gaps.record(tx, None, stored))
        await a.put(TABLE, KEY, {"title": "first"})
        assert "b ran an older release" in (await a.preview_revert(TABLE, to_ms=1)).warnings[1]


async def test_rows_that_came_from_another_mesh_are_not_reverted_past_the_merge(tmp_path):
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b") as b:
        await write(a, other="kept")
        await write(b)
        then = await written_twice(b)
        await b.join(await invite(a))
        await synced(a, b)
        for node in (a, b):
            report = await node.revert(TABLE, to_ms=then)
            assert (report.changed, report.skipped, "b brought rows along" in report.warnings[0]) == (0, 1, True)


async def test_a_member_that_evicted_everything_does_not_make_an_edit_look_like_an_insert(devices, clock):
    a, b = await start(devices, clock, "a", "b")
    await a.put(TABLE, KEY, {"title": "first"})
    await a.evict(TABLE, before_ms=clock.mark(), everything=True)
    then = clock.mark()
    await a.put(TABLE, KEY, {"title": "second"})
    await devices.send(a, b)
    report = await b.revert(TABLE, to_ms=then)
    assert (report.changed, report.skipped, "a evicted" in report.warnings[0]) == (0, 1, True)


async def test_an_edit_that_arrived_without_the_authors_earlier_events_is_not_reverted(devices, clock):
    a, b = nodes = await start(devices, clock, "a", "b")
    for node in nodes:
        await node.classify(TABLE, "raw")
        await node.set_policy("replicate_raw_ingress", True)
        await node.set_policy("replay_budget_days", 1)
    await a.put(TABLE, KEY, {"title": "first"})
    clock.ms += 2 * 86_400_000
    then = clock.mark()
    await a.put(TABLE, KEY, {"title": "second"})
    await devices.send(a, b)
    report = await b.revert(TABLE, to_ms=then)
    assert (report.changed, report.skipped, "have not all arrived" in report.warnings[0]) == (0, 1, True)


async def test_events_that_an_older_release_dropped_are_announced_after_the_upgrade(devices, clock):
    a, b = await start(devices, clock, "a", "b")
    then = await edit_twice(a, clock)
    await a.compact(TABLE)

    def forget_cut(context, tx):  # leaves what the migration to format 9 does
        tx.execute("DELETE FROM meshnode_schema_records WHERE cut")
        tx.execute("UPDATE meshnode_history_gaps SET table_name = '', expected = NULL")
        exchange(context, tx, create=False, shared_file=False)

    await a.storage.transact(forget_cut)
    await devices.send(a, b)
    assert await outcome(b, then) == [("skip",)]
