"""Feature `live`: new writes overtake a backlog without advancing watermarks (protocol §6, §18)."""

from collections.abc import Callable, Sequence
from pathlib import Path
from unittest.mock import patch

import pytest
from support.pair import MESH_ID, NOTES, Node, Wire, mesh
from support.records import site_key, vouch

from meshnode.codec import cbor
from meshnode.engine.apply.commit import commit_events
from meshnode.engine.core.signature_verification import verify_untrusted
from meshnode.engine.delivery import inbox, outbox, staging
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.engine.schema.publishing import publish
from meshnode.errors import CloseCode, ProtocolError
from meshnode.limits import (
    BATCH_EVENTS,
    CYCLE_MS,
    LIVE_BACKLOG,
    LIVE_EVENTS,
    LIVE_FRAMES,
    LIVE_WAITING,
    SKEW_MS,
    WINDOW_FRAMES,
)
from meshnode.mesh.replication.peer_status import MeshSnapshot, PeerState, peer_views
from meshnode.mesh.replication.stream_report import sync_states
from meshnode.mesh.retention.erasure import streams_in_flight
from meshnode.model.event import Event, author_event
from meshnode.model.hlc import Hlc, tick
from meshnode.model.schema_records import VersionChange
from meshnode.model.scope import Scope
from meshnode.store.delivery import outbound_stream, resend_queue
from meshnode.store.log import event_log, watermarks
from meshnode.store.sqlite.database import Tx
from meshnode.sync.effects import Advance
from meshnode.wire.frame_decoder import decode_events_untrusted
from meshnode.wire.frames import BatchFrame, Live, Records, digest, encode_frame
from meshnode.wire.stream_state import PATH, AdoptEpoch, AdvanceResult, ReceivedFrame, Settlement, StagedFrame

pytestmark = pytest.mark.slow

PEER = site_key(2).site
BEHIND = LIVE_BACKLOG + 10  # still a backlog after a few events settle


@pytest.fixture
def node(tmp_path: Path) -> Node:
    """A member with the test table. Its peer is offline."""
    return mesh(tmp_path, 2)[0]


def write_many(node: Node, count: int) -> list[bytes]:
    """Write events in one transaction."""
    data: list[bytes] = []

    def work(tx: Tx) -> None:
        for number in range(count):
            node.context.clock = tick(node.context.clock, node.time.now_ms)
            data.append(node.event(f"row {number % 3}", f"value {number}", hlc=node.context.clock).data)
        checked = verify_untrusted(data, node.context.snapshot)
        commit_events(node.context, tx, checked, author_stream=True, scope=Scope())

    node.context.transact(work)
    node.grew()
    return data


class Stream:
    """Drives the sending jobs of one stream as a session does."""

    def __init__(self, node: Node, offered: PeerFilter | None = None) -> None:
        self.node, self.offered = node, offered or PeerFilter()
        opened = outbox.open_epoch(node.context, PEER, PATH, expected=None, at="genesis")
        assert opened is not None
        self.epoch, self.known_no, self.live_after = opened.epoch, 0, 0
        self.in_flight: list[StagedFrame] = []

    def advance(
        self,
        *,
        room: int = 1,
        batch: int = 2,
        live_room: int = LIVE_FRAMES,
        settle: int = 0,
        rejected: Sequence[int] = (),
    ) -> list[BatchFrame | Live | Records]:
        """Settle the given number of frames, stage more, and return what was staged."""
        settled, self.in_flight = self.in_flight[:settle], self.in_flight[settle:]
        result = outbox.advance(
            self.node.context,
            PEER,
            PATH,
            epoch=self.epoch,
            settled=[Settlement(each.staged.no, each.staged.digest, tuple(rejected)) for each in settled],
            known_no=self.known_no,
            room=room,
            retry=False,
            watermarks=False,
            offered=self.offered,
            batch=batch,
            live_after=self.live_after,
            live_room=live_room,
        )
        assert isinstance(result, AdvanceResult)
        self.live_after = result.live_after
        self.in_flight.extend(result.frames)
        self.known_no = self.in_flight[-1].staged.no if self.in_flight else self.known_no
        return [decode_events_untrusted(each.cbor) for each in result.frames]  # type: ignore[misc]

    def caught_up(self, batch: int = BATCH_EVENTS) -> list[bytes]:
        """Drain the stream and return its remaining contents in order."""
        events: list[bytes] = []
        for _ in range(100):
            frames = self.advance(batch=batch, live_room=0, settle=len(self.in_flight))
            if not frames:
                return events
            for frame in frames:
                events.extend(frame.events if isinstance(frame, BatchFrame) else [])
        raise AssertionError("the stream does not come to rest")


