"""One session with the feature `offer` against a scripted peer: links, waiting, wanted, watermarks (protocol §14)."""

from typing import Any

import pytest
from msgspec.structs import replace

from meshnode.codec.framing import FrameReader, frame
from meshnode.errors import CloseCode
from meshnode.limits import IDLE_WATERMARKS_MS, LINKED_SITES, LINKS_MS, OFFER_WAIT_MS, QUIET_WATERMARKS_MS
from meshnode.model.hlc import Hlc
from meshnode.sync.effects import Advance, Close, Effect, RolledBack, SendControl
from meshnode.sync.handshake import HelloInfo
from meshnode.sync.send_window import EVERYTHING, OfferDelay
from meshnode.sync.session import SyncSession
from meshnode.wire.frame_decoder import decode_control_untrusted
from meshnode.wire.frames import (
    FEATURES,
    Ack,
    BatchFrame,
    Frame,
    Hello,
    Inbound,
    Links,
    Offer,
    WatermarkEntry,
    Watermarks,
    digest,
    encode_frame,
)
from meshnode.wire.stream_state import AdvanceResult, LinkState, OutboundStream, Settlement, Staged, StagedFrame

NOW = 1_800_000_000_000
OWN, PEER, THIRD, FOURTH = b"o" * 16, b"p" * 16, b"t" * 16, b"u" * 16
EPOCH = b"epoch--1"
GREETING = HelloInfo(site=OWN, name="own", software="test", boot=bytes(8))
HELLO = Hello(
    site=PEER,
    name="peer",
    software="test",
    incarnation=bytes(16),
    boot=bytes(8),
    wall=NOW,
    hlc=Hlc(NOW, 0),
    scope=(),
    features=FEATURES,
    inbound=Inbound(EPOCH, 1, b""),
    max_hlc={},
)
BATCH = encode_frame(BatchFrame(epoch=EPOCH, no=1, clock={}, events=[b"event"]))
OFFERED = encode_frame(Offer(epoch=EPOCH, no=1, events={THIRD: (1, 0, bytes(16), 1, 0, bytes(16))}))
A_BATCH, AN_OFFER = Staged(1, digest(BATCH), 1), Staged(1, digest(OFFERED), 2, offers=True)


def wire(message: Frame) -> bytes:
    return frame(encode_frame(message))


def ack(each: Staged, **changes: Any) -> bytes:
    wanted = () if each.offers else None
    base = Ack(EPOCH, each.no, each.digest, Hlc(NOW, 0), (), 0, 0, wanted)
    return wire(replace(base, **changes))


def controls(effects: list[Effect]) -> list[Frame]:
    data = b"".join(effect.data for effect in effects if isinstance(effect, SendControl))
    return [decode_control_untrusted(each) for each in FrameReader().feed(data)]


def told(effects: list[Effect]) -> list[tuple[bytes, ...]]:
    return [each.sites for each in controls(effects) if isinstance(each, Links)]


def advance(effects: list[Effect]) -> Advance:
    (job,) = [each for each in effects if isinstance(each, Advance)]
    return job


def advances(effects: list[Effect]) -> bool:
    return any(isinstance(each, Advance) for each in effects)


def rested(result: AdvanceResult | None = None, **changes: Any) -> SyncSession:
    """Return a session that has resumed its epoch after the peer's hello and finished its first scan."""
    session = SyncSession(replace(GREETING, **changes), PEER)
    session.start(LinkState(OutboundStream(EPOCH, 0, b"", (), 0), None), NOW)
    session.control_untrusted(wire(HELLO), NOW)
    session.advanced(result or AdvanceResult(0, (), False, (), seen_to=5), NOW)
    return session


def in_flight(each: Staged, data: bytes) -> SyncSession:
    return rested(AdvanceResult(0, (StagedFrame(each, data),), False, (), seen_to=5))


def with_links(session: SyncSession) -> SyncSession:
    """Deliver the peer's first list of connections, which watermarks wait for."""
    session.control_untrusted(wire(Links(())), NOW)
    session.advanced(AdvanceResult(0, (), False, None, seen_to=5), NOW)
    return session


# --- Links.


def test_links_are_reported_after_the_hello_even_if_empty() -> None:
    session = SyncSession(GREETING, PEER)
    session.linked([THIRD, PEER, FOURTH], NOW)
    effects = session.start(LinkState(OutboundStream(EPOCH, 0, b"", (), 0), None), NOW)
    assert told(effects) == []
    effects = session.control_untrusted(wire(HELLO), NOW)
    assert told(effects) == [(THIRD, FOURTH)]
    alone = SyncSession(GREETING, PEER)
    alone.start(LinkState(OutboundStream(EPOCH, 0, b"", (), 0), None), NOW)
    assert told(alone.control_untrusted(wire(HELLO), NOW)) == [()]


