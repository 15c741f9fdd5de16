"""The transactions of feature `offer`: offering, declining and crash safety (protocol §14)."""

import sqlite3
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.pair import Node, Stopped, mesh
from support.records import FOUNDER, retirement, site_key

from meshnode.engine.delivery import inbox, outbox, session_setup
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.engine.delivery.session_setup import open_link
from meshnode.errors import CorruptStateError
from meshnode.limits import OFFER_EVENTS, SKEW_MS
from meshnode.mesh.retention.erasure import forget, unforget
from meshnode.mesh.retention.eviction import compaction, evict
from meshnode.model.event import Event
from meshnode.model.hlc import Hlc
from meshnode.model.policy import TableClass
from meshnode.model.scope import Scope
from meshnode.store.delivery import offers, outbound_stream
from meshnode.store.delivery.backlog import backlog
from meshnode.store.sqlite.formats import MIGRATIONS
from meshnode.wire.frame_decoder import decode_control_untrusted, decode_events_untrusted
from meshnode.wire.frames import Ack, BatchFrame, Frame, Offer, Records, Request, digest, encode_frame
from meshnode.wire.offer_encoding import OfferedEvent, pack, unpack
from meshnode.wire.stream_state import (
    PATH,
    AdoptEpoch,
    AdvanceResult,
    OutboundStream,
    ReceivedFrame,
    Settlement,
    StagedFrame,
)

pytestmark = pytest.mark.slow

PEER, AUTHOR, OTHER = site_key(2).site, site_key(3).site, site_key(4).site
OFFERS = PeerFilter()
NOW = 2**62  # beyond any log position, so every offer is due


@pytest.fixture
def nodes(tmp_path: Path) -> list[Node]:
    return mesh(tmp_path, 4)


@pytest.fixture
def node(nodes: list[Node]) -> Node:
    """The node under test. Its events come from three other members: a peer, an author and a neighbour."""
    return nodes[0]


class Stream:
    """The node's stream to the peer, with acks controlled by the test."""

    def __init__(self, node: Node, filtered: PeerFilter = OFFERS) -> None:
        self.node, self.filtered = node, filtered
        opened = outbox.open_epoch(node.context, PEER, PATH, expected=None, at=outbox.GENESIS)
        assert opened is not None
        self.opened: OutboundStream = opened
        self.last = 0
        self.greeting = self.advance()  # the records and existing local events
        self.events = [event for events in sent(self.greeting) for event in events]
        self.settle(self.greeting)

    def advance(
        self,
        *settled: Settlement,
        linked: Iterable[bytes] | None = (),
        offer_to: int = 0,
        watermarks: bool = False,
        room: int = 8,
    ) -> AdvanceResult:
        result = outbox.advance(
            self.node.context,
            PEER,
            PATH,
            epoch=self.opened.epoch,
            settled=settled,
            known_no=self.last,
            room=room,
            retry=False,
            watermarks=watermarks,
            offered=self.filtered,
            linked=None if linked is None else frozenset(linked),
            offer_to=offer_to,
        )
        assert result is not None
        self.last = max([self.last, *(each.staged.no for each in result.frames)])
        return result

    def settle(self, result: AdvanceResult, *wanted: int, **options: object) -> AdvanceResult:
        """Acknowledge every frame of a result, requesting the given offered events."""
        acks = [
            Settlement(each.staged.no, each.staged.digest, (), wanted if each.staged.offers else ())
            for each in result.frames
        ]
        return self.advance(*acks, **options)  # type: ignore[arg-type]


def read(each: StagedFrame) -> Frame:
    return decode_events_untrusted(each.cbor)


def sent(result: AdvanceResult) -> list[Sequence[bytes]]:
    """Return the events in all batches."""
    return [frame.events for each in result.frames if isinstance(frame := read(each), BatchFrame)]


def offered(result: AdvanceResult) -> list[list[OfferedEvent]]:
    return [list(unpack(frame.events)) for each in result.frames if isinstance(frame := read(each), Offer)]


