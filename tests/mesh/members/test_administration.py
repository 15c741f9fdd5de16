"""Roles, vouches, retirement and leaving on running nodes (protocol §9)."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.nodes import PATIENCE_S, TABLE, add_notes, changes_until, free_port, linked, loopback, until
from support.records import site_key
from support.waiting import moment

from meshnode import Node, join
from meshnode.api.views.events import EventQuery
from meshnode.api.views.members import MemberView
from meshnode.errors import IdentityError, MembershipError, NotFoundError, UsageError
from meshnode.home.directory import Home
from meshnode.mesh.retention.maintenance import waiting_warnings
from meshnode.node.local import open_local
from meshnode.runtime.storage import wall_ms


@asynccontextmanager
async def mesh(folder: Path, *names: str) -> AsyncIterator[list[Node]]:
    """Run connected nodes. The first created the mesh, and its recovery key was moved to `recovery`."""
    ports = [free_port() for _ in names]
    async with AsyncExitStack() as running:
        nodes: list[Node] = []
        for name, port in zip(names, ports, strict=True):
            home = folder / f"home-{len(nodes)}"
            if nodes:
                await join(home, (await nodes[0].invite()).invite, name=name)
            others = [each for each in ports if each != port]
            nodes.append(await running.enter_async_context(Node(home, config=loopback(*others, port=port, name=name))))
        (folder / "home-0" / "recovery.key").rename(folder / "recovery")
        await add_notes(*nodes)
        for node in nodes:
            await linked(node, *(other for other in nodes if other is not node))
        yield nodes


async def of(node: Node, name: str) -> MemberView:
    """Return the node's view of a member. If two share the name, prefer the one that is not retired."""
    found = [view for view in await node.members() if view.name == name]
    return next((view for view in found if not view.retired), found[0])


async def agree(*nodes: Node) -> None:
    """Wait until all nodes agree on roles and retirements."""

    async def same() -> bool:
        seen = [
            {(view.site, view.role, view.seniority, view.cutoff, view.by) for view in await node.members()}
            for node in nodes
        ]
        return all(each == seen[0] for each in seen)

    for node in nodes:
        await until(node, same)


@pytest.mark.slow
async def test_members_lists_role_voucher_and_join_time(tmp_path: Path) -> None:
    async with mesh(tmp_path, "a", "b", "c") as (a, b, c):
        made = await a.set_role("b", "authority")
        assert (made.kind, made.role, made.by) == ("role", "authority", "a")
        await agree(a, b, c)
        views = await c.members()
        assert [(view.name, view.role, view.seniority, view.by, view.own) for view in views] == [
            ("a", "authority", 1, "the recovery key", False),
            ("b", "authority", 2, "a", False),
            ("c", "member", None, "a", True),
        ]

        async def heard() -> bool:  # hello details are stored shortly after they arrive
            others = [view for view in await c.members() if not view.own]
            return all(view.linked and view.software and view.last_seen_ms and view.address for view in others)

        await until(c, heard)
        assert (await a.status()).warnings == []
        invited = await join(tmp_path / "d", (await b.invite()).invite, name="d")  # b can now invite
        await agree(a, b, c)
        assert (await of(a, "d")).by == "b"
        with pytest.raises(MembershipError, match=r"senior to 'b'.*recovery key"):
            await b.retire("a")
        with pytest.raises(MembershipError, match=r"a member, not an authority; it can be done by 'a' .*, 'b' "):
            await c.retire(invited.short)
        with pytest.raises(UsageError, match="unknown role"):
            await a.set_role("b", "owner")
        with pytest.raises(NotFoundError, match="meshnode members"):
            await a.set_role("nobody", "reader")


async def test_a_renamed_device_lists_and_finds_itself_by_its_new_name(tmp_path: Path) -> None:
    async with Node.open(tmp_path / "n", name="desk", listen="127.0.0.1", mdns_enabled=False) as node:
        await add_notes(node)
        await node.put(TABLE, {"id": "n1"}, {"title": "Milk"})
        await node.set_config({"name": "study"})
    async with open_local(Home(tmp_path / "n"), writing=False) as stopped:
        assert [each.name for each in await stopped.members()] == ["study"]
    async with Node.open(tmp_path / "n", listen="127.0.0.1", mdns_enabled=False) as node:
        assert [each.name for each in await node.members()] == ["study"]
        assert [each.name for each in await node.frontier()] == ["study"]
        assert len((await node.events(EventQuery(site="study"))).events) == 1


