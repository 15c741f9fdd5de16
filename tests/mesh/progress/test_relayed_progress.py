"""`wait`, `peers` and `members` for members that are reached only through others, on real nodes."""

import shutil
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest
from support.nodes import COLUMNS, KEY, PATIENCE_S, TABLE, add_notes, linked, note, until
from support.table_mesh import Devices

from meshnode.cli.commands.members import print_acknowledgements
from meshnode.cli.commands.status import peer_lines
from meshnode.mesh.progress import log_checksums, report_jobs, report_store
from meshnode.mesh.progress.report_exchange import ReportExchange
from meshnode.model.hlc import ZERO
from meshnode.model.progress_report import Arrival, ReportJob, sign_report, table_tag
from meshnode.node.read_only import open_read_only
from meshnode.store.delivery import outbound_stream, resend_queue
from meshnode.store.log import event_counts

pytestmark = pytest.mark.slow


@pytest.fixture
async def devices(tmp_path):
    devices = Devices(tmp_path)
    yield devices
    await devices.stop()


async def apart(devices, names):
    """Return paired nodes that are offline, and have never been connected."""
    first = await devices.start(names[0])
    for name in names[1:]:
        await devices.pair(name)
    await first.set_online(False)
    nodes = [first, *[await devices.start(name, online=False) for name in names[1:]]]
    await add_notes(*nodes)
    return nodes


def site(node):
    return node.storage.engine.context.site


async def stored(node):
    return {key: each.signed for key, each in (await node.storage.read(report_store.read_all)).items()}


@asynccontextmanager
async def together(one, other):
    for node in sorted((one, other), key=lambda each: each.home.path):
        await node.set_online(True)
    await linked(one, other)
    for node in (one, other):
        assert (await node.wait(timeout_s=PATIENCE_S, live_only=True)).complete
    yield
    for node in (other, one):
        await node.set_online(False)


async def carry(*route):
    for one, other in pairwise(route):

        async def exchanged(one=one, other=other):
            ours = await stored(one)
            return {site(one), site(other)} <= ours.keys() and ours == await stored(other)

        async with together(one, other):
            await until(other, exchanged)


async def peer(node, name):
    return next(view for view in await node.peers() if view.name == name)


async def member(node, name):
    return next(view for view in await node.members() if view.name == name)


async def write(node, *numbers, table=TABLE):
    await node.import_rows(table, [note(number) for number in numbers])


async def deliver(node, about, data):
    job = ReportJob((Arrival(about, site(node), data, relayed=True),), refresh=False)
    await node.storage.write(lambda engine: report_jobs.update_reports(engine.context, job))


async def test_wait_completes_over_three_hops_and_a_restarted_relay(devices):
    a, b, c, d = await apart(devices, "abcd")
    await write(a, 1, 2)
    await carry(a, b, c, d)
    assert not (await a.wait(timeout_s=0)).complete
    await c.close()
    await carry(await devices.start("c", online=False), b, a)

    assert (await a.wait(timeout_s=0)).complete
    view = await peer(a, "d")
    assert (view.behind, view.groups_behind, view.via) == (0, 0, "b")
    assert next(peer_lines([view])).startswith("d: had everything")
    assert [(state.cursor, state.record_cursor) for state in await a.sync_state("d")] == [(0, 0)]
    async with together(a, b):
        await a.wait_synced("d")
        assert (await peer(a, "d")).state == "offline"  # its report does not show that it is still on
        assert "not connected to d" in str(await a.doctor(["links"]))

    await write(a, 3)
    await a.close()
    async with open_read_only(a.home) as stopped:
        assert (await peer(stopped, "d")).behind == 1


async def test_a_member_that_stops_right_after_syncing_leaves_a_report(devices):
    a, b, c = await apart(devices, "abc")
    await write(a, 1)
    await carry(a, b)
    async with together(b, c):
        pass
    await carry(b, a)
    assert (await a.wait(timeout_s=0)).complete


async def test_a_restore_overrides_earlier_acks_and_replayed_reports(devices, tmp_path):
    a, b, c = await apart(devices, "abc")
    await carry(a, b)
    await c.close()
    shutil.copytree(tmp_path / "c", tmp_path / "backup")
    c = await devices.start("c", online=False)
    await write(a, 1, 2)
    await carry(a, c)
    context, last = c.storage.engine.context, (await stored(c))[site(c)]
    year_ahead = sign_report(context.key, context.mesh_id, last.version.sequence + 365 * 86_400_000, last.content)
    for node in (a, b):
        await deliver(node, site(c), year_ahead.data)
    assert (await peer(a, "c")).behind == 0

    await c.close()
    shutil.rmtree(tmp_path / "c")
    (tmp_path / "backup").rename(tmp_path / "c")
    c = await devices.start("c", online=False)
    await carry(b, c)
    await carry(b, a)
    await deliver(a, site(c), year_ahead.data)
    assert (await peer(a, "c")).behind == 2

    await carry(b, c, b, a)
    assert (await a.wait(timeout_s=0)).complete