def past_records(node: Node, offered: PeerFilter | None = None) -> Stream:
    """Return a stream that has settled its records and finished its first log scan."""
    stream = Stream(node, offered)
    assert isinstance(stream.advance()[0], Records)
    stream.advance(room=0, settle=1)
    return stream


def test_new_writes_overtake_a_backlog_and_are_resent_in_order(node: Node) -> None:
    backlog = write_many(node, LIVE_BACKLOG + LIVE_WAITING)
    stream = past_records(node)
    stream.advance(settle=len(stream.in_flight))
    written = [node.write("new", "first").data, node.write("new", "second").data]
    (live,) = stream.advance(room=0)
    assert isinstance(live, Live)
    assert live.events == written
    assert [each.staged.live for each in stream.in_flight] == [False, True]
    first = decode_events_untrusted(stream.in_flight[0].cbor)
    assert isinstance(first, BatchFrame)
    assert first.events + stream.caught_up() == backlog + written


@pytest.mark.parametrize(("pictures", "overtakes"), [(20, False), (60, True)])
def test_a_small_write_overtakes_a_backlog_of_few_large_events(node: Node, pictures: int, overtakes: bool) -> None:
    backlog = [node.write(f"picture {number}", "x" * 100_000).data for number in range(pictures)]
    stream = past_records(node)
    (first,) = stream.advance(settle=len(stream.in_flight))
    written = [node.write("new", "flag").data]
    assert [each.events for each in stream.advance(room=0)] == [written] * overtakes
    assert len(first.events) + len(stream.caught_up()) == len(backlog + written)


def test_without_a_live_window_events_go_in_log_order(node: Node) -> None:
    backlog = write_many(node, LIVE_BACKLOG + LIVE_WAITING)
    stream = past_records(node)
    stream.in_flight.clear()
    node.write("new", "value")
    (plain,) = stream.advance(live_room=0)
    assert isinstance(plain, BatchFrame)
    assert plain.events == backlog[:2]


@pytest.mark.parametrize(("ahead", "goes_ahead"), [(LIVE_BACKLOG, False), (LIVE_BACKLOG + 1, True)])
def test_a_short_backlog_causes_no_live_frames(node: Node, ahead: int, goes_ahead: bool) -> None:
    write_many(node, ahead - 1)
    stream = Stream(node)
    stream.advance(live_room=0)
    stream.live_after = ahead - 1
    written = node.write("new", "value").data
    frames = stream.advance(room=0, settle=1)
    assert [each.events for each in frames if isinstance(each, Live)] == [[written]] * goes_ahead


def test_many_events_that_a_peer_requested_are_a_backlog_too(node: Node) -> None:
    write_many(node, LIVE_BACKLOG + 3)
    stream = Stream(node)
    assert stream.caught_up()
    with node.context.transaction() as tx:
        key = outbound_stream.Stream(PEER, node.context.sites.number(tx, PEER), PATH)
        resend_queue.add(tx, key, resend_queue.EVENT, range(1, LIVE_BACKLOG + 4), waiting=False)
    stream.advance(room=1)
    written = node.write("new", "value").data
    (live,) = stream.advance(room=0)
    assert isinstance(live, Live)
    assert live.events == [written]


