"""One session against a scripted peer: frames sent, their order, and protocol errors (protocol §8)."""

import zlib
from typing import Any

import pytest
from msgspec.structs import replace

from meshnode.codec import cbor
from meshnode.codec.framing import FrameReader, frame
from meshnode.errors import CloseCode
from meshnode.limits import (
    BATCH_BYTES,
    BATCH_EVENTS,
    COMMIT_EVENTS,
    CYCLE_MS,
    GENESIS_REWIND_MS,
    LIVE_FRAMES,
    REQUESTS_PER_PEER,
    SKEW_MS,
    WINDOW_FRAMES,
)
from meshnode.model.hlc import Hlc
from meshnode.sync.effects import (
    Advance,
    Answer,
    Close,
    Commit,
    Effect,
    Introduced,
    NewEpoch,
    Notice,
    PeerBye,
    PeerHello,
    PeerWatermarks,
    Resend,
    RolledBack,
    SendControl,
    SendEvents,
)
from meshnode.sync.handshake import HelloInfo
from meshnode.sync.session import SyncSession
from meshnode.wire.frame_decoder import decode_control_untrusted, decode_events_untrusted
from meshnode.wire.frames import (
    FEATURES,
    Ack,
    After,
    BatchFrame,
    Bye,
    Frame,
    Hello,
    Inbound,
    Introduce,
    Links,
    Live,
    Nak,
    Open,
    Request,
    WatermarkEntry,
    Watermarks,
    digest,
    encode_frame,
)
from meshnode.wire.stream_state import (
    AdoptEpoch,
    AdvanceResult,
    CommitResult,
    InboundStream,
    LinkState,
    OutboundStream,
    PeerWatermark,
    Settlement,
    Staged,
    StagedFrame,
    StoredAck,
)

NOW = 1_800_000_000_000
OWN, PEER, THIRD = b"o" * 16, b"p" * 16, b"t" * 16
EPOCH, NEXT_EPOCH, PEER_EPOCH = b"epoch--1", b"epoch--2", b"peer-epo"
GREETING = HelloInfo(site=OWN, name="own", software="test", boot=bytes(8))

BACKLOG_FRAMES = WINDOW_FRAMES - LIVE_FRAMES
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
    inbound=None,
    max_hlc={},
)


def wire(message: Frame) -> bytes:
    return frame(encode_frame(message))


def hello(**changes: Any) -> bytes:
    return wire(replace(HELLO, **changes))


def staged(no: int, epoch: bytes = EPOCH, events: int = 1) -> StagedFrame:
    data = encode_frame(BatchFrame(epoch=epoch, no=no, clock={}, events=[b"event"] * events))
    return StagedFrame(Staged(no, digest(data), events), data)


def ack(each: StagedFrame, epoch: bytes = EPOCH, **changes: Any) -> bytes:
    base = Ack(
        epoch=epoch,
        no=each.staged.no,
        digest=each.staged.digest,
        hlc=Hlc(NOW, 0),
        rejected=(),
        held=0,
        dropped=0,
    )
    return wire(replace(base, **changes))


def batch(no: int, epoch: bytes = PEER_EPOCH, events: tuple[bytes, ...] = (b"x",)) -> bytes:
    return wire(BatchFrame(epoch=epoch, no=no, clock={}, events=list(events)))


def controls(effects: list[Effect]) -> list[Frame]:
    reader = FrameReader()
    data = b"".join(effect.data for effect in effects if isinstance(effect, SendControl))
    return [decode_control_untrusted(each) for each in reader.feed(data)]


def sent_events(effects: list[Effect]) -> list[Frame]:
    reader = FrameReader()
    data = b"".join(effect.data for effect in effects if isinstance(effect, SendEvents))
    return [decode_events_untrusted(each) for each in reader.feed(data)]


def jobs(effects: list[Effect]) -> list[Effect]:
    return [each for each in effects if isinstance(each, Advance | Resend | NewEpoch | Answer | Commit)]


def only(kind: type[Any], effects: list[Effect]) -> Any:
    found = [each for each in effects if isinstance(each, kind)]
    assert len(found) == 1, effects
    return found[0]


def started(state: LinkState | None = None, **changes: Any) -> SyncSession:
    """Return a session that has read the peer's hello."""
    session = SyncSession(GREETING, PEER)
    session.start(state or LinkState(None, None), NOW)
    session.control_untrusted(hello(**changes), NOW)
    return session


def resumed(*frames: StagedFrame) -> SyncSession:
    """Return a resumed session that has resent these frames and has nothing else to stage."""
    state = LinkState(OutboundStream(EPOCH, 0, b"", tuple(each.staged for each in frames), 0), None)
    session = SyncSession(GREETING, PEER)
    session.start(state, NOW)
    session.control_untrusted(hello(inbound=Inbound(EPOCH, 1, b"")) + wire(Links(())), NOW)
    if frames:
        session.resent(frames, NOW)
    session.advanced(AdvanceResult(0, (), False, ()), NOW)
    return session


def closes(effects: list[Effect]) -> CloseCode:
    assert isinstance(effects[-1], Close), effects
    return effects[-1].code


# --- Hello.