async def test_errors_name_a_renamed_device_by_its_new_name(tmp_path: Path) -> None:
    desk_home, lap_home, port = tmp_path / "desk", tmp_path / "lap", free_port()
    async with Node(desk_home, config=loopback(port=port, name="desk")) as desk:
        await join(lap_home, (await desk.invite()).invite, name="lap")
    async with (
        Node(desk_home, config=loopback(port=port, name="study")),
        Node(lap_home, config=loopback(port, port=free_port(), name="lap")) as lap,
    ):

        async def is_renamed() -> bool:
            return "study" in [each.name for each in await lap.members()]

        await until(lap, is_renamed)
        with pytest.raises(MembershipError, match=r"can be done by 'study' \("):
            await lap.set_role("study", "reader")
        with pytest.raises(MembershipError, match=r"add devices from 'study' \("):
            await lap.invite()
        sweep = SimpleNamespace(awaited=[bytes.fromhex((await of(lap, "study")).site)])
        (warning,) = await waiting_warnings(lap.storage, [sweep])
        assert "kept until 'study' (" in warning


async def test_a_member_was_last_seen_when_its_link_ended(tmp_path: Path) -> None:
    """The start time would mislead a user who relies on it to tell when a device was lost."""
    async with mesh(tmp_path, "a", "b") as (a, b):
        await b.put(TABLE, {"id": "1"}, {"title": "after the greeting"})
        assert (await b.wait(timeout_s=PATIENCE_S)).complete
        before = wall_ms()
        now = await of(a, "b")
        assert now.linked
        assert (now.last_seen_ms or 0) >= before
        await b.set_online(False)

        async def noted() -> bool:
            seen = await of(a, "b")
            return not seen.linked and (seen.last_seen_ms or 0) >= before

        await until(a, noted)


@pytest.mark.slow
async def test_a_reader_cannot_write_until_promoted(tmp_path: Path) -> None:
    async with mesh(tmp_path, "a", "b") as (a, b):
        for role, allowed in (("reader", False), ("member", True)):
            await a.set_role("b", role)
            await agree(a, b)
            if allowed:
                await b.put(TABLE, {"id": "1"}, {"title": "written"})
            else:
                with pytest.raises(MembershipError, match="this device is a reader"):
                    await b.put(TABLE, {"id": "1"}, {"title": "refused"})
        assert (await b.wait(timeout_s=PATIENCE_S)).complete
        assert await a.get(TABLE, {"id": "1"}) is not None


@pytest.mark.slow
async def test_devices_with_the_same_name_need_an_id(tmp_path: Path) -> None:
    async with mesh(tmp_path, "a", "twice", "twice") as (a, b, _c):
        with pytest.raises(UsageError, match="several devices are called 'twice'"):
            await a.retire("twice")
        b_site = (await b.status()).site
        assert (await a.retire(b_site.upper())).site == b_site
        assert (await a.retire("twice")).site != b_site, "of two, the one that is not retired is meant"
        with pytest.raises(MembershipError, match="already"):
            await a.retire(b_site[:8])


@pytest.mark.slow
async def test_a_leaving_device_delivers_its_writes_first(tmp_path: Path) -> None:
    async with mesh(tmp_path, "a", "b", "c") as (a, b, c):
        await c.put(TABLE, {"id": "1"}, {"title": "the last word"})
        left = await c.leave(timeout_s=PATIENCE_S)
        assert (left.name, left.untold) == ("c", ())
        status = await c.status()
        assert (status.retired, any(peer.linked for peer in status.peers)) == (True, False)
        await c.put(TABLE, {"id": "2"}, {"title": "only here"})
        with pytest.raises(MembershipError, match="retired"):
            await c.leave()
        with pytest.raises(MembershipError, match="retired"):
            await c.invite()
        for node in (a, b):
            gone = await of(node, "c")
            assert (gone.retired, gone.retired_by, gone.cutoff) == (True, "c", left.cutoff)
            assert (await node.get(TABLE, {"id": "1"})) is not None
            assert (await node.get(TABLE, {"id": "2"})) is None
            assert (await node.check()).count == 0
        assert await c.get(TABLE, {"id": "1"}) is not None