def test_only_the_newest_events_of_a_burst_are_sent_live(node: Node) -> None:
    write_many(node, LIVE_BACKLOG)
    stream = Stream(node)
    stream.advance(live_room=0)
    stream.live_after = LIVE_BACKLOG
    flood = write_many(node, LIVE_WAITING + 1)
    frames = stream.advance(room=0, settle=1)
    assert [each.events for each in frames if isinstance(each, Live)] == [flood[-LIVE_EVENTS:]]
    assert stream.advance(room=0, settle=1) == []
    assert stream.live_after == LIVE_BACKLOG + LIVE_WAITING + 1


def test_waiting_live_events_are_sent_in_order_as_frames_settle(node: Node) -> None:
    write_many(node, LIVE_BACKLOG)
    stream = Stream(node)
    stream.advance(live_room=0)
    stream.live_after = LIVE_BACKLOG
    waiting = write_many(node, LIVE_WAITING)
    went: list[bytes] = []
    frames = stream.advance(room=0, settle=1)
    while frames:
        assert len(frames) <= LIVE_FRAMES
        for frame in frames:
            assert isinstance(frame, Live)
            assert len(frame.events) <= LIVE_EVENTS
            went.extend(frame.events)
        frames = stream.advance(room=0, settle=len(frames))
    assert went == waiting


def test_a_migration_does_not_overtake_the_edits_that_it_converted(node: Node) -> None:
    write_many(node, BEHIND)
    stream = past_records(node)
    stream.advance(settle=len(stream.in_flight))
    before = node.context.clock
    converted = node.write("converted", "value")
    change = VersionChange(1, None, before, migrated=True, until_ms=converted.hlc.physical)
    assert node.context.transact(lambda tx: publish(node.context, tx, change))
    node.time.now_ms = node.context.clock.physical + 1
    typed = node.write("typed", "value")
    assert [each.events for each in stream.advance(room=2) if isinstance(each, Live)] == [[typed.data]]


def test_a_damaged_version_record_does_not_stop_the_backlog(node: Node) -> None:
    change = VersionChange(1, None, node.context.clock, migrated=True)
    assert node.context.transact(lambda tx: publish(node.context, tx, change))
    write_many(node, BEHIND)
    stream = past_records(node)
    stream.advance(settle=len(stream.in_flight))
    node.query("UPDATE meshnode_schema_records SET record = x'00'")
    node.write("typed", "value")
    assert {type(each) for each in stream.advance(settle=len(stream.in_flight))} == {BatchFrame}


def test_a_live_event_does_not_overtake_a_record(node: Node) -> None:
    write_many(node, BEHIND)
    stream = past_records(node)
    stream.advance(settle=len(stream.in_flight))
    node.admit(vouch(node.key, site_key(9), 20))
    node.write("new", "value")
    assert stream.advance(room=0) == []
    kinds = [type(each) for each in stream.advance(room=2)]
    assert kinds == [Records, Live, BatchFrame]


def test_a_live_frame_moves_the_cursor_past_filtered_events(node: Node) -> None:
    for number in range(LIVE_BACKLOG + 1):
        node.write(f"row {number}", "hidden", table=("main", "other"))
    shown = write_many(node, BEHIND)
    stream = past_records(node, PeerFilter(Scope(("main.notes",))))
    stream.in_flight.clear()
    with node.context.transaction() as tx:
        tx.execute("DELETE FROM meshnode_staged")
    written = node.write("new", "value").data
    (live,) = stream.advance(room=0)
    assert isinstance(live, Live)
    assert live.events == [written]
    stream.advance(room=0, live_room=0, settle=1)
    assert node.query(
        "SELECT cursor FROM meshnode_outbound WHERE site_no = (SELECT no FROM meshnode_sites WHERE site = ?)", PEER
    ) == [(LIVE_BACKLOG + 1,)]
    assert stream.caught_up() == [*shown, written]


def test_a_rejected_live_event_is_resent_only_with_the_backlog(node: Node) -> None:
    write_many(node, BEHIND)
    stream = past_records(node)
    stream.advance(settle=len(stream.in_flight))
    node.write("new", "value")
    (live,) = stream.advance(room=0, settle=1)
    assert isinstance(live, Live)
    stream.advance(room=0, settle=1, rejected=[0])
    assert node.query("SELECT count(*) FROM meshnode_reoffers") == [(0,)]