def test_hello_is_first_and_nothing_else_is_sent_before_the_peers() -> None:
    session = SyncSession(GREETING, PEER)
    assert session.control_untrusted(b"", NOW) == []
    effects = session.start(LinkState(None, InboundStream(PEER_EPOCH, 3, b"d" * 32), requests=(b"\xa0",)), NOW)
    own = controls(effects)
    assert len(effects) == 1
    assert isinstance(own[0], Hello)
    assert own[0].inbound == Inbound(PEER_EPOCH, 3, b"d" * 32)
    assert session.log_grew(NOW) == []
    assert session.timer(NOW + CYCLE_MS) == []


def test_introduce_goes_before_the_hello() -> None:
    session = SyncSession(replace(GREETING, introduce=(b"record",)), PEER)
    own = controls(session.start(LinkState(None, None), NOW))
    assert [type(each) for each in own] == [Introduce, Hello]


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (hello(site=THIRD), CloseCode.PROTOCOL_ERROR),
        (hello(scope=("bad",)), CloseCode.PROTOCOL_ERROR),
        (frame(cbor.encode({"t": "hello", "v": 2})), CloseCode.VERSION),
        (wire(Bye(code=0, reason="")), CloseCode.PROTOCOL_ERROR),
        (frame(b"\xff"), CloseCode.PROTOCOL_ERROR),
        (b"\xff\xff\xff\xff", CloseCode.LIMIT),
        (hello() + hello(), CloseCode.PROTOCOL_ERROR),
        (hello() + wire(Introduce(records=())), CloseCode.PROTOCOL_ERROR),
    ],
)
def test_invalid_hellos_close_the_connection(data: bytes, code: CloseCode) -> None:
    session = SyncSession(GREETING, PEER)
    session.start(LinkState(None, None), NOW)
    assert closes(session.control_untrusted(data, NOW)) == code
    assert session.closed
    assert session.control_untrusted(hello(), NOW) == []


def test_unknown_keys_of_a_hello_are_ignored() -> None:
    session = SyncSession(GREETING, PEER)
    session.start(LinkState(None, None), NOW)
    value = cbor.decode_untrusted(encode_frame(HELLO))
    assert isinstance(value, dict)
    effects = session.control_untrusted(frame(cbor.encode({**value, "later": [1]})), NOW)
    assert only(PeerHello, effects).hello.name == "peer"


def test_a_clock_offset_of_a_minute_is_reported() -> None:
    for offset, noticed in ((59_999, False), (60_000, True), (-60_000, True)):
        session = SyncSession(GREETING, PEER)
        session.start(LinkState(None, None), NOW)
        effects = session.control_untrusted(hello(wall=NOW + offset), NOW)
        assert only(PeerHello, effects).clock_offset_ms == offset
        assert any(isinstance(each, Notice) and each.kind == "clock-offset" for each in effects) is noticed


def test_skewed_hlcs_are_ignored_with_a_notice() -> None:
    session = SyncSession(GREETING, PEER)
    session.start(LinkState(None, None), NOW)
    limit, beyond = Hlc(NOW + SKEW_MS, 0), Hlc(NOW + SKEW_MS + 1, 0)
    effects = session.control_untrusted(hello(hlc=beyond, max_hlc={OWN: beyond, PEER: limit}), NOW)
    read = only(PeerHello, effects).hello
    assert read.hlc == Hlc(0, 0)
    assert read.max_hlc == {PEER: limit}
    assert only(Notice, effects).kind == "skew"
    assert not any(isinstance(each, RolledBack) for each in effects)


def test_a_later_event_of_our_own_shows_that_we_were_restored() -> None:
    known, later = Hlc(NOW, 4), Hlc(NOW, 5)
    for claimed, restored in ((known, False), (later, True)):
        session = SyncSession(GREETING, PEER)
        session.start(LinkState(None, None, max_hlc=((OWN, known),)), NOW)
        effects = session.control_untrusted(hello(max_hlc={OWN: claimed}), NOW)
        assert [each.claimed for each in effects if isinstance(each, RolledBack)] == [later] * restored


def test_a_restore_is_detected_once_a_slow_clock_is_corrected() -> None:
    for known, restored in ((Hlc(NOW, 4), True), (Hlc(NOW + SKEW_MS + 5, 1), False)):
        session = SyncSession(GREETING, PEER)
        session.start(LinkState(None, None, max_hlc=((OWN, known),)), NOW)
        beyond = Hlc(NOW + SKEW_MS + 5, 0)
        effects = session.control_untrusted(hello(max_hlc={OWN: beyond}), NOW) + session.timer(NOW + 4)
        assert not any(isinstance(each, RolledBack) for each in effects)
        effects = session.timer(NOW + 5) + session.timer(NOW + 6)
        assert [each.claimed for each in effects if isinstance(each, RolledBack)] == [beyond] * restored


def test_a_non_member_may_send_only_one_introduce() -> None:
    session = SyncSession(GREETING, PEER, admitted=False)
    effects = session.control_untrusted(wire(Introduce(records=(b"r",))) + hello(), NOW)
    assert effects == [Introduced((b"r",))]
    effects = session.start(LinkState(None, None), NOW)
    assert isinstance(controls(effects)[0], Hello)
    assert only(PeerHello, effects).hello.site == PEER
    stranger = SyncSession(GREETING, PEER, admitted=False)
    assert closes(stranger.control_untrusted(hello(), NOW)) == CloseCode.NOT_A_MEMBER


