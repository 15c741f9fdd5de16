"""Invites that require approval (protocol §10.3)."""

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any

import pytest
from support.invite_store import SyncInviteStore
from support.memory_link import MemoryLink, inviter_ends, joiner_ends, memory_links
from support.mesh_context import NodeStore, TestTime
from support.records import FOUNDER, MESH_ID, site_key

from meshnode import limits
from meshnode.api.views.pairing import CandidateView
from meshnode.engine.members.authority import issue_retirement, issue_role, issue_vouch
from meshnode.errors import CloseCode, NotFoundError, PairingError, UnansweredError, UsageError
from meshnode.mesh.pairing import approval, invite_handshake, invite_store, invite_validation
from meshnode.mesh.pairing.invite_format import Invite
from meshnode.mesh.pairing.invite_handshake import UnknownInvites, run_inviter, run_joiner
from meshnode.mesh.pairing.invite_protocol import Joined
from meshnode.model.site import SiteKey, short_text, site_text

FIRST, PHONE, LAPTOP = site_key(1), site_key(2), site_key(3)


def make_invite(device: NodeStore) -> Invite:
    return device.run(lambda tx: invite_validation.create_invite(device.context, tx, addrs=[], confirm=True))


class Ceremony:
    """One pairing handshake. `both` gives the results of both sides, including exceptions."""

    def __init__(self, desk: SyncInviteStore, invite: Invite, key: SiteKey, *, name: str = "phone") -> None:
        time = desk.device.time
        theirs, ours = memory_links(FIRST, key)
        self.link: MemoryLink = ours
        self.told = 0
        inviting: Coroutine[Any, Any, bytes | None] = run_inviter(
            theirs,
            inviter_ends(theirs, MESH_ID, FIRST.site),
            desk,
            name="nas",
            nonce=time.random_bytes(16),
            unknown=UnknownInvites(time.wall_ms),
        )
        joining = run_joiner(
            ours,
            joiner_ends(ours, invite, key.public_key),
            invite,
            key=key,
            name=name,
            random_bytes=time.random_bytes,
            now_ms=time.wall_ms,
            on_asked=self._told,
        )
        self.both = asyncio.gather(inviting, joining, return_exceptions=True)

    def _told(self) -> None:
        self.told += 1


async def asked(desk: SyncInviteStore, invite: Invite, key: SiteKey, **how: Any) -> Ceremony:
    """Run a handshake until it awaits approval."""
    desk.asked.clear()
    ceremony = Ceremony(desk, invite, key, **how)
    async with asyncio.timeout(60):
        await desk.asked.wait()
    return ceremony


def waiting(device: NodeStore) -> list[CandidateView]:
    return device.run(lambda tx: approval.candidates(tx, device.time.now_ms))


async def test_a_candidate_is_not_a_member_until_approved(inviter: NodeStore, time: TestTime) -> None:
    desk, invite = SyncInviteStore(inviter), make_invite(inviter)
    paired = await asked(desk, invite, PHONE)
    (candidate,) = waiting(inviter)
    assert (candidate.site, candidate.name, candidate.since_ms) == (site_text(PHONE.site), "phone", time.now_ms)
    assert PHONE.site not in inviter.context.membership.by_site
    assert len(paired.link.other.sent) == 1  # pair-open, and no record
    desk.decide(short_text(PHONE.site), approve=True)
    admitted, joined = await paired.both
    assert admitted == PHONE.public_key
    assert isinstance(joined, Joined)
    assert inviter.context.membership.by_site[PHONE.site].name == "phone"
    assert waiting(inviter) == []
    assert inviter.notices() == {"joined": 1}


async def test_denial_invalidates_the_invite(inviter: NodeStore) -> None:
    desk, invite = SyncInviteStore(inviter), make_invite(inviter)
    paired = await asked(desk, invite, PHONE)
    desk.decide("phone", approve=False)
    admitted, refused = await paired.both
    assert admitted is None
    assert type(refused) is PairingError
    assert waiting(inviter) == []
    for key in (PHONE, LAPTOP):
        _, again = await Ceremony(desk, invite, key).both
        assert type(again) is PairingError
    assert inviter.context.membership.by_site.keys() == {FIRST.site}
    with pytest.raises(NotFoundError, match="no device named 'phone'"):
        desk.decide("phone", approve=True)


