"""Real nodes recover from a clock that was ahead (protocol §16)."""

import shutil
import time
from contextlib import ExitStack, contextmanager

import pytest
from msgspec.structs import replace
from support.command import meshnode
from support.nodes import TABLE, add_notes, free_port, linked, loopback, pair_of_homes, until

from meshnode import Node, join
from meshnode.errors import MembershipError, UsageError
from meshnode.mesh.clock import monitor
from meshnode.mesh.replication import network
from meshnode.model.site import SiteKey

pytestmark = pytest.mark.slow

DAY_S = 86_400
YEAR_S = 365 * DAY_S


@contextmanager
def clock_shifted(seconds):
    real = time.time_ns
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "time_ns", lambda: real() + int(seconds * 1e9))
        yield


@pytest.fixture
async def device(tmp_path, monkeypatch):
    """Open device "a" (the authority), "b" or, once it has joined, "c"."""
    monkeypatch.setattr(monitor, "POLL_S", 0.1)
    ports = {name: free_port() for name in "abc"}
    await pair_of_homes(tmp_path, list(ports.values()))

    def open_device(name):
        others = [port for other, port in ports.items() if other < name]
        return Node(tmp_path / name, config=loopback(*others, port=ports[name], name=name))

    return open_device


async def put(node, **titles):
    for key, title in titles.items():
        await node.put(TABLE, {"id": key}, {"title": title})


async def write_offline(node, shift=0, **titles):
    with clock_shifted(shift):
        async with node:
            await put(node, **titles)


async def query(node, sql):
    return await node.storage.read(lambda tx: tx.execute(sql).fetchall())


async def converged(*nodes, **titles):
    for node in nodes:

        async def shows(node=node):
            return dict(await query(node, "SELECT id, title FROM notes")) == titles

        await until(node, shows)


async def noticed(node, kind):
    await until(node, lambda: query(node, f"SELECT 1 FROM meshnode_notices WHERE kind = '{kind}'"))


async def assert_healthy(*nodes):
    for node in nodes:
        assert (await node.wait(timeout_s=40, live_only=True)).behind == []
        assert (await node.clock()).warning == ""
        assert (await node.check()).differences == []
        assert not await query(node, "SELECT 1 FROM meshnode_notices WHERE kind IN ('hlc-reuse', 'malformed')")


@pytest.mark.parametrize("shift", [600, YEAR_S, 70 * YEAR_S])
async def test_reissued_writes_beat_what_they_saw_and_lose_to_later_edits(device, shift):
    async with device("a") as a, device("b") as b:
        await put(a, seen="a", deleted="a")
        await converged(b, seen="a", deleted="a")
    await write_offline(device("b"), shift, seen="b", edited="b", twice="first")
    await write_offline(device("a"), edited="a", corrected="a")
    async with device("b") as b:
        await put(b, twice="second", corrected="b")
        await b.remove(TABLE, {"id": "deleted"})
    async with device("a") as a, device("b") as b:
        await converged(a, b, seen="b", edited="a", twice="second", corrected="b")
        await assert_healthy(a, b)
        assert "edited" in {conflict.key["id"] for conflict in await a.conflicts()}


async def test_a_clock_raised_without_any_write_is_rewound(device):
    await write_offline(device("a"), row="a")
    with clock_shifted(YEAR_S):
        async with device("a") as a, device("b") as b:
            await converged(b, row="a")
    async with device("a") as a, device("b") as b:
        await noticed(b, "clock-recovered")
        await put(b, row="b")
        await converged(a, row="b")


async def test_originals_stay_void_when_their_date_arrives(device, tmp_path):
    await write_offline(device("b"), YEAR_S, row="stale")
    await write_offline(device("b"), YEAR_S + 2 * DAY_S, other="b")
    async with device("b") as b:
        assert [step async for step in b.export_events(tmp_path / "bundle")]
    async with device("a") as a, device("b") as b:
        await converged(a, row="stale", other="b")
        await put(a, row="current")
    with clock_shifted(YEAR_S + DAY_S):
        async with device("a") as a, device("b") as b:
            assert [step async for step in a.import_events(tmp_path / "bundle")]
            await noticed(a, "voided")
            await put(b, new="inside the voided period")
            await converged(a, b, row="current", other="b", new="inside the voided period")