def test_event_frames_that_overtake_the_hello_wait_for_it() -> None:
    session = SyncSession(GREETING, PEER)
    session.start(LinkState(None, None), NOW)
    early = wire(Open(epoch=PEER_EPOCH, next=1)) + b"".join(batch(no) for no in range(1, WINDOW_FRAMES + 1))
    assert session.events_untrusted(early, NOW) == []
    commit = only(Commit, session.control_untrusted(hello(), NOW))
    assert [each.no for each in commit.frames] == list(range(1, WINDOW_FRAMES + 1))
    greedy = SyncSession(GREETING, PEER)
    greedy.start(LinkState(None, None), NOW)
    assert closes(greedy.events_untrusted(early + batch(WINDOW_FRAMES + 1), NOW)) == CloseCode.LIMIT


# --- Sending.


def test_a_first_contact_opens_an_epoch_at_genesis_and_stages() -> None:
    session = SyncSession(GREETING, PEER)
    session.start(LinkState(None, None), NOW)
    assert only(NewEpoch, session.control_untrusted(hello(), NOW)) == NewEpoch(None, "genesis")
    effects = session.epoch_opened(OutboundStream(EPOCH, 0, b"", (), 0), NOW)
    assert sent_events(effects) == [Open(epoch=EPOCH, next=1)]
    assert only(Advance, effects).room == BACKLOG_FRAMES
    effects = session.advanced(AdvanceResult(0, (staged(1), staged(2)), True), NOW)
    assert [each.no for each in sent_events(effects)] == [1, 2]  # type: ignore[union-attr]
    assert only(Advance, effects).room == BACKLOG_FRAMES - 2


def test_a_matching_hello_resends_unsettled_frames_and_settles_nothing() -> None:
    frames = (staged(1), staged(2))
    state = LinkState(OutboundStream(EPOCH, 0, b"", tuple(each.staged for each in frames), 0), None)
    session = SyncSession(GREETING, PEER)
    session.start(state, NOW)
    effects = session.control_untrusted(hello(inbound=Inbound(EPOCH, 3, frames[1].staged.digest)), NOW)
    assert sent_events(effects) == [Open(epoch=EPOCH, next=1)]
    assert only(Resend, effects) == Resend(EPOCH, 1)
    effects = session.resent(frames, NOW)
    assert [effect.data for effect in effects if isinstance(effect, SendEvents)] == [
        frame(each.cbor) for each in frames
    ]
    assert session.in_flight == 2


def test_an_ack_settles_the_oldest_frame_and_only_that() -> None:
    first, second = staged(1), staged(2)
    session = resumed(first, second)
    job = only(Advance, session.control_untrusted(ack(first, rejected=(0,)), NOW))
    assert job.settled == (Settlement(1, first.staged.digest, (0,)),)
    assert not job.retry
    assert session.in_flight == 1


def test_late_and_earlier_acks_are_no_ops() -> None:
    first, second = staged(1), staged(2)
    session = resumed(first, second)
    session.control_untrusted(ack(first), NOW)
    assert jobs(session.control_untrusted(ack(first), NOW)) == []
    assert session.in_flight == 1
    state = LinkState(OutboundStream(EPOCH, 0, b"", (), 0), None, past_epochs={NEXT_EPOCH: 1})
    earlier = started(state, inbound=Inbound(EPOCH, 1, b""))
    assert not earlier.control_untrusted(ack(first, NEXT_EPOCH), NOW)


@pytest.mark.parametrize(
    "forged",
    [
        {"digest": b"f" * 32},
        {"no": 2},
        {"no": 9},
        {"epoch": b"neverour"},
        {"rejected": (1,)},
    ],
)
def test_any_other_ack_is_a_protocol_error_that_changes_nothing(forged: dict[str, Any]) -> None:
    session = resumed(staged(1), staged(2))
    effects = session.control_untrusted(ack(staged(1), **forged), NOW)
    assert closes(effects) == CloseCode.PROTOCOL_ERROR
    assert jobs(effects) == []


def test_a_nak_resends_from_the_expected_frame() -> None:
    frames = [staged(no) for no in (1, 2, 3)]
    session = resumed(*frames)
    job = only(Resend, session.control_untrusted(wire(Nak(epoch=EPOCH, expected=2, reason="gap")), NOW))
    assert job == Resend(EPOCH, 2)
    assert len(sent_events(session.resent(tuple(frames[1:]), NOW))) == 2


def test_a_nak_outside_the_staged_frames_starts_a_new_epoch() -> None:
    first, second = staged(1), staged(2)
    for expected, at in ((1, "genesis"), (0, "genesis"), (3, "settled"), (2, None)):
        session = resumed(first, second)
        session.control_untrusted(ack(first), NOW)
        session.advanced(AdvanceResult(1, (), False), NOW)
        found = jobs(session.control_untrusted(wire(Nak(epoch=EPOCH, expected=expected, reason="gap")), NOW))
        assert found == ([Resend(EPOCH, 2)] if at is None else [NewEpoch(EPOCH, at)])  # type: ignore[arg-type]


