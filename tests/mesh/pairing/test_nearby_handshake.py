"""Nearby pairing over an in-memory connection, with honest and hostile peers (protocol §10.4)."""

import asyncio
from collections.abc import Callable
from typing import Any

import cbor2
import pytest
from blake3 import blake3
from msgspec.structs import replace
from support.memory_link import MemoryLink, memory_links
from support.mesh_context import NodeStore
from support.records import FOUNDER, MESH_ID, site_key

from meshnode.codec.framing import FrameReader, frame
from meshnode.engine.members.authority import issue_retirement, issue_role, issue_vouch
from meshnode.errors import CloseCode, PairingError, ProtocolError, StoreError
from meshnode.mesh.pairing import invite_validation, nearby_handshake
from meshnode.mesh.pairing.nearby_handshake import HostContext, HostResult, run_guest, run_host
from meshnode.mesh.pairing.nearby_protocol import CodeComparison
from meshnode.model.introduction import evaluate_records_untrusted
from meshnode.model.site import SiteKey
from meshnode.wire.frame_decoder import decode_nearby_untrusted
from meshnode.wire.frames import NearHello, NearOpen, NearReveal, NearWelcome, NearYes, encode_frame
from meshnode.wire.pairing_code import (
    NONCE_BYTES,
    NearbyParties,
    PairingRole,
    Party,
    commitment,
    comparison_code,
    matches_commitment,
)

FIRST, PHONE, MALLORY = site_key(1), site_key(2), site_key(66)
PORT = 4747


@pytest.fixture
def host(inviter: NodeStore) -> NodeStore:
    return inviter


class HostDesk:
    """Direct access to the host's store."""

    def __init__(self, device: NodeStore) -> None:
        self.device = device

    async def nearby_rejection_reason(self, public_key: bytes, app: str) -> CloseCode | None:
        return self.device.run(lambda tx: invite_validation.cannot_admit_reason(self.device.context, public_key))

    async def grant_access(self, public_key: bytes, name: str, app: str = "") -> tuple[bytes, ...] | CloseCode:
        context = self.device.context

        def vouch(tx: Any) -> tuple[bytes, ...]:
            invite_validation.admit(context, tx, public_key, name, "nearby")
            return invite_validation.records_for(context, tx, public_key)

        return self.device.run(vouch)


class Person:
    """A user who sees the code and answers immediately, on command, or never."""

    def __init__(self, word: bool | None = True) -> None:
        self.seen: list[CodeComparison] = []
        self.asked = asyncio.Event()
        self.left = False  # whether the prompt was cancelled
        self._word: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        if word is not None:
            self.say(word)

    def say(self, word: bool) -> None:
        self._word.set_result(word)

    async def __call__(self, comparison: CodeComparison) -> bool:
        self.seen.append(comparison)
        self.asked.set()
        try:
            return await self._word
        except asyncio.CancelledError:
            self.left = True
            raise


def host_ends(link: MemoryLink, key: SiteKey = FIRST) -> NearbyParties:
    return NearbyParties(Party(key.public_key, link.own_spki), Party(link.public_key, link.spki))


def guest_ends(link: MemoryLink, key: SiteKey = PHONE) -> NearbyParties:
    return NearbyParties(Party(link.public_key, link.spki), Party(key.public_key, link.own_spki))


def hosting(device: NodeStore, link: MemoryLink, person: Person) -> Any:
    settings = HostContext(MESH_ID, FOUNDER.public_key, "nas", device.time.random_bytes(NONCE_BYTES), PORT)
    return run_host(link, host_ends(link), HostDesk(device), settings, person)


def visiting(device: NodeStore, link: MemoryLink, person: Person, key: SiteKey = PHONE) -> Any:
    nonce = device.time.random_bytes(NONCE_BYTES)
    return run_guest(link, guest_ends(link, key), person, name="phone", nonce=nonce, now_ms=device.time.wall_ms)


async def both(
    device: NodeStore, links: tuple[MemoryLink, MemoryLink], at_host: Person, at_guest: Person
) -> tuple[Any, Any]:
    """Return the results of both sides, including exceptions."""
    theirs, ours = links
    async with asyncio.timeout(60):
        visit, came = await asyncio.gather(
            hosting(device, theirs, at_host), visiting(device, ours, at_guest), return_exceptions=True
        )
    return visit, came


def members(device: NodeStore) -> set[bytes]:
    return set(device.context.membership.by_site)