def named(*events: Event) -> list[OfferedEvent]:
    return sorted(OfferedEvent(event.site, event.hlc, event.event_id[:16]) for event in events)


def receive(node: Node, peer: bytes, *contents: Frame) -> list[Ack]:
    """Receive consecutive frames from a peer and return their acks."""
    epoch = peer[:8]
    held = node.query("SELECT next FROM meshnode_inbound JOIN meshnode_sites ON no = site_no WHERE site = ?", peer)
    first = int(held[0][0]) if held else 1  # type: ignore[call-overload]
    frames = []
    for number, content in enumerate(contents, start=first):
        numbered = type(content)(
            **{name: getattr(content, name) for name in content.__struct_fields__} | {"no": number}
        )
        frames.append(ReceivedFrame(number, digest(encode_frame(numbered)), numbered))  # type: ignore[arg-type]
    result = inbox.receive(
        node.context,
        peer,
        PATH,
        adopt=None if held else AdoptEpoch(epoch, 1),
        epoch=epoch,
        frames=frames,
        scope=Scope(),
    )
    assert result is not None
    acks = [decode_control_untrusted(ack.cbor) for ack in result.acks]
    assert all(isinstance(ack, Ack) for ack in acks)
    return acks  # type: ignore[return-value]


def batch(peer: bytes, *events: Event) -> BatchFrame:
    return BatchFrame(epoch=peer[:8], no=0, clock={}, events=[event.data for event in events])


def offer(peer: bytes, *events: OfferedEvent) -> Offer:
    return Offer(epoch=peer[:8], no=0, events=pack(events))


def wanted(node: Node, *events: OfferedEvent, peer: bytes = PEER) -> list[OfferedEvent]:
    """Return which of the offered events the node requests."""
    (ack,) = receive(node, peer, offer(peer, *events))
    assert ack.wanted is not None
    assert (ack.rejected, ack.held, ack.dropped) == ((), 0, 0)
    return [sorted(events)[index] for index in ack.wanted]


def reoffers(node: Node) -> list[int]:
    return [row[0] for row in node.query("SELECT position FROM meshnode_reoffers ORDER BY position")]  # type: ignore[misc]


def open_events(node: Node, linked: Iterable[bytes] = ()) -> tuple[int, int]:
    with node.context.transaction() as tx:
        found = backlog(tx, PEER, PATH, lambda *_: True, node.time.now_ms, frozenset(linked))
    return found.events_behind, found.waiting


# --- What is offered, and when.