@pytest.mark.parametrize("expected", [0, 10])
def test_naks_force_one_epoch_a_second_while_nothing_settles(expected: int) -> None:
    """Each new epoch stages a window of frames, so a peer must not be able to force them faster."""
    session = resumed(staged(1))
    nak = wire(Nak(epoch=EPOCH, expected=expected, reason="never"))
    assert isinstance(jobs(session.control_untrusted(nak, NOW))[0], NewEpoch)
    session.epoch_opened(OutboundStream(NEXT_EPOCH, 0, b"", (), 0), NOW)
    session.advanced(AdvanceResult(0, (staged(1, NEXT_EPOCH),), False), NOW)
    nak = wire(Nak(epoch=NEXT_EPOCH, expected=expected, reason="never"))
    assert jobs(session.control_untrusted(nak, NOW + 1)) == []
    assert jobs(session.timer(NOW + 999)) == []
    assert isinstance(jobs(session.timer(NOW + 1_000))[0], NewEpoch)


def test_a_nak_of_another_epoch_changes_nothing() -> None:
    session = resumed(staged(1))
    assert session.control_untrusted(wire(Nak(epoch=PEER_EPOCH, expected=0, reason="")), NOW) == []


def test_a_second_rewind_within_a_minute_pauses_the_event_stream() -> None:
    state = LinkState(OutboundStream(EPOCH, 7, b"d" * 32, (), NOW - 10_000), None)
    session = SyncSession(GREETING, PEER)
    session.start(state, NOW)
    effects = session.control_untrusted(hello(), NOW)
    assert jobs(effects) == []
    assert sent_events(effects) == []
    assert jobs(session.log_grew(NOW)) == []
    due = session.next_timer()
    assert due is not None
    assert jobs(session.timer(NOW - 10_000 + GENESIS_REWIND_MS - 1)) == []
    assert only(NewEpoch, session.timer(NOW - 10_000 + GENESIS_REWIND_MS)) == NewEpoch(EPOCH, "genesis")


def test_the_window_is_never_exceeded_and_acks_open_it() -> None:
    frames = [staged(no) for no in range(1, WINDOW_FRAMES + 1)]
    session = resumed(*frames)
    assert jobs(session.log_grew(NOW)) == []
    job = only(Advance, session.control_untrusted(ack(frames[0]), NOW))
    assert job.room + job.live_room == 1


def test_acks_that_come_while_a_job_runs_are_settled_together() -> None:
    frames = [staged(no) for no in (1, 2, 3)]
    session = resumed(*frames)
    assert len(jobs(session.control_untrusted(ack(frames[0]), NOW))) == 1
    assert jobs(session.control_untrusted(ack(frames[1]) + ack(frames[2]), NOW)) == []
    assert [each.no for each in only(Advance, session.advanced(AdvanceResult(1, (), False), NOW)).settled] == [2, 3]


def test_a_new_filter_discards_staged_frames() -> None:
    state = LinkState(OutboundStream(EPOCH, 0, b"", (staged(1).staged,), 0), None)
    session = started(state, inbound=Inbound(EPOCH, 1, b""))
    assert only(NewEpoch, session.resent(None, NOW)) == NewEpoch(EPOCH, "settled")
    effects = session.epoch_opened(OutboundStream(NEXT_EPOCH, 0, b"", (), 0), NOW)
    assert sent_events(effects) == [Open(epoch=NEXT_EPOCH, next=1)]
    session.advanced(AdvanceResult(0, (), False), NOW)
    assert session.control_untrusted(ack(staged(1)), NOW) == []  # a late ack for the previous epoch


def test_opting_out_discards_at_once_and_opting_in_stages_what_the_store_queued() -> None:
    session = resumed(staged(1))
    assert only(NewEpoch, session.policy_changed(NOW, widened=False)).at == "settled"
    session = resumed(staged(1))
    assert only(Advance, session.policy_changed(NOW, widened=True)).room == BACKLOG_FRAMES - 1
    session = resumed()
    assert only(Advance, session.policy_changed(NOW, widened=False)).room == BACKLOG_FRAMES


def test_an_ack_that_comes_while_its_epoch_is_replaced_settles_nothing_in_the_new_one() -> None:
    session = resumed(staged(1))
    assert only(NewEpoch, session.policy_changed(NOW, widened=False)) == NewEpoch(EPOCH, "settled")
    assert jobs(session.control_untrusted(ack(staged(1)), NOW)) == []
    effects = session.epoch_opened(OutboundStream(NEXT_EPOCH, 0, b"", (), 0), NOW)
    assert only(Advance, effects).settled == ()


def test_a_node_that_may_not_publish_sends_no_event_frame_until_it_may() -> None:
    session = SyncSession(GREETING, PEER)
    session.publish(False, NOW)
    session.start(LinkState(None, None), NOW)
    assert jobs(session.control_untrusted(hello(), NOW)) == []
    assert jobs(session.log_grew(NOW)) == []
    assert only(NewEpoch, session.publish(True, NOW)) == NewEpoch(None, "genesis")


def test_paused_publishing_resumes_in_the_same_epoch() -> None:
    first, second = staged(1), staged(2)
    session = resumed(first, second)
    session.publish(False, NOW)
    job = only(Advance, session.control_untrusted(ack(first), NOW))
    assert job.room == 0
    session.advanced(AdvanceResult(1, (), True), NOW)
    assert jobs(session.log_grew(NOW)) == []
    assert only(Resend, session.publish(True, NOW)) == Resend(EPOCH, 2)