def test_link_changes_are_reported_at_most_once_a_second() -> None:
    session = rested()
    assert told(session.linked([THIRD], NOW + LINKS_MS)) == [(THIRD,)]
    assert told(session.linked([THIRD], NOW + 2 * LINKS_MS)) == []
    assert told(session.linked([THIRD, FOURTH], NOW + 2 * LINKS_MS)) == [(THIRD, FOURTH)]
    later = NOW + 3 * LINKS_MS
    assert told(session.linked([FOURTH], later - 1)) == []
    assert session.next_timer() == later
    assert told(session.linked([], later - 1)) == []
    assert told(session.timer(later)) == [()]
    assert told(session.timer(later + LINKS_MS)) == []


def test_the_list_of_links_is_truncated_to_the_limit() -> None:
    session = rested()
    sites = [number.to_bytes(16, "big") for number in range(LINKED_SITES + 1)]
    assert told(session.linked(sites, NOW + LINKS_MS)) == [tuple(sites[:LINKED_SITES])]


# --- Timing of delayed offers.


def offer_rounds(*, first, writing_s, watched_s):
    """Let the log grow by one event a second, and then pause. Return what becomes due, by the second."""
    delay, due = OfferDelay(first=first), {}
    for second in range(watched_s + 1):
        if delay.end_if_due(NOW + 1000 * second):
            due[second] = delay.due_to
        position = min(second, writing_s) + 1
        delay.log_scanned(position, NOW + 1000 * second, waiting=delay.due_to < position, more=False)
    return due


def test_late_events_wait_for_the_next_offer_round() -> None:
    assert offer_rounds(first=True, writing_s=60, watched_s=60) == {30: 16, 60: 46}


def test_one_side_offers_first_and_the_other_waits_longer() -> None:
    assert offer_rounds(first=False, writing_s=120, watched_s=120) == {120: 61}
    for site, pause_ms in (b"a" * 16, 2_000), (b"z" * 16, 8_000):
        session = rested(AdvanceResult(0, (), False, (), seen_to=5, waiting=True), site=site)
        assert session.timer(NOW + pause_ms - 1) == []
        assert advance(session.timer(NOW + pause_ms)).offer_to == 5


def test_a_pause_in_the_log_ends_the_delay() -> None:
    assert offer_rounds(first=True, writing_s=3, watched_s=60) == {5: 4}


def test_the_offer_timer_stops_when_no_events_wait() -> None:
    session = rested(AdvanceResult(0, (), False, (), seen_to=5, waiting=True))
    session.log_grew(NOW)
    session.advanced(AdvanceResult(0, (), False, (), seen_to=9), NOW)
    assert advance(session.timer(NOW + OFFER_WAIT_MS)).offer_to == 0  # a cycle


def test_a_job_without_a_scan_leaves_the_offer_delay_unchanged() -> None:
    session = rested(AdvanceResult(0, (), False, (), seen_to=5, waiting=True))
    session.log_grew(NOW)
    session.advanced(AdvanceResult(0, (), False, ()), NOW)
    assert advance(session.timer(NOW + OFFER_WAIT_MS)).offer_to == 5


def test_jobs_carry_the_peers_links_and_a_lost_link_starts_one() -> None:
    session = rested()
    assert session.peer_links is None
    job = advance(session.control_untrusted(wire(Links((THIRD, FOURTH))), NOW))
    assert job.linked == {THIRD, FOURTH}
    session.advanced(AdvanceResult(0, (), False, (), seen_to=5), NOW)
    assert advance(session.control_untrusted(wire(Links((FOURTH,))), NOW)).linked == {FOURTH}
    session.advanced(AdvanceResult(0, (), False, (), seen_to=5), NOW)
    assert not advances(session.control_untrusted(wire(Links((THIRD, FOURTH))), NOW))
    assert session.peer_links == {THIRD, FOURTH}


def test_hurry_makes_all_offers_due() -> None:
    session = rested(AdvanceResult(0, (), False, (), seen_to=5, waiting=True))
    assert advance(session.hurry(NOW)).offer_to == EVERYTHING
    assert advance(session.advanced(AdvanceResult(0, (), True, (), seen_to=7), NOW)).offer_to == EVERYTHING
    session.advanced(AdvanceResult(0, (), False, (), seen_to=7), NOW)
    assert advance(session.log_grew(NOW)).offer_to == 7, "what comes later is gathered again"


# --- Acks of offers.


def test_the_ack_of_an_offer_settles_it_with_what_is_wanted() -> None:
    job = advance(in_flight(AN_OFFER, OFFERED).control_untrusted(ack(AN_OFFER, wanted=(0, 1)), NOW))
    assert job.settled == (Settlement(1, AN_OFFER.digest, (), (0, 1)),)