@pytest.mark.parametrize("restored_after", [0, 2 * YEAR_S])
async def test_a_backup_with_the_originals_undoes_nothing(device, tmp_path, restored_after):
    await write_offline(device("b"), YEAR_S, row="first")
    shutil.copytree(tmp_path / "b", tmp_path / "backup")
    await write_offline(device("b"), row="second")
    async with device("a") as a, device("b") as b:
        await converged(a, row="second")
    shutil.rmtree(tmp_path / "b")
    shutil.copytree(tmp_path / "backup", tmp_path / "b")
    await write_offline(device("b"), restored_after, new="after the restore")
    with clock_shifted(restored_after):
        async with device("a") as a, device("b") as b:
            await converged(a, b, row="second", new="after the restore")


async def test_devices_that_boot_in_1970_reissue_nothing(device):
    await write_offline(device("b"), row="b")
    with clock_shifted(100 - time.time()):
        async with device("a") as a, device("b") as b:
            log = await query(b, "SELECT event FROM meshnode_log")
            await linked(b, a)
            with pytest.raises(UsageError, match="1970"):
                await b.repair_clock()
            assert await query(b, "SELECT event FROM meshnode_log") == log


async def test_accepted_future_writes_wait_for_the_command(device):
    async with device("a") as a, device("b") as b:
        with clock_shifted(YEAR_S):
            await put(b, one="b")
            await converged(a, one="b")
            await put(a, one="a", two="a")
            await converged(b, one="a", two="a")
            await put(b, two="b")
            await converged(a, one="a", two="b")
    async with device("a") as a, device("b") as b:
        await noticed(a, "clock-ahead")
        with pytest.raises(MembershipError, match="clock --repair"):
            await a.retire("b")
        assert (await a.repair_clock()).events == 2
        assert "'b'" in (await a.clock()).warning
    async with device("a") as a, device("b") as b:
        assert (await a.status()).hlc[0] < (time.time() + DAY_S) * 1000
        await b.repair_clock()
        await put(b, three="b")
        await converged(a, b, one="a", two="b", three="b")
        await assert_healthy(a, b)


async def test_an_absent_peer_that_accepted_the_writes_prevents_automatic_recovery(device, tmp_path):
    async with device("a") as a:
        await join(tmp_path / "c", (await a.invite()).invite, name="c")
    with clock_shifted(YEAR_S):
        async with device("a") as a, device("b") as b:
            await linked(a, b)
            await put(a, row="a")
            await a.wait(timeout_s=40, live_only=True)
    async with device("a") as a, device("c") as c:
        await add_notes(c)
        await noticed(a, "clock-ahead")
        await a.repair_clock()
        async with device("b") as b:
            await noticed(b, "clock-recovered")
            await put(c, row="c")
            await converged(a, b, c, row="c")


@pytest.mark.parametrize("shift", [0, YEAR_S])
async def test_a_future_dated_retirement_takes_effect_everywhere(device, tmp_path, shift):
    async with device("a") as a:
        await join(tmp_path / "c", (await a.invite()).invite, name="c")
    await write_offline(device("a"), YEAR_S, row="a")
    with clock_shifted(shift):
        async with device("a") as a:
            await a.set_role("b", "authority")
            await a.retire("c")
    async with device("a") as a, device("b") as b:
        await converged(b, row="a")
        await assert_healthy(a, b)
        members = {member.name: member for member in await b.members()}
        assert members["c"].cutoff[0] <= time.time() * 1000
        assert members["b"].role == "authority"