def test_unreadable_outbound_state_stops_sending_but_not_receiving() -> None:
    session = SyncSession(GREETING, PEER)
    effects = session.start(LinkState(None, None, outbound_fault="cursor unreadable"), NOW)
    assert only(Notice, effects) == Notice("unreadable-state", "cursor unreadable")
    assert jobs(session.control_untrusted(hello(), NOW)) == []
    effects = session.events_untrusted(wire(Open(epoch=PEER_EPOCH, next=1)) + batch(1), NOW)
    assert only(Commit, effects).adopt == AdoptEpoch(PEER_EPOCH, 1)


def test_rejected_events_are_retried_every_thirty_seconds() -> None:
    session = resumed()
    due = session.next_timer()
    assert due == NOW + CYCLE_MS
    assert jobs(session.timer(due - 1)) == []
    assert only(Advance, session.timer(due)).retry


def test_a_new_event_triggers_a_retry_of_rejected_ones() -> None:
    frames = [staged(1)]
    session = resumed(*frames)
    session.control_untrusted(ack(frames[0], rejected=(0,)), NOW)
    session.advanced(AdvanceResult(1, (), False), NOW)
    assert only(Advance, session.log_grew(NOW)).retry
    # After a second rejection, the retry is delayed.
    session.advanced(AdvanceResult(1, (staged(2),), False), NOW)
    session.control_untrusted(ack(staged(2), rejected=(0,)), NOW)
    session.advanced(AdvanceResult(2, (), False), NOW)
    assert not only(Advance, session.log_grew(NOW + 1)).retry


def test_a_stream_taken_over_by_another_connection_closes_this_one() -> None:
    session = resumed(staged(1))
    session.log_grew(NOW)
    assert closes(session.advanced(None, NOW)) == CloseCode.DUPLICATE
    session = started()
    session.events_untrusted(wire(Open(epoch=PEER_EPOCH, next=1)), NOW)
    assert closes(session.committed(None, NOW)) == CloseCode.DUPLICATE


# --- Requests, watermarks, bye.


def test_requests_are_sent_once_and_answered_in_order() -> None:
    ours = encode_frame(Request(id=b"request1", what="site", site=THIRD))
    session = SyncSession(GREETING, PEER)
    session.start(LinkState(None, None, requests=(ours,)), NOW)
    assert frame(ours) in [
        each.data for each in session.control_untrusted(hello(), NOW) if isinstance(each, SendControl)
    ]
    assert session.requests([ours], NOW) == []
    session.epoch_opened(OutboundStream(EPOCH, 0, b"", (), 0), NOW)
    theirs = [Request(id=bytes([no]) * 8, what="table", schema="*", table="*") for no in range(2)]
    session.control_untrusted(b"".join(map(wire, theirs)), NOW)
    assert only(Answer, session.advanced(AdvanceResult(0, (), False), NOW)).request == theirs[0]
    assert only(Answer, session.answer_stored(True, NOW)).request == theirs[1]
    effects = session.answer_stored(False, NOW)
    assert only(Notice, effects).kind == "request-limit"


def test_a_flood_of_requests_is_bounded() -> None:
    session = started()
    flood = [wire(Request(id=no.to_bytes(8, "big"), what="site", site=THIRD)) for no in range(REQUESTS_PER_PEER + 1)]
    assert not session.control_untrusted(b"".join(flood[:-1]), NOW)
    assert only(Notice, session.control_untrusted(flood[-1], NOW)).kind == "request-limit"


def test_changed_watermarks_are_sent_once_everything_is_staged() -> None:
    session = resumed()
    entry = WatermarkEntry(b"r" * 16, "main", "notes", NOW, 1)  # those of a relayed author are not postponed
    job = only(Advance, session.log_grew(NOW + 1_000))
    assert job.watermarks
    told = controls(session.advanced(AdvanceResult(4, (), False, (entry,)), NOW + 1_000))
    assert told == [Watermarks(after=After(EPOCH, 0), entries=(entry,))]
    session.log_grew(NOW + 2_000)
    assert controls(session.advanced(AdvanceResult(4, (), False, (entry,)), NOW + 2_000)) == []


def test_watermarks_of_the_peer_are_kept_as_evidence() -> None:
    session = resumed()
    good = WatermarkEntry(PEER, "main", "notes", NOW, 1)
    bad = WatermarkEntry(PEER, "main", "other", NOW + SKEW_MS + 2, 1)
    effects = session.control_untrusted(wire(Watermarks(after=After(PEER_EPOCH, 0), entries=(good, bad))), NOW)
    assert session.peer_watermarks == {(PEER, "main", "notes"): PeerWatermark(Hlc(NOW, 1), NOW)}
    assert only(Notice, effects).kind == "skew"
    older = WatermarkEntry(PEER, "main", "notes", NOW - 1, 0)
    session.control_untrusted(wire(Watermarks(after=After(PEER_EPOCH, 0), entries=(older,))), NOW + 1)
    assert session.peer_watermarks == {(PEER, "main", "notes"): PeerWatermark(Hlc(NOW, 1), NOW)}