async def test_two_confirmations_make_a_member(host: NodeStore) -> None:
    at_host, at_guest = Person(), Person()
    visit, (welcome, name) = await both(host, memory_links(FIRST, PHONE), at_host, at_guest)
    assert visit == HostResult("phone", True, joined=True)
    assert name == "nas"
    assert at_host.seen == [CodeComparison(at_guest.seen[0].code, "phone")]
    assert at_guest.seen[0].name == "nas"
    assert (len(at_host.seen[0].code), at_host.seen[0].code.isdigit()) == (6, True)
    assert isinstance(welcome, NearWelcome)
    assert (welcome.mesh, welcome.founder, welcome.port) == (MESH_ID, FOUNDER.public_key, PORT)
    alone = evaluate_records_untrusted(welcome.records, mesh_id=MESH_ID, founder_key=FOUNDER.public_key)
    assert alone == host.context.membership
    assert alone.by_site[PHONE.site].name == "phone"
    assert host.notices() == {"joined": 1}


@pytest.mark.parametrize("first", ["host", "guest"])
async def test_the_mesh_is_not_disclosed_before_both_confirm(host: NodeStore, first: str) -> None:
    at_host, at_guest = Person(None), Person(None)
    theirs, ours = memory_links(FIRST, PHONE)
    running = asyncio.gather(hosting(host, theirs, at_host), visiting(host, ours, at_guest))
    await at_host.asked.wait()
    await at_guest.asked.wait()
    early, late = (at_host, at_guest) if first == "host" else (at_guest, at_host)
    early.say(True)
    for _ in range(20):
        await asyncio.sleep(0)
    assert members(host) == {FIRST.site}
    assert not any(MESH_ID in sent for sent in theirs.sent)
    late.say(True)
    visit, _ = await running
    assert visit.joined


async def test_the_host_declines(host: NodeStore) -> None:
    at_guest = Person(None)
    visit, refused = await both(host, memory_links(FIRST, PHONE), Person(False), at_guest)
    assert visit == HostResult("phone", True, reason="declined here", outcome="refused")
    assert isinstance(refused, PairingError)
    assert str(refused) == "declined at the other device"
    assert at_guest.left
    assert members(host) == {FIRST.site}


async def test_the_guest_declines(host: NodeStore) -> None:
    at_host = Person(None)
    visit, refused = await both(host, memory_links(FIRST, PHONE), at_host, Person(False))
    assert visit == HostResult("phone", True, reason="declined at the other device", outcome="refused")
    assert "declined here" in str(refused)
    assert at_host.left
    assert members(host) == {FIRST.site}


async def test_one_side_declines_after_the_other_confirms(host: NodeStore) -> None:
    """The host's confirmation has no effect without the guest's."""
    at_host, at_guest = Person(True), Person(None)
    running = asyncio.ensure_future(both(host, memory_links(FIRST, PHONE), at_host, at_guest))
    await at_guest.asked.wait()
    at_guest.say(False)
    visit, _ = await running
    assert not visit.joined
    assert members(host) == {FIRST.site}


async def test_confirmation_times_out(host: NodeStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nearby_handshake, "NEARBY_CONFIRM_S", 0.05)
    visit, late = await both(host, memory_links(FIRST, PHONE), Person(None), Person(True))
    assert visit == HostResult("phone", True, reason="the digits were not confirmed in time", outcome="timed out")
    assert isinstance(late, PairingError)
    assert "not confirmed on both devices in time" in str(late)
    assert members(host) == {FIRST.site}


async def test_a_silent_guest_times_out_without_using_the_comparison(
    host: NodeStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nearby_handshake, "HANDSHAKE_S", 0.01)
    theirs, _ = memory_links(FIRST, PHONE)
    visit = await hosting(host, theirs, Person())
    assert (visit.compared, visit.joined) == (False, False)
    assert theirs.ending is not None


async def test_a_guest_can_retry_after_a_lost_welcome(host: NodeStore) -> None:
    links = memory_links(FIRST, PHONE)
    deliver = links[1]._receive

    def lose_the_welcome(data: bytes) -> None:
        if len(links[0].sent) < 3:
            deliver(data)
        else:
            links[1].lose()

    links[1]._receive = lose_the_welcome  # type: ignore[method-assign]
    visit, lost = await both(host, links, Person(), Person())
    assert visit.joined
    assert isinstance(lost, PairingError)
    again, (welcome, _) = await both(host, memory_links(FIRST, PHONE), Person(), Person())
    assert again.joined
    assert len(welcome.records) == 3  # no second vouch