@pytest.mark.parametrize(
    ("each", "data", "changes"),
    [
        (AN_OFFER, OFFERED, {"wanted": None}),
        (AN_OFFER, OFFERED, {"wanted": (2,)}),
        (AN_OFFER, OFFERED, {"rejected": (0,)}),
        (A_BATCH, BATCH, {"wanted": ()}),
        (A_BATCH, BATCH, {"wanted": (0,)}),
    ],
)
def test_a_mismatched_ack_closes_the_connection_and_settles_nothing(
    each: Staged, data: bytes, changes: dict[str, Any]
) -> None:
    effects = in_flight(each, data).control_untrusted(ack(each, **changes), NOW)
    assert isinstance(effects[-1], Close)
    assert effects[-1].code is CloseCode.PROTOCOL_ERROR
    assert not advances(effects)


# --- Watermarks.


def test_blocked_watermarks_are_retried_after_an_ack() -> None:
    session = with_links(in_flight(AN_OFFER, OFFERED))
    at = NOW + 1_000
    assert advance(session.log_grew(at)).watermarks
    session.advanced(AdvanceResult(0, (), False, None, seen_to=5), at)
    assert session.next_timer() is not None
    assert not advances(session.timer(at + 1))
    assert advance(session.control_untrusted(ack(AN_OFFER), at + 1)).watermarks


def entries(at: int) -> tuple[WatermarkEntry, ...]:
    return tuple(WatermarkEntry(site, "main", "notes", at, 0) for site in (OWN, PEER, THIRD, FOURTH))


def told_of(effects: list[Effect]) -> set[bytes]:
    return {entry.site for each in controls(effects) if isinstance(each, Watermarks) for entry in each.entries}


def told_when_it_grew(session: SyncSession, at: int) -> set[bytes]:
    assert advance(session.log_grew(at)).watermarks
    return told_of(session.advanced(AdvanceResult(0, (), False, entries(at), seen_to=5), at))


def told_by_timer(session: SyncSession, at: int, marks: int) -> set[bytes]:
    assert session.next_timer() == at
    assert advance(session.timer(at)).watermarks
    return told_of(session.advanced(AdvanceResult(0, (), False, entries(marks), seen_to=5), at))


def test_watermarks_of_direct_sites_wait_for_a_pause_in_writes() -> None:
    session = rested()
    session.control_untrusted(wire(Links((THIRD,))), NOW)
    session.advanced(AdvanceResult(0, (), False, (), seen_to=5), NOW)
    assert told_when_it_grew(session, NOW + 1_000) == {FOURTH}
    assert told_when_it_grew(session, NOW + 2_000) == {FOURTH}
    assert told_by_timer(session, NOW + 2_000 + IDLE_WATERMARKS_MS, NOW + 2_000) == {OWN, PEER, THIRD}


def test_deferred_watermarks_are_sent_despite_continuous_writes() -> None:
    session = rested()
    session.control_untrusted(wire(Links((THIRD,))), NOW)
    session.advanced(AdvanceResult(0, (), False, (), seen_to=5), NOW)
    for at in range(NOW + 1_000, NOW + 1_000 + QUIET_WATERMARKS_MS, 1_000):
        assert told_when_it_grew(session, at) == {FOURTH}
    last = NOW + 1_000 + QUIET_WATERMARKS_MS
    assert told_when_it_grew(session, last) == {OWN, PEER, THIRD, FOURTH}
    session.control_untrusted(wire(Links(())), last)
    session.advanced(AdvanceResult(0, (), False, (), seen_to=5), last)
    assert told_when_it_grew(session, last + 1_000) == {THIRD, FOURTH}, "the peer lost its link to the third"


def test_deferred_watermarks_are_sent_without_further_input() -> None:
    session = with_links(rested())
    at = NOW + 1_000
    entry = WatermarkEntry(OWN, "main", "notes", at, 0)
    for _ in range(20):
        at += 30_000
        job = advance(session.timer(at))
        if Watermarks in map(type, controls(session.advanced(AdvanceResult(0, (), False, (entry,), seen_to=5), at))):
            assert job.watermarks
            return
    raise AssertionError("it is never told")


# --- A restored node.


def test_a_node_that_lost_part_of_its_stream_requests_everything() -> None:
    session = SyncSession(GREETING, PEER)
    session.start(LinkState(OutboundStream(EPOCH, 0, b"", (), 0), None), NOW)
    more = replace(HELLO, inbound=Inbound(EPOCH, 3, b"d" * 32))
    effects = session.control_untrusted(wire(more), NOW)
    assert RolledBack(None, everything=True) in effects


@pytest.mark.parametrize(("last_no", "lost"), [(1, True), (2, False)])
def test_lost_frames_are_detected_in_earlier_epochs(last_no: int, lost: bool) -> None:
    session = SyncSession(GREETING, PEER)
    stream = OutboundStream(b"another.", 0, b"", (), 0)
    session.start(LinkState(stream, None, past_epochs={EPOCH: last_no}), NOW)
    more = replace(HELLO, inbound=Inbound(EPOCH, 3, b"d" * 32))
    assert (RolledBack(None, everything=True) in session.control_untrusted(wire(more), NOW)) is lost
