"""`node.pairing` on both sides: every way to pair, and every way for an attempt to end."""

import asyncio
import queue
import threading
from contextlib import AsyncExitStack

import pytest
from support.nodes import PATIENCE_S, add_notes, linked, loopback, until

from meshnode import BlockingNode, ClosedError, InviteError, MembershipError, Node, PairingState, UsageError
from meshnode.mesh.pairing import nearby_handshake
from meshnode.recovery.joining import switch

pytestmark = pytest.mark.slow


class Screen:
    """A device, and the states that its user has yet to look at."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.states: asyncio.Queue[PairingState] = asyncio.Queue()
        self.pairing = node.pairing(self.states.put_nowait)

    async def shows(self, step: str) -> PairingState:
        """Wait for a step, passing over progress but not over a question or a result."""
        async with asyncio.timeout(PATIENCE_S):
            while (state := await self.states.get()).step != step:
                assert not state.is_final, state.error
                assert not state.is_question
        assert "`" not in state.text  # it names no command
        return state

    async def members(self) -> list[tuple[str, str]]:
        return [(each.name, each.role) for each in await self.node.members() if not each.retired]


@pytest.fixture
async def device(tmp_path):
    async with AsyncExitStack() as stack:

        async def start(name: str, folder: str = "") -> Screen:
            return Screen(
                await stack.enter_async_context(Node(tmp_path / (folder or name), config=loopback(name=name)))
            )

        yield start


@pytest.fixture
async def desk(device):
    return await device("desk")


@pytest.fixture
async def lap(device):
    return await device("lap")


async def use_invite(host: Screen, guest: Screen, **options) -> None:
    host.pairing.invite(**options)
    waiting = await host.shows("waiting")
    assert waiting.invite not in repr(waiting)
    guest.pairing.join(waiting.invite)


async def show_digits(host: Screen, guest: Screen, **options) -> None:
    host.pairing.invite_nearby(**options)
    guest.pairing.join_nearby((await host.shows("waiting")).addresses[0])
    host.pairing.answer(True)  # too early, so it must not count
    here, there = await host.shows("confirm"), await guest.shows("confirm")
    assert len(here.digits) == 6
    assert here.digits == there.digits


async def both_show(step: str, *screens: Screen) -> list[str]:
    return [(await each.shows(step)).device for each in screens]


async def close(gone: Screen, other: Screen) -> None:
    async def is_alone() -> bool:
        return not any(each.linked for each in await other.node.peers())

    await linked(gone.node, other.node)
    await gone.node.close()
    await until(other.node, is_alone)


async def test_an_authority_admitted_by_digits_invites_and_removes_a_third_device(desk, lap, device):
    await show_digits(desk, lap, role="authority")
    desk.pairing.answer(True)
    lap.pairing.answer(True)
    assert await both_show("paired", desk, lap) == ["lap", "desk"]
    await use_invite(lap, phone := await device("phone"))
    assert await both_show("paired", lap, phone) == ["phone", "lap"]
    phone.pairing.invite()
    assert isinstance((await phone.shows("failed")).error, MembershipError)
    await lap.node.retire("phone")
    assert await lap.members() == [("desk", "authority"), ("lap", "authority")]


async def test_an_unpaired_device_cannot_invite_but_rejoins_by_digits(desk, lap):
    await use_invite(desk, lap)
    await both_show("paired", desk, lap)
    await linked(desk.node, lap.node)
    await lap.node.leave()
    lap.pairing.invite()
    assert "was removed" in (await lap.shows("failed")).text
    await show_digits(desk, lap)
    desk.pairing.answer(True)
    lap.pairing.answer(True)
    await both_show("paired", desk, lap)


async def test_a_refusal_is_shown_on_both_devices(desk, lap):
    for declining in desk, lap:
        await show_digits(desk, lap)
        declining.pairing.answer(False)
        await both_show("refused", desk, lap)
    await use_invite(desk, lap, confirm=True)
    assert (await desk.shows("confirm")).device == "lap"
    desk.pairing.answer(False)
    await both_show("refused", desk, lap)
    assert await desk.members() == [("desk", "authority")]


async def test_cancelling_or_starting_again_ends_the_attempt(desk, lap):
    for cancelling, other in (desk, lap), (lap, desk):
        await show_digits(desk, lap)
        cancelling.pairing.cancel()
        await cancelling.shows("cancelled")
        await other.shows("failed")
    desk.pairing.invite()
    withdrawn = (await desk.shows("waiting")).invite
    desk.pairing.invite()
    await desk.shows("cancelled")
    await desk.shows("waiting")
    lap.pairing.join(withdrawn)
    await lap.shows("refused")

    async def has_no_invite() -> bool:
        return not await desk.node.invites()

    desk.pairing.close()
    await until(desk.node, has_no_invite)
    assert desk.states.empty()


async def test_cancelling_during_the_merge_still_reports_success(desk, lap, monkeypatch):
    merge_home = switch.merge_home

    def cancel_and_merge(*args, **kwargs):
        lap.pairing.cancel()
        return merge_home(*args, **kwargs)

    monkeypatch.setattr(switch, "merge_home", cancel_and_merge)
    await add_notes(lap.node)
    await lap.node.put("notes", {"id": "n1"}, {"title": "Milk"})
    await use_invite(desk, lap)
    assert await both_show("paired", desk, lap) == ["lap", "desk"]


async def test_cancelling_after_the_guest_was_admitted_still_reports_success(desk, lap, monkeypatch):
    monkeypatch.setattr(nearby_handshake, "_until_closed", lambda _frames: asyncio.Event().wait())
    await show_digits(desk, lap)
    desk.pairing.answer(True)
    lap.pairing.answer(True)
    await lap.shows("paired")
    desk.pairing.cancel()
    await desk.shows("paired")


@pytest.mark.parametrize("online", [True, False])
async def test_joining_does_not_change_whether_the_status_is_online(desk, lap, monkeypatch, online):
    relocate, seen = type(lap.node.storage).relocate, []

    async def look_and_relocate(*args, **kwargs):
        seen.append((await lap.node.status()).online)
        return await relocate(*args, **kwargs)

    monkeypatch.setattr(type(lap.node.storage), "relocate", look_and_relocate)
    await lap.node.set_online(online)
    await lap.node.join((await desk.node.invite()).invite)
    assert seen == [online]


async def test_each_way_to_pair_times_out(desk, lap):
    for start in desk.pairing.invite, desk.pairing.invite_nearby:
        start(ttl_ms=1)
        await desk.shows("timed out")
    created = await desk.node.invite()
    await desk.node.set_online(False)
    lap.pairing.join(created.invite, timeout_s=0.1)
    await lap.shows("timed out")
    lap.pairing.join_nearby(created.addresses[0], timeout_s=0.1)
    await lap.shows("timed out")


async def test_bad_input_and_a_closing_node_are_failures(desk):
    with pytest.raises(UsageError, match="callable"):
        desk.node.pairing("show")
    desk.pairing.join("not an invite")
    assert isinstance((await desk.shows("failed")).error, InviteError)
    desk.pairing.invite_nearby(role="owner")
    assert "unknown role" in str((await desk.shows("failed")).error)
    desk.pairing.invite()
    await desk.shows("waiting")
    await desk.node.close()
    assert isinstance((await desk.shows("failed")).error, ClosedError)
    with pytest.raises(ClosedError):
        desk.pairing.invite()


@pytest.mark.parametrize("answer", [True, False, None])
async def test_replacing_the_earlier_installation_is_offered(desk, lap, device, answer):
    await use_invite(desk, lap)
    await both_show("paired", desk, lap)
    old = (await lap.node.status()).site
    await close(lap, desk)
    await use_invite(desk, again := await device("lap", "again"))
    assert (await desk.shows("replace")).device == "lap"
    if answer is None:
        desk.pairing.cancel()
    else:
        desk.pairing.answer(answer)
    await both_show("paired", desk, again)
    assert [each.site for each in await desk.node.members() if each.retired] == ([old] if answer else [])


async def test_a_connected_or_senior_namesake_is_not_offered(desk, lap, device):
    await use_invite(desk, lap, role="authority")
    await both_show("paired", desk, lap)
    await close(desk, lap)
    for folder in "second", "third":
        await use_invite(lap, namesake := await device("desk", folder))
        await both_show("paired", lap, namesake)
        assert "recovery key" in lap.pairing.state.text
        await linked(lap.node, namesake.node)


def test_a_blocking_node_reports_on_the_applications_thread(tmp_path):
    calls, threads = queue.SimpleQueue(), set()

    def show(state):
        threads.add(threading.current_thread())
        if state.invite:
            joining.join(state.invite)

    settings = {"deliver": calls.put, "listen": "127.0.0.1", "mdns_enabled": False}
    with BlockingNode.open(tmp_path / "a", **settings) as desk, BlockingNode.open(tmp_path / "b", **settings) as lap:
        inviting, joining = desk.pairing(show), lap.pairing(show)
        inviting.invite()
        while not (inviting.state.is_final and joining.state.is_final):
            calls.get(timeout=PATIENCE_S)()
    assert inviting.state.step == joining.state.step == "paired"
    assert threads == {threading.current_thread()}
    inviting.close()  # a window may outlive its node


async def test_pairing_the_wrong_way_round_keeps_the_other_devices_and_says_what_to_do(device, desk, lap):
    await use_invite(desk, await device("phone"))
    await desk.shows("paired")
    await use_invite(lap, desk)
    assert "invite from here" in (await desk.shows("failed")).text
    await use_invite(desk, lap)
    await desk.shows("paired")
    assert sorted(name for name, _ in await desk.members()) == ["desk", "lap", "phone"]