async def test_a_former_authority_cannot_retire_itself(tmp_path: Path) -> None:
    async with mesh(tmp_path, "a", "b") as (a, b):
        await a.set_role("b", "authority")
        await a.set_role("b", "member")
        await agree(a, b)
        with pytest.raises(MembershipError, match="senior authority can retire it; it can be done by 'a'"):
            await b.leave()
        assert (await b.status()).retired is False
        await a.leave(timeout_s=PATIENCE_S)  # an authority can leave

        async def gone() -> bool:
            return (await of(b, "a")).retired

        await until(b, gone)


async def test_leaving_offline_lists_the_uninformed_members(tmp_path: Path) -> None:
    async with mesh(tmp_path, "a", "b") as (a, b):
        await a.set_online(False)
        assert (await b.leave(timeout_s=0)).untold == ("a",)
        await a.set_online(True)

        async def heard() -> bool:
            return (await of(a, "b")).retired

        await until(a, heard)


async def test_a_record_issued_offline_is_sent_at_the_next_start(tmp_path: Path) -> None:
    ports = free_port(), free_port()
    async with Node(tmp_path / "a", config=loopback(port=ports[0], name="a")) as a:
        await join(tmp_path / "b", (await a.invite()).invite, name="b")
        await join(tmp_path / "c", (await a.invite()).invite, name="c")
    async with open_local(Home.load(tmp_path / "a"), writing=True) as local:
        await local.set_role("b", "authority")
        assert (await local.retire("c")).by == "a"
        assert [(view.name, view.retired) for view in await local.members()] == [
            ("a", False),
            ("b", False),
            ("c", True),
        ]
    async with (
        Node(tmp_path / "a", config=loopback(port=ports[0])) as a,
        Node(tmp_path / "b", config=loopback(ports[0], port=ports[1])) as b,
    ):
        await agree(a, b)
        assert (await of(b, "b")).role == "authority"


def joined_ms(node: Node, member: Node) -> int:
    return node.storage.engine.context.membership.by_site[member.storage.engine.context.site].admitted_at.physical