async def test_a_mesh_created_in_the_future_warns_and_is_repaired_from_the_command_line(tmp_path):
    home = tmp_path / "a"
    with clock_shifted(YEAR_S):
        async with Node(home, config=loopback(name="a")) as a:
            await add_notes(a)
    assert "clock --repair" in (await meshnode("put", TABLE, "id=row", "title=a", home=home)).err
    assert "--recovery" in (await meshnode("clock", "--repair", "--yes", home=home)).err
    flags = "--repair", "--yes", "--recovery", str(home / "recovery.key"), "--output", "json"
    assert (await meshnode("clock", *flags, home=home)).json == {"events": 1, "records": 2}
    async with Node(home, config=loopback(name="a")) as a:
        await join(tmp_path / "b", (await a.invite()).invite, name="b")
        async with Node(tmp_path / "b", config=loopback(name="b")) as b:
            await add_notes(b)
            await converged(b, row="a")
            await assert_healthy(a, b)


async def test_compaction_does_not_make_a_reissued_write_lose_to_the_value_it_replaced(device, monkeypatch):
    driver = network.SessionDriver

    def with_own_clock(link, session, storage, hooks, _wall_ms):
        return driver(link, session, storage, hooks, storage.engine.context.env.wall_ms)

    monkeypatch.setattr(network, "SessionDriver", with_own_clock)
    await write_offline(device("b"), YEAR_S, other="b")
    async with device("a") as a:
        context = a.storage.engine.context
        context.env = replace(context.env, wall_ms=lambda: int(time.time() * 1000))  # not shifted
        await put(a, row="a")
        with clock_shifted(YEAR_S):
            async with device("b") as b:
                await converged(b, row="a", other="b")
                await put(b, row="b")
                await b.compact()
        async with device("b") as b:
            await converged(a, b, row="b", other="b")


async def test_originals_that_only_a_peer_still_holds_are_voided_too(device):
    async with device("a") as a, device("b") as b:
        await put(b, row="old")
        for days, title in enumerate(["first", "second"]):
            with clock_shifted(YEAR_S + days * DAY_S):
                await put(b, row=title)
                await converged(a, row=title)
                await b.compact()
    async with device("b") as b:
        await b.repair_clock()
        await put(b, other="b")
        async with device("a") as a:
            await converged(a, b, row="second", other="b")


async def test_evicted_writes_are_reissued_from_their_rows(device):
    async with device("a") as a, device("b") as b:
        await put(a, row="a", deleted="a")
        await converged(b, row="a", deleted="a")
    with clock_shifted(YEAR_S):
        async with device("b") as b:
            await put(b, row="b", edited="b")
            await b.remove(TABLE, {"id": "deleted"})
    with clock_shifted(YEAR_S + DAY_S):
        async with device("b") as b:
            await b.evict(TABLE, before_ms=time.time_ns() // 10**6 - 1000, everything=True)
            await put(b, kept="b")
    await write_offline(device("a"), edited="a")
    async with device("b") as b:
        assert (await b.repair_clock()).events == 4
        async with device("a") as a:
            await converged(a, b, row="b", edited="a", kept="b")
            await assert_healthy(a, b)


@pytest.mark.parametrize("role", ["member", "authority"])
async def test_changes_that_depend_on_a_future_role_survive_any_order_of_repairs(device, tmp_path, role):
    # The clocks stay ahead until both have stopped. Otherwise `b` may learn that its clock is wrong, and not vouch.
    with ExitStack() as shift:
        async with device("a") as a, device("b") as b:
            if role == "member":
                await a.set_role("b", "reader")
            shift.enter_context(clock_shifted(YEAR_S))
            await a.set_role("b", role)
            await put(a, row="a")
            await converged(b, row="a")
            await put(b, own="b")
    async with device("b") as b:
        if role == "authority":
            await b.vouch(SiteKey.from_seed(bytes(32)).public_key.hex(), name="c")
        with pytest.raises(MembershipError, match="first"):
            await b.repair_clock()
    async with device("a") as a:
        await a.repair_clock()
        await put(a, row="again")
        async with device("b") as b:
            await converged(b, row="again", own="b")
            await b.repair_clock()
            await converged(a, b, row="again", own="b")
            assert ("c" in {member.name for member in await b.members()}) == (role == "authority")


async def test_no_invite_is_created_while_its_vouch_would_be_rejected(device):
    await write_offline(device("a"), YEAR_S, row="a")
    async with device("a") as a:
        with pytest.raises(MembershipError, match="clock --repair"):
            await a.invite()
        await a.repair_clock()
        assert (await a.invite()).invite