@pytest.mark.parametrize("said", range(6))
async def test_both_sides_can_retry_after_a_disconnect_at_any_step(host: NodeStore, said: int) -> None:
    """The network fails after `said` frames. Both sides finish, and the next handshake succeeds."""
    links = memory_links(FIRST, PHONE)
    arrived = 0
    for end in links:

        def receive(data: bytes, deliver: Callable[[bytes], None] = end._receive) -> None:
            nonlocal arrived
            if arrived == said:
                links[0].lose()
            else:
                arrived += 1
                deliver(data)

        end._receive = receive  # type: ignore[method-assign]
    visit, lost = await both(host, links, Person(), Person())
    assert isinstance(lost, PairingError)
    assert visit.joined == (said == 5)
    assert (PHONE.site in members(host)) == visit.joined
    again, _ = await both(host, memory_links(FIRST, PHONE), Person(), Person())
    assert again.joined


async def test_a_host_whose_disk_fails_admits_no_device(host: NodeStore, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object, **_options: object) -> None:
        raise StoreError("the disk is full")

    with monkeypatch.context() as patch:
        patch.setattr(invite_validation, "issue_vouch", fail)
        failed, refused = await both(host, memory_links(FIRST, PHONE), Person(), Person())
    assert isinstance(failed, StoreError)
    assert isinstance(refused, PairingError)
    assert members(host) == {FIRST.site}
    assert (await both(host, memory_links(FIRST, PHONE), Person(), Person()))[0].joined


def retire(device: NodeStore) -> None:
    context = device.context
    device.run(lambda tx: issue_vouch(context, tx, PHONE.public_key, "phone"))
    device.run(lambda tx: issue_retirement(context, tx, PHONE.site))


def demote(device: NodeStore) -> None:
    device.run(lambda tx: issue_role(device.context, tx, FIRST.site, "member", signer=FOUNDER))


@pytest.mark.parametrize(("before", "code", "says"), [(retire, 4, "was retired"), (demote, 2, "not allowed to add")])
async def test_an_inadmissible_guest_is_refused_before_any_prompt(
    host: NodeStore, before: Callable[[NodeStore], None], code: int, says: str
) -> None:
    before(host)
    at_host, at_guest = Person(), Person()
    links = memory_links(FIRST, PHONE)
    visit, refused = await both(host, links, at_host, at_guest)
    assert not visit.compared
    assert says in str(refused)
    assert links[1].ending is not None
    assert links[1].ending.code == code
    assert at_host.seen == at_guest.seen == []


# --- man in the middle


def forwards(one: MemoryLink, other: MemoryLink) -> None:
    """Forward data and the close from one connection to the other."""
    one.on_control, other.on_control = other.send_control, one.send_control
    one.on_closed = lambda code, reason, _local: other.close(code or CloseCode.DONE, reason)
    other.on_closed = lambda code, reason, _local: one.close(code or CloseCode.DONE, reason)


def between() -> tuple[MemoryLink, MemoryLink, MemoryLink, MemoryLink]:
    """Connect both the host and the guest to a third device with its own keys."""
    at_host, near_host = memory_links(FIRST, MALLORY)
    near_guest, at_guest = memory_links(MALLORY, PHONE)
    near_guest.own_spki = at_guest.spki = b"m" * 32
    return at_host, near_host, near_guest, at_guest


async def test_a_relayed_handshake_shows_no_code(host: NodeStore) -> None:
    """Commitments are bound to the TLS-authenticated endpoints, which differ on the two connections."""
    at_host, near_host, near_guest, at_guest = between()
    forwards(near_host, near_guest)
    host_person, guest_person = Person(), Person()
    visit, refused = await both(host, (at_host, at_guest), host_person, guest_person)
    assert not visit.joined
    assert "nonce does not match" in visit.reason
    assert isinstance(refused, PairingError)
    assert host_person.seen == guest_person.seen == []
    assert members(host) == {FIRST.site}