async def test_a_time_that_cannot_be_meant_changes_nothing(tmp_path: Path) -> None:
    async with mesh(tmp_path, "a", "b") as (a, b):
        await b.put(TABLE, {"id": "b"}, {"title": "by b"})
        await changes_until(a, "b")
        with pytest.raises(UsageError, match="before b joined"):
            await a.retire("b", at_ms=joined_ms(a, b) - 1)
        with pytest.raises(UsageError, match="in seconds"):
            await a.retire("b", at_ms=wall_ms() // 1000)
        with pytest.raises(UsageError, match="in seconds"):
            await a.revert(to_ms=wall_ms() // 1000)
        with pytest.raises(UsageError, match="in seconds"):
            await a.evict(TABLE, before_ms=wall_ms() // 1000)
        assert (await a.get(TABLE, {"id": "b"})) is not None


async def test_rows_of_devices_added_by_a_stolen_device_survive_its_retirement(tmp_path: Path) -> None:
    async with mesh(tmp_path, "a", "b") as (a, b):
        recovery = str(tmp_path / "recovery")
        await b.put(TABLE, {"id": "b"}, {"title": "by b"})
        await changes_until(a, "b")
        with pytest.raises(MembershipError, match=r"also remove .*'b'"):
            await b.retire("a", at_ms=joined_ms(b, a), recovery=recovery)
        assert (await b.get(TABLE, {"id": "b"})) is not None, "nothing was taken back"
        await b.vouch("b", recovery=recovery)
        assert (await b.retire("a", at_ms=joined_ms(b, a), recovery=recovery)).lost == ()
        assert (await b.get(TABLE, {"id": "b"})) is not None


async def test_a_proven_retirement_is_not_reported_as_a_claim(tmp_path: Path) -> None:
    """Close code 4 is reported while the records from that connection are still being stored."""
    async with mesh(tmp_path, "a", "b") as (a, b):
        peer = a.storage.engine.context.site
        assert b._network is not None
        for shown in (False, True):
            if shown:
                await b.leave()
            before = [each.count for each in (await b.status()).notices if each.kind == "retired-claim"]
            await b._network._record_retirement_claim(peer, "text")
            after = [each.count for each in (await b.status()).notices if each.kind == "retired-claim"]
            assert (after == before) == shown


async def test_a_device_without_a_valid_vouch_is_warned(tmp_path: Path) -> None:
    async with mesh(tmp_path, "a", "b") as (a, b):
        recovery = str(tmp_path / "recovery")
        await b.retire("a", at_ms=joined_ms(b, a), alone=False, recovery=recovery)
        assert "no longer a member" in (await b.status()).warnings[0]
        with pytest.raises(MembershipError, match="no longer a member"):
            await b.put(TABLE, {"id": "b"}, {"title": "by b"})
        await b.vouch("b", recovery=recovery)
        await b.put(TABLE, {"id": "b"}, {"title": "by b"})
        assert "no longer a member" not in "".join((await b.status()).warnings)
        await b.set_role("b", "reader", recovery=recovery)
        with pytest.raises(MembershipError, match="is a reader"):
            await b.put(TABLE, {"id": "b"}, {"title": "by b"})


async def test_a_retired_device_cannot_sign_with_the_recovery_key(tmp_path: Path) -> None:
    async with mesh(tmp_path, "a", "b") as (a, b):
        await b.leave()
        with pytest.raises(MembershipError, match="cannot publish"):
            await b.set_role("a", "member", recovery=str(tmp_path / "recovery"))
        assert next(view.role for view in await a.members()) == "authority"


@pytest.mark.slow
async def test_a_device_added_after_the_cutoff_needs_a_new_vouch(tmp_path: Path) -> None:
    async with mesh(tmp_path, "a", "b", "c") as (a, b, c):
        recovery = str(tmp_path / "recovery")
        await a.set_role("b", "authority")
        await agree(a, b, c)
        await moment()  # a second record in the same millisecond would fall after the cutoff
        theft = wall_ms()
        await join(tmp_path / "d", (await b.invite()).invite, name="d")
        await agree(a, b, c)
        with pytest.raises(MembershipError, match=r"also remove .*'d' \("):
            await a.retire("b", at_ms=theft)
        assert [view.name for view in await a.members()] == ["a", "b", "c", "d"], "nothing was signed"
        retired = await a.retire("b", at_ms=theft, alone=False)
        assert len(retired.lost) == 1
        assert retired.lost[0].startswith("'d'")
        await agree(a, c)
        assert [view.name for view in await c.members()] == ["a", "c", "b"]
        again = await a.vouch("d")
        assert (again.kind, again.name) == ("vouch", "d")
        await agree(a, c)
        assert (await of(c, "d")).by == "a"
        stranger = site_key(77)
        by_key = await c.vouch(stranger.public_key.hex(), name="pi", recovery=recovery)
        assert (by_key.by, by_key.site, by_key.name) == ("the recovery key", stranger.site.hex(), "pi")
        with pytest.raises(NotFoundError, match="no device has the name"):
            await a.vouch("nobody")
        with pytest.raises(MembershipError, match="join as a new device"):
            await a.vouch("b", recovery=recovery)


async def test_only_the_recovery_key_of_this_mesh_is_accepted(tmp_path: Path) -> None:
    async with Node(tmp_path / "other", config=loopback()):
        pass
    async with mesh(tmp_path, "a", "b") as (a, b):
        for file, kind, says in (
            (tmp_path / "other" / "recovery.key", MembershipError, "not the recovery key of this mesh"),
            (tmp_path / "none", IdentityError, "missing"),
            (tmp_path / "home-0" / "config.toml", IdentityError, "neither a recovery key nor its words"),
        ):
            with pytest.raises(kind, match=says):
                await b.retire("a", recovery=str(file))
        with pytest.raises(UsageError, match="in the future"):
            await a.retire("b", at_ms=wall_ms() + 3_600_000)
        assert not any(view.retired for view in await a.members())


async def test_status_warns_of_a_recovery_key_beside_the_node_and_of_a_single_authority(tmp_path: Path) -> None:
    async with Node(tmp_path / "a", config=loopback(name="a")) as a:
        beside, alone = (await a.status()).warnings
        assert str(tmp_path / "a" / "recovery.key") in beside
        assert "'a'" in alone
        assert "only device" in alone
        (tmp_path / "a" / "recovery.key").rename(tmp_path / "safe")
        assert (await a.status()).warnings == [alone]
        await join(tmp_path / "b", (await a.invite()).invite, name="b")
        await a.set_role("b", "authority")
        assert (await a.status()).warnings == []
        await a.set_role("b", "member")
        await a.set_role("a", "member")
        (nobody,) = (await a.status()).warnings
        assert "--recovery FILE" in nobody
        await a.set_role("b", "authority", recovery=str(tmp_path / "safe"))
        assert (await a.status()).warnings == []  # only b can appoint another