# --- The receiver.


def received(no: int, *events: Event, live: bool = False) -> ReceivedFrame:
    shape = Live if live else BatchFrame
    content = shape(epoch=b"peer-epo", no=no, clock={}, events=[event.data for event in events])
    return ReceivedFrame(no, digest(encode_frame(content)), content)


def peer_event(node: Node, ms: int, row: str = "r") -> Event:
    return author_event(
        site_key(2),
        MESH_ID,
        schema=NOTES[0],
        table=NOTES[1],
        row_key={"id": row},
        columns={"title": str(ms)},
        hlc=Hlc(node.time.now_ms + ms, 0),
    )


def applied(node: Node) -> Hlc | None:
    """Return the watermark of the peer's own group."""
    with node.context.transaction() as tx:
        found = [each.hlc for each in watermarks.all_watermarks(tx) if each.site == PEER]
    return found[0] if found else None


def receive(node: Node, *frames: ReceivedFrame, adopt: bool = False) -> None:
    result = inbox.receive(
        node.context,
        PEER,
        PATH,
        adopt=AdoptEpoch(b"peer-epo", 1) if adopt else None,
        epoch=b"peer-epo",
        frames=frames,
        scope=Scope(),
    )
    assert result is not None
    assert len(result.acks) == len(frames)


def test_a_live_event_is_applied_without_advancing_the_watermark(node: Node) -> None:
    old, now = peer_event(node, 1, "old"), peer_event(node, 9, "now")
    receive(node, received(1, now, live=True), adopt=True)
    assert node.rows() == {"now": "9"}
    assert applied(node) is None
    receive(node, received(2, old))
    assert applied(node) == old.hlc


def test_a_live_event_that_is_rejected_keeps_the_watermark_below_it_until_it_is_settled(node: Node) -> None:
    far, near = peer_event(node, SKEW_MS + 5, "far"), peer_event(node, 1, "near")
    later = peer_event(node, SKEW_MS + 6, "later")
    receive(node, received(1, far, live=True), received(2, near), adopt=True)
    assert applied(node) is None
    node.time.now_ms += 60_000
    receive(node, received(3, far), received(4, later))
    assert applied(node) == later.hlc


def test_events_in_one_transaction_are_validated_in_frame_order(node: Node) -> None:
    one, two, three = (peer_event(node, ms, f"r{ms}") for ms in (1, 2, 3))
    receive(node, received(1, one), received(2, three, live=True), received(3, two), adopt=True)
    assert applied(node) == two.hlc
    receive(node, received(4, three))
    assert applied(node) == two.hlc, "a duplicate moves no watermark"
    assert node.rows() == {"r1": "1", "r2": "2", "r3": "3"}


# --- The frame.


FRAME = {"t": "live", "epoch": b"peer-epo", "no": 1, "clock": {PEER: 1}, "events": [b"event"]}


def test_a_live_frame_has_the_batch_format() -> None:
    assert decode_events_untrusted(cbor.encode(FRAME)) == Live(
        epoch=b"peer-epo", no=1, clock={PEER: 1}, events=[b"event"]
    )


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"more": 1}, CloseCode.PROTOCOL_ERROR),
        ({"clock": ...}, CloseCode.PROTOCOL_ERROR),
        ({"no": 0}, CloseCode.PROTOCOL_ERROR),
        ({"epoch": b"short"}, CloseCode.PROTOCOL_ERROR),
        ({"events": [1]}, CloseCode.PROTOCOL_ERROR),
        ({"events": [b""] * (BATCH_EVENTS + 1)}, CloseCode.LIMIT),
    ],
)
def test_a_malformed_live_frame_closes_the_connection(change: dict[str, object], code: CloseCode) -> None:
    shape = {name: value for name, value in {**FRAME, **change}.items() if value is not ...}
    with pytest.raises(ProtocolError) as caught:
        decode_events_untrusted(cbor.encode(shape))
    assert caught.value.code is code
    full = {**FRAME, "events": [b""] * BATCH_EVENTS}
    assert isinstance(decode_events_untrusted(cbor.encode(full)), Live)