async def test_a_relay_cannot_sign_for_another_member(devices):
    a, b, c = await apart(devices, "abc")
    await carry(a, b)
    await deliver(a, site(c), (await stored(b))[site(b)].data.replace(site(b), site(c), 1))
    assert site(c) not in await stored(a)
    assert await a.notices(kind="bad-signature")


async def test_tables_that_a_member_declines_or_lacks_are_not_waited_for(devices):
    a, b, c = await apart(devices, "abc")
    for table in ("unwanted", "diary", "only_on_a"):
        await a.add_table(table, KEY, COLUMNS)
        await write(a, 1, table=table)
    for table in ("diary", "secret"):
        await c.add_table(table, KEY, COLUMNS)
        await c.classify(table, "private")
        await write(c, 2, table=table)
    await c.set_policy("scope", ["*.*", "!main.unwanted"])
    await c.set_config({"auto_create_tables": False})
    await carry(a, b, c, b, a)

    assert (await a.wait(timeout_s=0)).complete
    assert [group.table for group in (await peer(a, "c")).groups] == ["only_on_a"]  # held there, not applied
    data = (await stored(a))[site(c)].data
    assert table_tag(a.storage.engine.context.mesh_id, "main", "secret") not in data
    assert not any(name in data for name in (b"secret", b"diary", b"only_on_a"))


async def test_events_that_the_relay_does_not_carry_are_waited_for(devices):
    a, b, c = await apart(devices, "abc")
    await b.set_policy("scope", ["main.other"])
    await write(a, 1, 2, 3)
    await write(c, 4)
    await carry(a, b, c, b, a)
    assert [(each.name, each.behind, each.ahead) for each in (await a.wait(timeout_s=0)).behind] == [("c", 3, 1)]


async def test_history_compacted_on_the_relay_is_not_waited_for(devices):
    a, b, c = await apart(devices, "abc")
    for title in ("first", "second"):
        await a.import_rows(TABLE, [note(1, title)])
    await carry(a, b)
    await b.compact()
    await carry(b, c, b, a)
    assert (await c.status()).events == 1
    assert (await a.wait(timeout_s=0)).complete


async def test_cached_sums_follow_removals_from_the_log(devices):
    (a,) = await apart(devices, "a")

    def skip_to_next_chunk(engine):
        with engine.context.transaction():
            engine.context.counters.next_position += 1 << event_counts.CHUNK_BITS

    await write(a, 1, 2)
    await a.storage.write(skip_to_next_chunk)
    await write(a, 3)

    def check(tx):
        uncached = log_checksums.by_group(tx)
        assert log_checksums.update_cache(tx)
        assert tx.execute("SELECT events FROM meshnode_log_sums").fetchall() == [(2,)]
        assert log_checksums.by_group(tx) == uncached
        for position, left in ((1, 2), (2, 1)):
            tx.execute("DELETE FROM meshnode_log WHERE position = ?", (position,))
            assert [each.events for each in log_checksums.by_group(tx).values()] == [left]

    await a.storage.write(lambda engine: engine.context.transact(check))


async def test_a_retirement_is_acknowledged_directly_and_through_reports(devices, capsys):
    a, b, c, _ = await apart(devices, "abcd")
    async with together(a, b):
        record = await a.retire("d")
    assert (record.acknowledged, record.unacknowledged) == (("b",), ("c",))
    print_acknowledgements(record)
    assert "not yet acknowledged by: c." in capsys.readouterr().out

    await carry(b, c, b, a)
    retired = await member(a, "d")
    assert (retired.acknowledged, retired.unacknowledged) == (("b", "c"), ())


async def test_acks_count_without_reports_unless_the_record_was_rejected(devices, monkeypatch):
    monkeypatch.setattr(ReportExchange, "connected", lambda _exchange, _driver: None)
    a, b, _, _ = await apart(devices, "abcd")
    await a.retire("d")
    async with together(a, b):
        assert (await member(a, "d")).acknowledged == ("b",)
    assert await stored(a) == await stored(b) == {}

    def reject(tx):
        last = tx.execute("SELECT max(position) FROM meshnode_records").fetchone()
        resend_queue.add(tx, outbound_stream.streams(tx)[0], resend_queue.RECORD, last, waiting=True)

    await a.storage.write(lambda engine: engine.context.transact(reject))
    assert (await member(a, "d")).unacknowledged == ("b", "c")


async def test_leave_names_the_member_that_will_relay_it(devices):
    a, b, _ = await apart(devices, "abc")
    async with together(a, b):
        left = await b.leave()
    assert (left.told, left.untold) == (("a",), ("c",))


async def test_a_backlog_longer_than_the_scan_limit_is_counted_in_full(devices, monkeypatch):
    (a,) = await apart(devices, "a")
    await write(a, *range(7))
    monkeypatch.setattr(log_checksums, "CHUNK_BITS", 2)
    assert await a.storage.read(lambda tx: log_checksums.count_after(tx, site(a), ("main", TABLE), ZERO)) == 7