async def test_a_candidate_can_reconnect_after_the_hold_time(
    inviter: NodeStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(invite_handshake, "CONFIRM_HOLD_S", 0.01)
    desk, invite = SyncInviteStore(inviter), make_invite(inviter)
    for _ in range(2):
        paired = await asked(desk, invite, PHONE)
        _, undecided = await paired.both
        assert isinstance(undecided, UnansweredError)
        assert undecided.asked
        assert paired.told == 1
        assert paired.link.ending is not None
        assert paired.link.ending.code is CloseCode.NOT_AUTHENTICATED
    desk.decide(site_text(PHONE.site), approve=True)
    _, joined = await Ceremony(desk, invite, PHONE).both
    assert isinstance(joined, Joined)
    assert inviter.notices() == {"joined": 1}


async def test_only_the_first_proven_joiner_becomes_the_candidate(inviter: NodeStore) -> None:
    desk, invite = SyncInviteStore(inviter), make_invite(inviter)
    paired = await asked(desk, invite, PHONE)
    _, second = await Ceremony(desk, invite, LAPTOP).both
    assert type(second) is PairingError
    assert [each.site for each in waiting(inviter)] == [site_text(PHONE.site)]
    desk.decide("phone", approve=True)
    assert isinstance((await paired.both)[1], Joined)


async def test_a_joiner_without_the_secret_is_not_a_candidate(inviter: NodeStore) -> None:
    desk, invite = SyncInviteStore(inviter), make_invite(inviter)
    for _ in range(limits.INVITE_TRIES + 1):
        await Ceremony(desk, replace(invite, secret=bytes(16)), LAPTOP).both
    assert waiting(inviter) == []
    stored = inviter.run(lambda tx: invite_store.get(tx, invite.invite_id))
    assert stored is not None
    assert stored.tries == 0
    paired = await asked(desk, invite, PHONE)
    desk.decide("phone", approve=True)
    assert isinstance((await paired.both)[1], Joined)


async def test_candidates_and_decisions_survive_a_restart(inviter: NodeStore) -> None:
    invite = make_invite(inviter)
    paired = await asked(SyncInviteStore(inviter), invite, PHONE)
    paired.link.lose()
    admitted, lost = await paired.both
    assert admitted is None
    assert isinstance(lost, UnansweredError)
    assert not lost.asked
    again = inviter.reopened()
    desk = SyncInviteStore(again)
    desk.decide("phone", approve=True)
    _, joined = await Ceremony(desk, invite, PHONE).both
    assert isinstance(joined, Joined)
    assert joined.membership == again.context.membership
    again.context.db.close()


async def test_a_frame_sent_while_awaiting_approval_closes_the_connection(inviter: NodeStore) -> None:
    desk, invite = SyncInviteStore(inviter), make_invite(inviter)
    paired = await asked(desk, invite, PHONE)
    paired.link.send_control(b"\0\0\0\1\xa0")
    _, refused = await paired.both
    assert isinstance(refused, PairingError)
    assert paired.link.ending is not None
    assert paired.link.ending.code is CloseCode.PROTOCOL_ERROR
    assert [each.site for each in waiting(inviter)] == [site_text(PHONE.site)]


async def test_a_joiner_that_gives_up_frees_the_link_at_once(inviter: NodeStore) -> None:
    desk, invite = SyncInviteStore(inviter), make_invite(inviter)
    paired = await asked(desk, invite, PHONE)
    paired.link.close(CloseCode.DONE, "given up")
    async with asyncio.timeout(60):
        admitted, _ = await paired.both
    assert admitted is None


async def test_approval_expires_with_the_invite(inviter: NodeStore, time: TestTime) -> None:
    desk, invite = SyncInviteStore(inviter), make_invite(inviter)
    paired = await asked(desk, invite, PHONE)
    time.now_ms = invite.expires_ms + 1
    _, refused = await paired.both
    assert type(refused) is PairingError
    assert waiting(inviter) == []
    with pytest.raises(NotFoundError):
        desk.decide("phone", approve=True)
    assert PHONE.site not in inviter.context.membership.by_site


async def test_a_name_cannot_shadow_another_candidates_id(inviter: NodeStore) -> None:
    desk, one, two = SyncInviteStore(inviter), make_invite(inviter), make_invite(inviter)
    honest = await asked(desk, one, PHONE)
    posing = await asked(desk, two, LAPTOP, name=short_text(PHONE.site))
    desk.decide(short_text(PHONE.site), approve=True)
    assert isinstance((await honest.both)[1], Joined)
    assert LAPTOP.site not in inviter.context.membership.by_site
    posing.link.close(CloseCode.DONE, "")
    await posing.both


async def test_candidates_with_the_same_name_need_an_id(inviter: NodeStore) -> None:
    desk, one, two = SyncInviteStore(inviter), make_invite(inviter), make_invite(inviter)
    both = [await asked(desk, one, PHONE), await asked(desk, two, LAPTOP)]
    with pytest.raises(UsageError, match="several"):
        desk.decide("phone", approve=True)
    desk.decide(site_text(LAPTOP.site), approve=True)
    assert isinstance((await both[1].both)[1], Joined)
    assert [each.site for each in waiting(inviter)] == [site_text(PHONE.site)]
    both[0].link.close(CloseCode.DONE, "")
    await both[0].both


def retire(device: NodeStore) -> None:
    context = device.context
    device.run(lambda tx: issue_vouch(context, tx, PHONE.public_key, "phone"))
    device.run(lambda tx: issue_retirement(context, tx, PHONE.site))


def demote(device: NodeStore) -> None:
    device.run(lambda tx: issue_role(device.context, tx, FIRST.site, "member", signer=FOUNDER))


@pytest.mark.parametrize(("meanwhile", "why"), [(retire, "retired"), (demote, "not allowed to add")])
async def test_an_invalid_approval_changes_nothing(
    inviter: NodeStore, meanwhile: Callable[[NodeStore], None], why: str
) -> None:
    desk, invite = SyncInviteStore(inviter), make_invite(inviter)
    paired = await asked(desk, invite, PHONE)
    meanwhile(inviter)
    before = inviter.context.membership
    with pytest.raises(PairingError, match=why):
        desk.decide("phone", approve=True)
    assert inviter.context.membership == before
    assert [each.site for each in waiting(inviter)] == [site_text(PHONE.site)]
    paired.link.close(CloseCode.DONE, "")
    await paired.both


async def test_the_same_device_can_retry_with_another_invite(inviter: NodeStore) -> None:
    """The reply was lost and the first invite is gone, but the device's key is already a member."""
    desk = SyncInviteStore(inviter)
    for _ in range(2):
        paired = await asked(desk, make_invite(inviter), PHONE)
        desk.decide("phone", approve=True)
        assert isinstance((await paired.both)[1], Joined)
    sql = "SELECT count(*) FROM meshnode_records WHERE signer = ?"
    assert inviter.run(lambda tx: tx.execute(sql, (FIRST.site,)).fetchone()) == (1,)