# --- Sender and receiver under faults.


@pytest.fixture
def always_behind() -> object:
    """Lower the backlog threshold and frame size, so that short histories produce live frames."""
    return patch.multiple(staging, LIVE_BACKLOG=0, LIVE_EVENTS=2)


def drive(wire: Wire, until: Callable[[], bool]) -> None:
    for _ in range(1_000):
        if until():
            return
        wire.steps()[0]()
    raise AssertionError("it never came to that")


def test_staged_live_frames_are_listed_and_searchable(tmp_path: Path, always_behind: object) -> None:
    left, right = mesh(tmp_path, 2)
    wire = Wire(left, right)
    wire.settle()
    with always_behind:  # type: ignore[attr-defined]
        write_many(left, 6)
        drive(
            wire,
            lambda: (outbound_stream.LIVE,) in left.query("SELECT substr(hex(items), 2, 1) + 0 FROM meshnode_staged"),
        )
    with left.context.transaction() as tx:
        members = [each for each in left.context.membership.members() if each.site == right.site]
        (view,) = sync_states(MeshSnapshot(tx, left.context.membership, left.site, {}, left.time.now_ms), members)
        assert "live events" in {each.kind for each in view.staged}
        tx.execute("DELETE FROM meshnode_staged WHERE substr(items, 1, 1) <> ?", (bytes([outbound_stream.LIVE]),))
        (items, *_) = tx.execute("SELECT items FROM meshnode_staged").fetchone()
        ahead = outbound_stream.unpack_items(outbound_stream.Stream(right.site, 0, PATH), items).positions
        assert [each.peer for each in streams_in_flight(tx, set(ahead), b"no bytes of a frame")] == [right.site]


def test_the_send_window_and_the_live_window_are_respected(tmp_path: Path) -> None:
    left, right = mesh(tmp_path, 2)
    write_many(left, 1)
    wire = Wire(left, right)
    wire.settle()
    left.write("r", "x")
    jobs = [each for each in wire.left.effects if isinstance(each, Advance)]
    assert max(job.room for job in jobs) <= WINDOW_FRAMES - LIVE_FRAMES
    assert max(job.live_room for job in jobs) <= LIVE_FRAMES


def test_a_backlog_is_still_awaited_after_a_restart_in_the_middle_of_it(tmp_path: Path) -> None:
    """The newest event named in the hello is already present, because it was sent live."""
    left, right = mesh(tmp_path, 2)
    newest = write_many(left, 2 * BEHIND)[-1]
    wire = Wire(left, right)
    while newest not in right.events():
        wire.steps()[0]()
    assert right.events() < left.events()
    right.crash()
    wire = Wire(left, right)
    while right.events() != left.events():
        assert wire.right.session.hello is None or wire.right.session.awaits_backlog
        wire.steps()[0]()
    wire.settle()
    assert not wire.right.session.awaits_backlog


@pytest.mark.parametrize("relayed", [False, True])
def test_an_author_that_left_mid_backlog_stays_ahead_until_a_relay_delivers_it(tmp_path: Path, relayed: bool) -> None:
    author, relay, node = mesh(tmp_path, 3)
    newest = write_many(author, 2 * BEHIND)[-1]
    Wire(author, relay).settle()
    wire = Wire(author, node)
    while newest not in node.events():
        wire.steps()[0]()
    heard = {
        author.site: PeerState(newest=event_log.parse(newest).hlc, awaits_backlog=wire.right.session.awaits_backlog)
    }
    wire.cut()
    if relayed:
        wire = Wire(relay, node)
        wire.settle()
        node.time.now_ms += CYCLE_MS  # let it send its watermarks
        wire.left.timer()
        wire.settle()
    with node.context.transaction() as tx:
        views = peer_views(MeshSnapshot(tx, node.context.membership, node.site, heard, node.time.now_ms))
    assert [each.site for each in views if each.ahead] == ([] if relayed else [author.site.hex()])