def test_a_skewed_watermark_applies_once_our_clock_is_corrected() -> None:
    session = resumed()
    session.events_untrusted(wire(Open(epoch=PEER_EPOCH, next=1)), NOW)
    session.committed(CommitResult(PEER_EPOCH, 1, ()), NOW)
    ahead = WatermarkEntry(THIRD, "main", "notes", NOW + SKEW_MS + 5, 0)
    told = session.control_untrusted(wire(Watermarks(after=After(PEER_EPOCH, 0), entries=(ahead,))), NOW)
    assert jobs(told) + jobs(session.timer(NOW + 4)) == []
    effects = session.timer(NOW + 5)
    assert only(PeerWatermarks, effects).entries == 1
    assert only(Commit, effects).claims == (ahead,)
    assert session.peer_watermarks == {(THIRD, "main", "notes"): PeerWatermark(Hlc(NOW + SKEW_MS + 5, 0), NOW + 5)}


def test_nothing_goes_to_a_peer_that_said_bye() -> None:
    session = resumed()
    assert session.control_untrusted(wire(Bye(code=10, reason="off")), NOW) == [PeerBye(10, "off")]
    assert session.log_grew(NOW) == []
    assert session.next_timer() is None


def test_bye_carries_the_reason() -> None:
    session = resumed()
    effects = session.send_bye(CloseCode.SHUTTING_DOWN, "off")
    assert controls(effects) == [Bye(code=10, reason="off")]
    assert closes(effects) == CloseCode.SHUTTING_DOWN


# --- Receiving.


def receiving(state: InboundStream | None = None) -> SyncSession:
    return started(LinkState(None, state))


def stored(no: int, epoch: bytes = PEER_EPOCH) -> StoredAck:
    return StoredAck(no, digest(batch(no, epoch)[4:]), b"\xa1" + bytes([no]))


def committed(*nos: int) -> CommitResult:
    return CommitResult(PEER_EPOCH, nos[-1] + 1 if nos else 1, tuple(stored(no) for no in nos))


def test_frames_are_committed_in_order_and_acknowledged_only_then() -> None:
    session = receiving()
    effects = session.events_untrusted(wire(Open(epoch=PEER_EPOCH, next=1)) + batch(1), NOW)
    job = only(Commit, effects)
    assert job.adopt == AdoptEpoch(PEER_EPOCH, 1)
    assert [each.no for each in job.frames] == [1]
    assert not any(isinstance(each, SendControl) for each in effects)
    assert session.events_untrusted(batch(2) + batch(3), NOW) == []
    effects = session.committed(committed(1), NOW)
    assert [each.data for each in effects if isinstance(each, SendControl)] == [frame(stored(1).cbor)]
    job = only(Commit, effects)
    assert job.adopt is None
    assert [each.no for each in job.frames] == [2, 3]


def test_commit_size_is_limited() -> None:
    session = receiving()
    third, whole = COMMIT_EVENTS // 3, COMMIT_EVENTS + 1
    sizes = (third, third, third, third, whole, 1, 1, 1)
    entry = WatermarkEntry(PEER, "main", "notes", NOW, 1)
    session.control_untrusted(wire(Watermarks(after=After(PEER_EPOCH, 4), entries=(entry,))), NOW)
    frames = [batch(no, events=(b"x",) * size) for no, size in enumerate(sizes, 1)]
    effects = session.events_untrusted(wire(Open(epoch=PEER_EPOCH, next=1)) + b"".join(frames), NOW)
    taken: list[list[int]] = []
    claimed: list[int] = []
    while effects:
        job = only(Commit, effects)
        taken.append([each.no for each in job.frames])
        if job.claims:
            claimed.append(job.frames[-1].no)
        effects = session.committed(committed(*taken[-1]), NOW)
        effects = [each for each in effects if isinstance(each, Commit)]
    assert taken == [[1, 2, 3], [4], [5], [6, 7, 8]]
    assert claimed == [4], "a claim counts once every frame before it is committed, and no sooner"


def test_uncommitted_bytes_are_counted_and_freed_on_close() -> None:
    session = SyncSession(GREETING, PEER)
    session.start(LinkState(None, None), NOW)
    frames = [batch(no, events=(b"x" * 1_000,)) for no in (1, 2, 3)]
    session.events_untrusted(wire(Open(epoch=PEER_EPOCH, next=1)) + frames[0], NOW)
    assert session.uncommitted_bytes > 1_000, "what overtook the hello counts too"
    session.control_untrusted(hello(), NOW)
    session.events_untrusted(frames[1] + frames[2] + frames[2], NOW)
    assert session.uncommitted_bytes == sum(map(len, frames)) - 3 * 4  # without the length prefixes
    session.committed(replace(committed(1), acks=(StoredAck(1, digest(frames[0][4:]), b"\xa0"),)), NOW)
    assert session.uncommitted_bytes == sum(map(len, frames[1:])) - 2 * 4
    session.events_untrusted(wire(Open(epoch=NEXT_EPOCH, next=1)), NOW)
    assert session.uncommitted_bytes == 0
    session.events_untrusted(batch(1, NEXT_EPOCH), NOW)
    session.send_bye(CloseCode.DONE, "")
    assert session.uncommitted_bytes == 0
    early = SyncSession(GREETING, PEER)
    early.start(LinkState(None, None), NOW)
    early.events_untrusted(frames[0], NOW)
    early.send_bye(CloseCode.DONE, "")
    assert early.uncommitted_bytes == 0