def test_own_events_are_sent_and_those_of_others_are_offered(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    own, foreign = node.write("own", "x"), [author.write(row, "x") for row in "ab"]
    stream = Stream(node)
    receive(node, AUTHOR, batch(AUTHOR, *foreign))
    result = stream.advance()
    assert stream.events == [own.data]
    assert (sent(result), offered(result)) == ([], [named(*foreign)])
    assert stream.settle(result).frames == ()
    assert open_events(node) == (0, 0)


@pytest.mark.parametrize(("sender", "authors"), [(PEER, []), (OTHER, [PEER])], ids=["from itself", "from a relay"])
def test_a_peer_is_offered_its_own_events_only_if_they_were_relayed(
    nodes: list[Node], sender: bytes, authors: list[bytes]
) -> None:
    node, peer, _, _ = nodes
    receive(node, sender, batch(sender, peer.write("a", "x")))
    stream = Stream(node)
    assert stream.events == []
    assert [each.site for offer in offered(stream.greeting) for each in offer] == authors


def test_an_event_waits_while_the_peer_is_linked_to_its_author(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    event = author.write("a", "x")
    receive(node, AUTHOR, batch(AUTHOR, event))
    for linked in ((AUTHOR,), (AUTHOR, OTHER), None):
        result = stream.advance(linked=linked)
        assert (offered(result), result.waiting, result.seen_to) == ([], True, 1)
    assert open_events(node, linked=[AUTHOR]) == (0, 1)
    assert offered(stream.advance(linked=[AUTHOR], offer_to=1)) == [named(event)]


def test_an_event_is_offered_at_once_when_the_peer_loses_its_author(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    event = author.write("a", "x")
    receive(node, AUTHOR, batch(AUTHOR, event))
    assert stream.advance(linked=[AUTHOR, OTHER]).waiting
    assert offered(stream.advance(linked=[OTHER])) == [named(event)]


def test_an_event_waits_while_the_peer_is_connected_to_our_source(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    event = author.write("a", "x")
    receive(node, OTHER, batch(OTHER, event))  # relayed by a neighbour
    result = stream.advance(linked=[OTHER])
    assert (offered(result), result.waiting) == ([], True)
    assert offered(stream.advance(linked=[])) == [named(event)]


def test_an_urgent_offer_includes_delayed_events(nodes: list[Node]) -> None:
    node, _, author, other = nodes
    stream = Stream(node)
    waits = [author.write(row, "x") for row in "ab"]
    receive(node, AUTHOR, batch(AUTHOR, *waits))
    assert stream.advance(linked=[AUTHOR]).waiting
    urgent = other.write("c", "x")
    receive(node, OTHER, batch(OTHER, urgent))
    result = stream.advance(linked=[AUTHOR])
    assert offered(result) == [named(*waits, urgent)]
    assert not result.waiting


def test_offers_are_split_at_the_size_limit(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    events = [
        author.event(f"n{number}", "x", hlc=Hlc(author.time.now_ms, number)) for number in range(OFFER_EVENTS + 3)
    ]
    for start in range(0, len(events), 500):
        receive(node, AUTHOR, batch(AUTHOR, *events[start : start + 500]))
    found = offered(stream.advance())
    assert [len(each) for each in found] == [OFFER_EVENTS, 3]
    assert sorted(found[0] + found[1]) == named(*events)


def test_long_ranges_span_several_transactions(nodes: list[Node], monkeypatch: pytest.MonkeyPatch) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    events = [author.write(f"n{number}", "x") for number in range(7)]
    receive(node, AUTHOR, batch(AUTHOR, *events))
    monkeypatch.setattr(offers, "SCAN_ROWS", 2)
    results = [stream.advance()]
    while sum(len(each) for result in results for each in offered(result)) < len(events):
        results.append(stream.settle(results[-1]))
        assert len(results) < 20
    assert sorted(each for result in results for frame in offered(result) for each in frame) == named(*events)
    assert len(results) > 2


def test_skipped_rows_are_not_rescanned_while_a_frame_is_in_flight(
    nodes: list[Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cursor cannot be stored yet, so a peer that never acknowledges could keep the writer busy forever."""
    node, _, author, _ = nodes
    stream = Stream(node)
    receive(node, AUTHOR, batch(AUTHOR, author.write("a", "x")))
    for number in range(9):
        node.write(f"n{number}", "x")
    stream.advance(linked=[AUTHOR])
    monkeypatch.setattr(offers, "SCAN_ROWS", 2)
    staged = stream.advance(linked=[])
    assert [len(each) for each in offered(staged)] == [1]
    for _ in range(10):
        result = stream.advance(linked=[])
        if not result.more:
            break
    assert not result.more
    assert node.query("SELECT offer_cursor FROM meshnode_outbound") == [(0,)]


def test_a_missing_log_row_stops_the_stream(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    receive(node, AUTHOR, batch(AUTHOR, *(author.write(row, "x") for row in "abc")))
    stream.advance(linked=[AUTHOR])
    node.query("DELETE FROM meshnode_log WHERE position = 2")
    with pytest.raises(CorruptStateError, match="position 2"):
        stream.advance(linked=[AUTHOR], offer_to=3)
    assert node.query("SELECT offer_cursor FROM meshnode_outbound") == [(0,)]


# --- What the peer has.


def test_events_from_the_peer_are_not_offered_back(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    events = [author.write(row, "x") for row in "abcd"]
    receive(node, PEER, batch(PEER, events[0]))
    receive(node, AUTHOR, batch(AUTHOR, events[1]))
    assert wanted(node, *named(*events[1:3])) == named(events[2])
    receive(node, AUTHOR, batch(AUTHOR, *events[1:]))
    result = stream.advance()
    assert offered(result) == [named(events[3])]
    stream.settle(result)
    assert open_events(node) == (0, 0)


def test_a_delayed_offer_is_dropped_once_the_peer_has_the_event(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    event = author.write("a", "x")
    receive(node, AUTHOR, batch(AUTHOR, event))
    assert stream.advance(linked=[AUTHOR]).waiting
    assert wanted(node, *named(event)) == []
    assert not stream.advance(linked=[AUTHOR]).waiting
    assert open_events(node) == (0, 0)


def test_a_new_epoch_clears_the_peer_cache(nodes: list[Node]) -> None:
    """The peer reported less than was settled, so it may have lost earlier events too."""
    node, _, author, _ = nodes
    stream = Stream(node)
    event = author.write("a", "x")
    receive(node, PEER, batch(PEER, event))
    anew = outbox.open_epoch(node.context, PEER, PATH, expected=stream.opened.epoch, at=outbox.GENESIS)
    assert anew is not None
    stream.opened, stream.last = anew, 0
    assert offered(stream.advance()) == [named(event)]


@pytest.mark.parametrize("lose", [Node.crash, lambda node: open_link(node.context, PEER, PATH)], ids=["start", "link"])
def test_losing_the_peer_cache_costs_only_an_offer(nodes: list[Node], lose: Callable[[Node], object]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    event = author.write("a", "x")
    receive(node, PEER, batch(PEER, event))
    lose(node)
    assert offered(stream.advance()) == [named(event)]


def test_requests_are_answered_with_full_events_that_are_not_offered_again(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    own, first, second = node.write("own", "x"), author.write("a", "x"), author.write("b", "x")
    receive(node, AUTHOR, batch(AUTHOR, first))
    stream.settle(stream.settle(stream.advance()), linked=[AUTHOR])
    receive(node, AUTHOR, batch(AUTHOR, second))
    request = Request(id=b"request1", what="table", schema="*", table="*")
    assert outbox.queue_answer(node.context, PEER, PATH, request)
    answer = stream.advance(linked=[AUTHOR])
    assert sorted(event for events in sent(answer) for event in events) == sorted(
        event.data for event in (own, first, second)
    )
    assert [type(read(each)).__name__ for each in answer.frames][-1] == "Answered"
    assert offered(stream.settle(answer, offer_to=NOW)) == []
    assert open_events(node) == (0, 0)


# --- What is wanted.


def test_an_event_in_the_log_is_declined_in_any_state(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    applied, held = author.write("a", "x"), author.event("b", "x", table=("main", "later"))
    superseded = author.write("a", "y")
    receive(node, AUTHOR, batch(AUTHOR, applied, held, superseded))
    receive(node, OTHER, batch(OTHER, applied))
    unknown = author.write("c", "x")
    assert wanted(node, *named(applied, held, superseded, unknown)) == named(unknown)


def test_an_offer_sees_an_earlier_batch_in_the_same_commit(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    event = author.write("a", "x")
    acks = receive(node, PEER, batch(PEER, event), offer(PEER, *named(event)))
    assert [ack.wanted for ack in acks] == [None, ()]


def test_a_receipt_declines_an_event_of_a_forgotten_row(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    before, after = author.write("a", "x"), author.write("a", "y")
    receive(node, AUTHOR, batch(AUTHOR, before))
    forget(node.context, "main", "notes", {"id": "a"})
    receive(node, AUTHOR, batch(AUTHOR, after))
    assert node.events() == set()
    assert wanted(node, *named(before, after)) == []


def test_nothing_is_declined_because_another_peer_offered_it_or_is_about_to_send_it(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    event = author.write("a", "x")
    assert wanted(node, *named(event), peer=OTHER) == named(event)
    assert wanted(node, *named(event)) == named(event)


def test_rejected_dropped_and_purged_events_are_not_declined(nodes: list[Node]) -> None:
    node, _, author, other = nodes
    far = author.event("a", "x", hlc=Hlc(node.time.now_ms + SKEW_MS + 1, 0))
    keyless = author.event("b", "x", table=("main", "meshnode_notes"))
    retired = other.write("c", "x")
    receive(node, AUTHOR, batch(AUTHOR, far, keyless))
    receive(node, OTHER, batch(OTHER, retired))
    receive(
        node,
        PEER,
        Records(epoch=PEER[:8], no=0, records=[retirement(FOUNDER, site_key(4), 5, cutoff=5)]),
    )
    assert node.events() == set()
    assert wanted(node, *named(far, keyless, retired)) == named(far, keyless, retired)


def test_declining_requires_the_same_author_and_clock(nodes: list[Node]) -> None:
    """An id collision cannot suppress another author's event: the attacker would have to sign as that author."""
    node, _, author, _ = nodes
    event = author.write("a", "x")
    receive(node, AUTHOR, batch(AUTHOR, event))
    ((known),) = named(event)
    others = [
        known._replace(site=OTHER),
        known._replace(hlc=Hlc(known.hlc.physical, known.hlc.logical + 1)),
        known._replace(short_id=known.short_id[:15] + bytes([known.short_id[15] ^ 1])),
        known._replace(site=b"nobody knows it!"),
    ]
    for other in others:
        assert wanted(node, other) == [other]
    assert wanted(node, known) == []
    assert node.query("SELECT count(*) FROM meshnode_sites WHERE site = ?", b"nobody knows it!") == [(0,)]


def test_two_events_with_the_same_clock_are_distinguished(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    hlc = Hlc(author.time.now_ms, 7)
    one, two = author.event("a", "one", hlc=hlc), author.event("a", "two", hlc=hlc)
    receive(node, AUTHOR, batch(AUTHOR, one))
    assert wanted(node, *named(one, two)) == named(two)
    receive(node, OTHER, batch(OTHER, two))
    assert wanted(node, *named(one, two)) == []


def test_a_repeated_offer_gets_an_identical_ack(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    event = author.write("a", "x")
    asked = offer(PEER, *named(event))
    receive(node, PEER, asked)
    ((stored,),) = node.query("SELECT ack FROM meshnode_acks")
    receive(node, AUTHOR, batch(AUTHOR, event))  # it came from elsewhere meanwhile
    node.crash()
    numbered = Offer(epoch=PEER[:8], no=1, events=asked.events)
    again = inbox.receive(
        node.context,
        PEER,
        PATH,
        adopt=None,
        epoch=PEER[:8],
        frames=[ReceivedFrame(1, digest(encode_frame(numbered)), numbered)],
        scope=Scope(),
    )
    assert again is not None
    assert [ack.cbor for ack in again.acks] == [stored]
    ack = decode_control_untrusted(again.acks[0].cbor)
    assert isinstance(ack, Ack)
    assert ack.wanted == (0,)


# --- Handling the reply.


def test_wanted_events_are_durable_and_go_out_whole_before_anything_else(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    events = [author.write(row, "x") for row in "abc"]
    receive(node, AUTHOR, batch(AUTHOR, *events))
    result = stream.advance()
    in_order = [next(event for event in events if named(event) == [each]) for each in offered(result)[0]]
    stream.settle(result, 0, 2, room=0)
    assert open_events(node) == (2, 0)
    node.crash()
    assert len(reoffers(node)) == 2
    own = node.write("own", "x")
    assert sent(stream.advance()) == [sorted([in_order[0].data, in_order[2].data], key=data_order(events)), [own.data]]
    assert reoffers(node) == []


def data_order(events: Sequence[Event]) -> Callable[[bytes], int]:
    return [event.data for event in events].index


def test_a_crash_at_any_statement_of_settling_loses_nothing(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    event = author.write("a", "x")
    receive(node, AUTHOR, batch(AUTHOR, event))
    result = stream.advance()
    crashes = 0
    while True:
        node.fuse = crashes
        try:
            whole = stream.settle(result, 0)
        except Stopped:
            node.crash()
            ((cursor,),) = node.query("SELECT offer_cursor FROM meshnode_outbound")
            staged = node.query(
                "SELECT no FROM meshnode_staged WHERE length(items) = 9 AND substr(items, 1, 1) = x'06'"
            )
            assert (cursor, len(staged), reoffers(node)) == (0, 1, []), "all of it or nothing"
            again = outbox.resend(node.context, PEER, PATH, epoch=stream.opened.epoch, from_no=1, offered=OFFERS)
            assert again is not None
            assert again[-1] == result.frames[-1], "byte for byte"
            crashes += 1
            continue
        break
    node.fuse = None
    assert crashes > 5
    assert sent(whole) == [[event.data]]
    assert open_events(node) == (1, 0)


def test_a_crash_at_any_statement_of_answering_changes_no_answer(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    here, missing = author.write("a", "x"), author.write("b", "x")
    receive(node, AUTHOR, batch(AUTHOR, here))
    crashes = 0
    while True:
        node.fuse = crashes
        try:
            answer = wanted(node, *named(here, missing))
        except Stopped:
            node.crash()
            assert node.query(
                "SELECT count(*) FROM meshnode_acks WHERE site_no <> (SELECT no FROM meshnode_sites WHERE site = ?)",
                AUTHOR,
            ) == [(0,)]
            crashes += 1
            continue
        break
    node.fuse = None
    assert crashes > 3
    assert answer == named(missing)


def test_a_position_compacted_meanwhile_is_skipped(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    old, new = author.write("a", "x"), author.write("a", "y")
    receive(node, AUTHOR, batch(AUTHOR, old, new))
    result = stream.advance()
    sweep = compaction(node.context, "main", "notes")
    while sweep.step():
        pass
    assert node.events() == {new.data}
    whole = stream.settle(result, 0, 1)
    assert sent(whole) == [[new.data]]
    stream.settle(whole)
    assert (reoffers(node), open_events(node)) == ([], (0, 0))


def test_an_event_evicted_before_its_offer_is_skipped(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    gone = author.write("a", "x")
    receive(node, AUTHOR, batch(AUTHOR, gone))
    stream.advance(linked=[AUTHOR])
    node.time.now_ms += 10
    sweep = evict(node.context, "main", "notes", Hlc(node.time.now_ms, 0), everything=True)
    while sweep.step():
        pass
    assert node.events() == set()
    assert offered(stream.advance(linked=[AUTHOR], offer_to=NOW)) == []
    later = author.write("b", "x")
    receive(node, AUTHOR, batch(AUTHOR, later))
    assert offered(stream.advance()) == [named(later)]


def test_an_offer_of_a_row_that_is_forgotten_meanwhile_is_discarded_with_its_epoch(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    events = [author.write(row, "x") for row in "ab"]
    receive(node, AUTHOR, batch(AUTHOR, *events))
    assert len(stream.advance().frames) == 1
    forget(node.context, "main", "notes", {"id": "a"})
    ((epoch, cursor, staged),) = node.query(
        "SELECT epoch, offer_cursor, (SELECT count(*) FROM meshnode_staged) FROM meshnode_outbound"
    )
    assert (epoch != stream.opened.epoch, cursor, staged) == (True, 0, 0)
    stream.opened, stream.last = replace(stream.opened, epoch=epoch), 0  # type: ignore[arg-type]
    assert offered(stream.advance()) == [named(events[1])]


def test_a_filter_change_between_offer_and_answer_applies(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    event, hidden = author.write("a", "x"), author.event("b", "x", table=("main", "hidden"))
    receive(node, AUTHOR, batch(AUTHOR, event, hidden))
    result = stream.advance()
    assert len(offered(result)[0]) == 2
    stream.filtered = replace(OFFERS, scope=Scope(("*.*", "!main.hidden")))
    assert (
        outbox.resend(node.context, PEER, PATH, epoch=stream.opened.epoch, from_no=1, offered=stream.filtered) is None
    )
    assert sent(stream.settle(result, 0, 1)) == [[event.data]]
    assert reoffers(node) == []


def test_filtered_events_are_not_offered(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    with node.context.transaction() as tx:
        tx.execute("CREATE TABLE hidden (id TEXT NOT NULL PRIMARY KEY, title TEXT) WITHOUT ROWID")
        node.context.tables.mark_registered(tx, node.context.tables.entry(tx, "main", "hidden"), own_numbers=False)
    node.classify(TableClass.PRIVATE, ("main", "hidden"))
    stream = Stream(node)
    event, hidden = author.write("a", "x"), author.event("b", "x", table=("main", "hidden"))
    receive(node, AUTHOR, batch(AUTHOR, hidden, event))
    assert offered(stream.advance()) == [named(event)]


def test_wanted_events_that_are_rejected_are_resent_in_the_next_cycle(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    event = author.write("a", "x")
    receive(node, AUTHOR, batch(AUTHOR, event))
    (whole,) = stream.settle(stream.advance(), 0).frames
    assert stream.advance(Settlement(whole.staged.no, whole.staged.digest, (0,))).frames == ()
    assert node.query("SELECT position, waiting FROM meshnode_reoffers") == [(1, 1)]


# --- Watermarks.


def marks(result: AdvanceResult) -> set[bytes] | None:
    return None if result.watermarks is None else {entry.site for entry in result.watermarks}


def test_watermarks_wait_for_the_offer_reply_and_the_wanted_events(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    receive(node, AUTHOR, batch(AUTHOR, author.write("a", "x")))
    result = stream.advance(watermarks=True)
    assert marks(result) is None
    assert marks(stream.advance(watermarks=True)) is None
    assert marks(stream.settle(result, 0, room=0, watermarks=True)) is None
    whole = stream.advance(watermarks=True)
    assert len(sent(whole)) == 1
    assert marks(whole) == {AUTHOR}, "the frame that carries it is staged before"


def test_watermarks_of_authors_with_delayed_offers_are_not_reported(nodes: list[Node]) -> None:
    node, _, author, other = nodes
    stream = Stream(node)
    receive(node, AUTHOR, batch(AUTHOR, author.write("a", "x")))
    receive(node, OTHER, batch(OTHER, other.write("b", "x")))
    stream.settle(stream.advance(linked=[OTHER]), linked=[OTHER])
    receive(node, OTHER, batch(OTHER, other.write("c", "x")))
    result = stream.advance(linked=[OTHER], watermarks=True)
    assert result.waiting
    assert marks(result) == {AUTHOR}
    assert marks(stream.settle(stream.advance(linked=[OTHER], offer_to=NOW), watermarks=True)) == {AUTHOR, OTHER}


# --- Switching the feature off and on.


def test_frames_in_flight_of_the_other_kind_settle_before_anything_is_staged(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    stream = Stream(node)
    event = author.write("a", "x")
    receive(node, AUTHOR, batch(AUTHOR, event))
    result = stream.advance()
    stream.filtered = PeerFilter()
    node.write("own", "x")
    assert stream.advance().frames == ()
    assert sent(stream.settle(result, 0)) != []


def test_streams_resume_after_a_format_migration(tmp_path: Path) -> None:
    path = tmp_path / "1" / "meshnode.db"
    path.parent.mkdir()
    with sqlite3.connect(path) as database:
        database.executescript(MIGRATIONS[0])
        database.execute("INSERT INTO meshnode_meta VALUES ('format', 1)")
        database.execute("INSERT INTO meshnode_sites (no, site) VALUES (1, ?)", (PEER,))
        database.execute("INSERT INTO meshnode_outbound VALUES (1, 'quic', ?, 3, 0, 2, ?, 0)", (b"epoch--1", b"d" * 32))
    database.close()
    with sqlite3.connect(path) as database:
        database.execute("INSERT INTO meshnode_removed VALUES (1, 3, 'evicted')")
    database.close()
    node = mesh(tmp_path, 1)[0]
    with node.context.transaction() as tx:
        stored = outbound_stream.read_outbound(tx, outbox.stream_of(node.context, tx, PEER, PATH))
    assert stored == outbound_stream.Outbound(b"epoch--1", 3, 0, 2, b"d" * 32, offer_cursor=3)


# --- The clock of a batch.


def test_a_batch_clock_lists_only_counters_that_are_new_to_the_peer(nodes: list[Node]) -> None:
    node, _, author, _ = nodes
    for site in (PEER, AUTHOR, OTHER):
        open_link(node.context, site, PATH)
    stream = Stream(node)

    def clock(linked: Iterable[bytes] = ()) -> set[bytes]:
        node.write("own", "x")
        result = stream.advance(linked=linked)
        (each,) = [frame for each in result.frames if isinstance(frame := read(each), BatchFrame)]
        stream.settle(result, linked=linked)
        return set(each.clock)

    def rise(counter: int) -> None:
        slots = {PEER: counter, AUTHOR: counter, OTHER: counter}
        receive(node, AUTHOR, BatchFrame(epoch=AUTHOR[:8], no=0, clock=slots, events=[author.write("a", "x").data]))
        stream.settle(stream.advance(offer_to=NOW), offer_to=NOW)

    assert clock() == {node.site}
    rise(3)
    assert clock(linked=[AUTHOR]) == {node.site, OTHER}
    assert clock(linked=[AUTHOR]) == {node.site}
    rise(4)
    assert clock() == {node.site, AUTHOR, OTHER}
    open_link(node.context, PEER, PATH)
    assert clock() == {node.site, AUTHOR, OTHER}, "a new link: the peer may be another one"


def test_widening_the_filter_rescans_delayed_events(nodes: list[Node]) -> None:
    """Otherwise the event would be neither offered nor delayed, and the reported watermark would cover a gap."""
    node, _, author, other = nodes
    stream = Stream(node)
    receive(node, AUTHOR, batch(AUTHOR, author.write("a", "x")))
    receive(node, OTHER, batch(OTHER, other.write("b", "x")))
    stream.settle(stream.advance())
    receive(node, AUTHOR, batch(AUTHOR, author.event("c", "x", table=("main", "elsewhere"))))
    receive(node, OTHER, batch(OTHER, other.write("d", "x")))
    node.classify(TableClass.PRIVATE)
    assert offered(stream.advance(linked=[AUTHOR])) == []
    node.classify(TableClass.SHARED)
    result = stream.advance(linked=[AUTHOR], watermarks=True)
    assert len(offered(result)[0]) == 2


def test_a_receipt_declines_nothing_after_forget_is_undone(nodes: list[Node]) -> None:
    """A peer that has never sent anything gets no request, so the event must arrive through an offer."""
    node, _, author, _ = nodes
    event = author.write("a", "x")
    receive(node, AUTHOR, batch(AUTHOR, event))
    forget(node.context, "main", "notes", {"id": "a"})
    unforget(node.context, "main", "notes", {"id": "a"})
    assert wanted(node, *named(event)) == named(event)


def test_a_full_hello_still_names_the_peers_own_newest_event(
    nodes: list[Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    """This is how a restored peer detects its lost writes, however many other sites wrote later."""
    node, peer, author, other = nodes
    for each, site in ((peer, PEER), (author, AUTHOR), (other, OTHER)):
        events = [each.write("a", text) for text in ("x" if each is peer else "xyz")]
        receive(node, site, batch(site, *events))
    node.write("a", "z")
    monkeypatch.setattr(session_setup, "MAX_HLC_SITES", 2)
    assert {site for site, _ in open_link(node.context, PEER, PATH).max_hlc} == {node.site, PEER}


@pytest.mark.parametrize("kept", ["x'00'", "'text'", "1000000000000"])
def test_an_event_whose_log_row_is_damaged_is_wanted_again(nodes: list[Node], kept: str) -> None:
    node, _, author, _ = nodes
    event = author.write("a", "x")
    receive(node, AUTHOR, batch(AUTHOR, event))
    assert wanted(node, *named(event)) == []
    node.query(f"UPDATE meshnode_log SET event = {kept}")
    assert wanted(node, *named(event)) == named(event)