async def test_a_man_in_the_middle_cannot_make_the_codes_match(host: NodeStore) -> None:
    """Two separate valid handshakes give the same code with a probability of one in a million."""
    at_host, near_host, near_guest, at_guest = between()
    host_person, guest_person = Person(None), Person(None)
    with_host = asyncio.gather(
        hosting(host, at_host, host_person), visiting(host, near_host, Person(), MALLORY), return_exceptions=True
    )
    settings = HostContext(MESH_ID, FOUNDER.public_key, "nas", host.time.random_bytes(NONCE_BYTES), PORT)
    posing = run_host(near_guest, host_ends(near_guest, MALLORY), HostDesk(host), settings, Person())
    with_guest = asyncio.gather(posing, visiting(host, at_guest, guest_person), return_exceptions=True)
    await host_person.asked.wait()
    await guest_person.asked.wait()
    alike = host_person.seen[0].code == guest_person.seen[0].code
    assert not alike
    host_person.say(alike)
    guest_person.say(alike)
    visit, _ = await with_host
    await with_guest
    assert not visit.joined
    assert members(host) == {FIRST.site}


# --- unexpected frames


class Raw:
    """A peer that sends arbitrary frames."""

    def __init__(self, link: MemoryLink) -> None:
        self.link = link
        self._reader = FrameReader()
        self._frames: asyncio.Queue[bytes | None] = asyncio.Queue()
        link.on_control = lambda data: [self._frames.put_nowait(each) for each in self._reader.feed(data)] and None
        link.on_closed = lambda *_: self._frames.put_nowait(None)

    def say(self, *frames: Any) -> None:
        for each in frames:
            self.link.send_control(frame(encode_frame(each)))

    async def hear(self) -> Any:
        cbor = await self._frames.get()
        return None if cbor is None else decode_nearby_untrusted(cbor)


def guest_hello(link: MemoryLink, nonce: bytes) -> NearHello:
    return NearHello(commit=commitment(guest_ends(link), PairingRole.GUEST, nonce), name="phone")


HOSTILE_GUESTS: dict[str, Callable[[MemoryLink], list[Any]]] = {
    "reveal first": lambda _: [NearReveal(nonce=bytes(32))],
    "yes first": lambda _: [NearYes()],
    "yes before the digits": lambda link: [guest_hello(link, bytes(32)), NearYes()],
    "another nonce": lambda link: [guest_hello(link, bytes(32)), NearReveal(nonce=b"x" * 32)],
    "the host's commitment": lambda link: [
        NearHello(commit=commitment(guest_ends(link), PairingRole.HOST, bytes(32)), name=""),
        NearReveal(nonce=bytes(32)),
    ],
    "two hellos": lambda link: [guest_hello(link, bytes(32)), guest_hello(link, bytes(32))],
    "a welcome": lambda link: [
        guest_hello(link, bytes(32)), NearWelcome(mesh=MESH_ID, founder=bytes(32), records=(), port=1)
    ],
    "yes twice": lambda link: [guest_hello(link, bytes(32)), NearReveal(nonce=bytes(32)), NearYes(), NearYes()],
    "a flood": lambda link: [guest_hello(link, bytes(32))] * 9,
}  # fmt: skip


@pytest.mark.parametrize("said", HOSTILE_GUESTS.values(), ids=HOSTILE_GUESTS)
async def test_a_guest_that_breaks_the_protocol_gets_nothing(
    host: NodeStore, said: Callable[[MemoryLink], list[Any]]
) -> None:
    theirs, ours = memory_links(FIRST, PHONE)
    person, raw = Person(None), Raw(ours)
    running = asyncio.ensure_future(hosting(host, theirs, person))
    raw.say(*said(ours))
    visit = await running
    assert not visit.joined
    assert members(host) == {FIRST.site}
    assert theirs.ending is not None
    assert theirs.ending.code is CloseCode.PROTOCOL_ERROR
    assert not any(MESH_ID in sent for sent in theirs.sent)


@pytest.mark.parametrize("case", ["other nonce", "reflected", "welcome before yes", "welcome instead of digits"])
async def test_a_host_that_breaks_the_protocol_is_rejected(host: NodeStore, case: str) -> None:
    theirs, ours = memory_links(FIRST, PHONE)
    person, raw, nonce = Person(None), Raw(theirs), b"h" * 32
    running = asyncio.ensure_future(visiting(host, ours, person))
    hello = await raw.hear()
    welcome = NearWelcome(mesh=MESH_ID, founder=FOUNDER.public_key, records=(), port=1)
    if case == "reflected":
        raw.say(NearOpen(commit=hello.commit, name="nas"))
        raw.say(NearReveal(nonce=(await raw.hear()).nonce))
    else:
        raw.say(NearOpen(commit=commitment(host_ends(theirs), PairingRole.HOST, nonce), name="nas"))
        await raw.hear()
        if case == "other nonce":
            raw.say(NearReveal(nonce=bytes(32)))
        elif case == "welcome instead of digits":
            raw.say(welcome)
        else:
            raw.say(NearReveal(nonce=nonce))
            await person.asked.wait()
            raw.say(welcome)
    with pytest.raises(PairingError, match="broke the pairing protocol"):
        await running
    assert ours.ending is not None
    assert ours.ending.code is CloseCode.PROTOCOL_ERROR