def test_a_live_frame_is_the_last_one_of_its_transaction() -> None:
    session = live_session()
    ahead = wire(Live(epoch=PEER_EPOCH, no=2, clock={}, events=[b"x"]))
    frames = wire(Open(epoch=PEER_EPOCH, next=1)) + batch(1) + ahead + batch(3) + batch(4)
    assert [each.no for each in only(Commit, session.events_untrusted(frames, NOW)).frames] == [1, 2]
    assert [each.no for each in only(Commit, session.committed(committed(1, 2), NOW)).frames] == [3, 4]


def test_large_events_count_for_many_in_a_transaction() -> None:
    session = receiving()
    large = b"x" * (BATCH_BYTES // BATCH_EVENTS * COMMIT_EVENTS)
    frames = wire(Open(epoch=PEER_EPOCH, next=1)) + batch(1, events=(large,)) + batch(2)
    assert [each.no for each in only(Commit, session.events_untrusted(frames, NOW)).frames] == [1]


def test_a_repeat_is_answered_with_the_stored_ack_byte_for_byte() -> None:
    session = receiving(InboundStream(PEER_EPOCH, 3, stored(2).digest, (stored(1), stored(2))))
    assert session.events_untrusted(batch(1), NOW) == [SendControl(frame(stored(1).cbor))]
    assert session.events_untrusted(batch(2), NOW) == [SendControl(frame(stored(2).cbor))]


def test_a_repeat_of_a_frame_that_is_not_on_disk_yet_waits_for_its_ack() -> None:
    session = receiving()
    session.events_untrusted(wire(Open(epoch=PEER_EPOCH, next=1)) + batch(1), NOW)
    assert session.events_untrusted(batch(1), NOW) == []
    assert session.committed(committed(1), NOW) == [SendControl(frame(stored(1).cbor))]


def test_there_is_one_nak_per_gap() -> None:
    session = receiving(InboundStream(PEER_EPOCH, 3, stored(2).digest, (stored(1), stored(2))))
    gap = Nak(epoch=PEER_EPOCH, expected=3, reason="frames are missing")
    assert controls(session.events_untrusted(batch(4), NOW)) == [gap]
    assert session.events_untrusted(batch(5) + batch(6), NOW) == []
    assert [each.no for each in only(Commit, session.events_untrusted(batch(3), NOW)).frames] == [3]
    again = controls(session.events_untrusted(batch(9), NOW))
    assert [each.expected for each in again] == [4]  # type: ignore[union-attr]


def test_a_repeat_with_another_digest_gets_a_nak_and_changes_nothing() -> None:
    session = receiving(InboundStream(PEER_EPOCH, 3, stored(2).digest, (stored(1), stored(2))))
    effects = session.events_untrusted(batch(2, events=(b"other",)), NOW)
    assert [each.expected for each in controls(effects)] == [3]  # type: ignore[union-attr]
    assert jobs(effects) == []


def test_a_frame_of_an_epoch_that_is_not_current_gets_a_nak_with_that_epoch() -> None:
    session = receiving(InboundStream(PEER_EPOCH, 3, stored(2).digest, (stored(2),)))
    effects = session.events_untrusted(batch(3, NEXT_EPOCH) + batch(4, NEXT_EPOCH), NOW)
    assert [(each.epoch, each.expected) for each in controls(effects)] == [(NEXT_EPOCH, 0)]  # type: ignore[union-attr]


def test_open_for_the_current_epoch_changes_nothing() -> None:
    session = receiving(InboundStream(PEER_EPOCH, 3, stored(2).digest, (stored(2),)))
    assert session.events_untrusted(wire(Open(epoch=PEER_EPOCH, next=9)), NOW) == []
    assert session._receiver.next_no == 3


def test_a_new_epoch_discards_queued_frames_of_the_previous_one() -> None:
    session = receiving()
    session.events_untrusted(wire(Open(epoch=PEER_EPOCH, next=1)) + batch(1), NOW)
    session.events_untrusted(batch(2) + wire(Open(epoch=NEXT_EPOCH, next=1)) + batch(1, NEXT_EPOCH), NOW)
    job = only(Commit, session.committed(committed(1), NOW))
    assert job.adopt == AdoptEpoch(NEXT_EPOCH, 1)
    assert [each.content.epoch for each in job.frames] == [NEXT_EPOCH]


def test_a_peer_that_ignores_the_window_is_stopped() -> None:
    session = receiving()
    window = b"".join(batch(no) for no in range(1, WINDOW_FRAMES + 1))
    effects = session.events_untrusted(wire(Open(epoch=PEER_EPOCH, next=1)) + window, NOW)
    assert not any(isinstance(each, Close) for each in effects)
    assert closes(session.events_untrusted(batch(WINDOW_FRAMES + 1), NOW)) == CloseCode.LIMIT


def test_bytes_may_arrive_in_any_chunks() -> None:
    session = receiving()
    data = wire(Open(epoch=PEER_EPOCH, next=1)) + batch(1)
    effects = [effect for byte in data for effect in session.events_untrusted(bytes([byte]), NOW)]
    assert [len(each.frames) for each in jobs(effects)] == [0]  # type: ignore[union-attr]
    assert [each.no for each in only(Commit, session.committed(committed(), NOW)).frames] == [1]


def test_a_repeat_with_another_digest_of_a_frame_that_is_not_on_disk_yet_gets_a_nak() -> None:
    session = receiving()
    session.events_untrusted(wire(Open(epoch=PEER_EPOCH, next=1)) + batch(1), NOW)
    again = controls(session.events_untrusted(batch(1, events=(b"other",)), NOW))
    assert [each.expected for each in again] == [2]  # type: ignore[union-attr]


def test_no_timer_is_set_while_busy_or_paused() -> None:
    session = resumed()
    session.log_grew(NOW)
    assert session.next_timer() is None
    session.advanced(AdvanceResult(0, (), False, ()), NOW)
    assert session.next_timer() == NOW + 1_000  # the watermarks
    session.publish(False, NOW)
    session.log_grew(NOW)
    assert session.next_timer() is None


def test_events_from_the_peer_are_scanned_after_a_delay() -> None:
    session = receiving()
    session.epoch_opened(OutboundStream(EPOCH, 0, b"", (), 0), NOW)
    session.advanced(AdvanceResult(0, (), False, ()), NOW)
    session.events_untrusted(wire(Open(epoch=PEER_EPOCH, next=1)) + batch(1), NOW)
    brought = replace(committed(1), added=True)
    assert jobs(session.committed(brought, NOW)) == []
    due = session.next_timer()
    assert due is not None
    assert NOW < due < NOW + CYCLE_MS
    assert len(jobs(session.timer(due))) == 1


def live_session(*frames: StagedFrame) -> SyncSession:
    """Return a `resumed` session after its first scan for live events."""
    session = SyncSession(GREETING, PEER)
    state = LinkState(OutboundStream(EPOCH, 0, b"", tuple(each.staged for each in frames), 0), None)
    session.start(state, NOW)
    session.control_untrusted(hello(inbound=Inbound(EPOCH, 1, b"")), NOW)
    if frames:
        session.resent(frames, NOW)
    session.advanced(AdvanceResult(0, (), False, (), 7), NOW)
    return session


def test_a_full_window_leaves_room_for_live_frames() -> None:
    frames = [staged(no) for no in range(1, WINDOW_FRAMES - LIVE_FRAMES + 1)]
    session = live_session(*frames)
    job = only(Advance, session.log_grew(NOW))
    assert (job.room, job.live_room, job.live_after) == (0, LIVE_FRAMES, 7)
    ahead = [replace(each, staged=replace(each.staged, live=True)) for each in map(staged, (7, 8))]
    assert len(sent_events(session.advanced(AdvanceResult(0, tuple(ahead), True, None, 9), NOW))) == LIVE_FRAMES
    assert jobs(session.log_grew(NOW)) == [], "the window is full"
    job = only(Advance, session.control_untrusted(ack(frames[0]), NOW))
    assert (job.room, job.live_room, job.live_after) == (1, 0, 9), "neither takes the other's part of the window"


def test_rejected_live_events_are_not_retried_by_a_cycle() -> None:
    first = staged(1)
    ahead = replace(first, staged=replace(first.staged, live=True))
    session = live_session(ahead)
    session.control_untrusted(ack(ahead, rejected=(0,)), NOW)
    session.advanced(AdvanceResult(1, (), False), NOW)
    assert not only(Advance, session.log_grew(NOW)).retry


def test_a_new_epoch_resets_the_live_cursor() -> None:
    session = live_session(staged(1))
    session.policy_changed(NOW, widened=True)
    job = only(Advance, session.epoch_opened(OutboundStream(NEXT_EPOCH, 0, b"", (), 0), NOW))
    assert (job.live_after, job.live_room) == (0, LIVE_FRAMES)


def test_labels_are_truncated_to_the_frame_limit() -> None:
    session = resumed()
    (bye,) = controls(session.send_bye(CloseCode.DONE, "ü" * 100))
    assert isinstance(bye, Bye)
    assert bye.reason == "ü" * 64


def test_an_unknown_feature_is_ignored() -> None:
    session = SyncSession(GREETING, PEER)
    session.start(LinkState(None, InboundStream(PEER_EPOCH, 1, b"")), NOW)
    session.control_untrusted(hello(features=(*FEATURES, "other")), NOW)
    packed = zlib.compress(cbor.encode([b"x"]), wbits=-zlib.MAX_WBITS)
    data = frame(cbor.encode({"t": "batch", "epoch": PEER_EPOCH, "no": 1, "clock": {}, "deflated": packed}))
    (accepted,) = only(Commit, session.events_untrusted(data, NOW)).frames
    assert accepted.content.events == [b"x"]


@pytest.mark.parametrize("missing", FEATURES)
def test_a_peer_that_lacks_a_feature_is_refused(missing: str) -> None:
    session = SyncSession(GREETING, PEER)
    session.start(LinkState(None, None), NOW)
    effects = session.control_untrusted(hello(features=tuple(each for each in FEATURES if each != missing)), NOW)
    assert effects == [Close(CloseCode.VERSION, "meshnode is too old to sync: upgrade it on peer")]