@pytest.mark.parametrize(
    ("change", "says"),
    [
        ({"records": ()}, "do not make this device a member"),
        ({"mesh": bytes(16)}, "do not make this device a member"),
        ({"founder": MALLORY.public_key}, "do not make this device a member"),
        ({}, "do not make it a member of its mesh"),
    ],
)
async def test_a_welcome_with_invalid_records_is_rejected(host: NodeStore, change: dict[str, Any], says: str) -> None:
    """In the last case, a non-member forwards the records of a mesh that vouched for the guest."""
    near_guest, at_guest = memory_links(MALLORY, PHONE)
    raw, nonce = Raw(near_guest), b"h" * 32
    running = asyncio.ensure_future(visiting(host, at_guest, Person()))
    await raw.hear()
    raw.say(NearOpen(commit=commitment(host_ends(near_guest, MALLORY), PairingRole.HOST, nonce), name="nas"))
    await raw.hear()
    raw.say(NearReveal(nonce=nonce))
    assert isinstance(await raw.hear(), NearYes)
    records = await HostDesk(host).grant_access(PHONE.public_key, "phone")
    assert isinstance(records, tuple)
    raw.say(NearWelcome(**{"mesh": MESH_ID, "founder": FOUNDER.public_key, "records": records, "port": PORT, **change}))
    with pytest.raises(PairingError, match=says):
        await running


# --- the pairing code


ENDS = NearbyParties(Party(b"H" * 32, b"h" * 32), Party(b"G" * 32, b"g" * 32))


def test_the_code_depends_on_every_input() -> None:
    """The code depends on all six inputs and on which side supplied each."""
    one, two = b"1" * 32, b"2" * 32
    variants = [
        (ENDS, one, two),
        (ENDS, two, one),
        (NearbyParties(ENDS.guest, ENDS.host), one, two),
        (replace(ENDS, host=replace(ENDS.host, public_key=bytes(32))), one, two),
        (replace(ENDS, host=replace(ENDS.host, spki=bytes(32))), one, two),
        (replace(ENDS, guest=replace(ENDS.guest, public_key=bytes(32))), one, two),
        (replace(ENDS, guest=replace(ENDS.guest, spki=bytes(32))), one, two),
    ]
    codes = [comparison_code(*each) for each in variants]
    assert len(set(codes)) == len(codes)
    t = ["meshnode nearby code v1", b"H" * 32, b"h" * 32, b"G" * 32, b"g" * 32, one, two]
    digest = blake3(cbor2.dumps(t, canonical=True)).digest()
    assert codes[0] == f"{int.from_bytes(digest[:8], 'big') % 1_000_000:06}"


def test_a_commitment_is_bound_to_its_role_and_connection() -> None:
    nonce = b"n" * 32
    committed = commitment(ENDS, PairingRole.HOST, nonce)
    t = ["meshnode nearby commitment v1", "host", b"H" * 32, b"h" * 32, nonce]
    assert committed == blake3(cbor2.dumps(t, canonical=True)).digest()
    assert matches_commitment(ENDS, PairingRole.HOST, committed, nonce)
    assert not matches_commitment(ENDS, PairingRole.HOST, committed, bytes(32))
    assert not matches_commitment(ENDS, PairingRole.GUEST, committed, nonce)
    assert not matches_commitment(
        replace(ENDS, host=replace(ENDS.host, spki=bytes(32))), PairingRole.HOST, committed, nonce
    )
    assert not matches_commitment(NearbyParties(ENDS.guest, ENDS.host), PairingRole.GUEST, committed, nonce)


@pytest.mark.parametrize(
    "cbor", [b"\xff", b"\xa0", encode_frame(NearHello(commit=bytes(31), name="")), b"\xa1at\x67near-no"], ids=bytes.hex
)
def test_nonsense_is_a_protocol_error(cbor: bytes) -> None:
    with pytest.raises(ProtocolError):
        decode_nearby_untrusted(cbor)
