"""A relay's watermarks are adopted only after its earlier frames are committed (protocol §6)."""

from collections.abc import Iterable
from pathlib import Path

import pytest
from support.pair import Node, Wire, mesh, settle
from support.records import founding, sealed, site_key, vouch

from meshnode.engine.delivery import inbox, session_setup
from meshnode.engine.schema.registry import TableSpec, register
from meshnode.limits import GENESIS_REWIND_MS, QUIET_WATERMARKS_MS, SKEW_MS
from meshnode.model.event import Event
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.record import Retirement
from meshnode.model.scope import Scope
from meshnode.store.delivery import inbound
from meshnode.store.log import watermarks
from meshnode.sync.watermarks import ENTRIES_PER_MESSAGE, ReceivedWatermarks
from meshnode.wire.frames import (
    WHAT_SITE,
    WHAT_TABLE,
    After,
    Answered,
    BatchFrame,
    Request,
    WatermarkEntry,
    Watermarks,
    digest,
    encode_frame,
)
from meshnode.wire.stream_state import PATH, AdoptEpoch, CommitResult, PeerWatermark, ReceivedFrame

RELAY, AUTHOR = site_key(2), site_key(3)
EPOCH = b"relay-ep"


@pytest.fixture
def node(tmp_path: Path) -> Node:
    """A member with the test table. The relay and the author are offline members."""
    return mesh(tmp_path, 3)[0]


@pytest.fixture
def author(tmp_path: Path) -> Node:
    return mesh(tmp_path / "author", 3)[2]


def claim(node: Node, ms: int, *, site: bytes = AUTHOR.site, table: str = "notes") -> WatermarkEntry:
    return WatermarkEntry(site, "main", table, node.time.now_ms + ms, 0)


def hlc(node: Node, ms: int) -> Hlc:
    return Hlc(node.time.now_ms + ms, 0)


def frame(no: int, *events: Event) -> ReceivedFrame:
    content = BatchFrame(epoch=EPOCH, no=no, clock={}, events=[event.data for event in events])
    return ReceivedFrame(no, digest(encode_frame(content)), content)


def receive(
    node: Node,
    *claims: WatermarkEntry,
    frames: Iterable[ReceivedFrame] = (),
    adopt: AdoptEpoch | None = None,
    scope: Scope | None = None,
) -> CommitResult:
    committed = inbox.receive(
        node.context,
        RELAY.site,
        PATH,
        adopt=adopt,
        epoch=EPOCH,
        frames=list(frames),
        scope=scope or Scope(),
        claims=claims,
    )
    assert committed is not None
    return committed


def mark(node: Node, site: bytes = AUTHOR.site, table: str = "notes") -> Hlc | None:
    """Return the node's watermark for a group."""
    with node.context.transaction() as tx:
        found = {(each.site, each.table): each.hlc for each in watermarks.all_watermarks(tx)}
    return found.get((site, table))


def ask(node: Node, request: Request) -> None:
    with node.context.transaction() as tx:
        number = node.context.sites.number(tx, RELAY.site)
        inbound.add_request(tx, request.id, number, encode_frame(request))


def test_a_group_advances_along_a_chain_of_nodes(tmp_path: Path) -> None:
    first, second, third = mesh(tmp_path, 3)
    written = [first.write(row, "x") for row in "abc"]
    wires = [Wire(first, second), Wire(second, third)]
    settle(wires)

    def pass_time(ms: int) -> None:
        first.time.now_ms += ms
        for wire in wires:
            wire.left.timer()
            wire.right.timer()
        settle(wires)

    for _ in range(4):
        pass_time(2_000)
    assert mark(third, first.site) == written[-1].hlc
    pass_time(QUIET_WATERMARKS_MS)  # only reports progress to the second node, which gets the events from the first
    assert wires[1].left.session.peer_watermarks[(first.site, "main", "notes")].hlc == written[-1].hlc


def test_lost_history_is_recovered_from_a_peer_that_receives_it_after_connecting(tmp_path: Path) -> None:
    first, second, third = mesh(tmp_path, 3)
    written = [first.write(row, "x").data for row in "abc"]
    settle([Wire(first, third)])
    first.lose()
    first.admit(*founding(first.key), *(vouch(first.key, node.key, 2 + node.number) for node in (second, third)))
    first.create_notes()
    wires = [Wire(first, second)]
    settle(wires)  # the hello names nothing newer, because the second node lacks those events
    wires.append(Wire(second, third))
    for _ in range(8):
        settle(wires)
        first.time.now_ms += QUIET_WATERMARKS_MS // 2  # delayed offers and watermarks become due
        for wire in wires:
            wire.left.timer()
            wire.right.timer()
    assert set(written) <= first.events()


def test_lost_history_that_a_peer_receives_while_answering_is_recovered(tmp_path: Path) -> None:
    first, second, third = mesh(tmp_path, 3)
    written = [first.write(row, "x").data for row in "ab"]
    settle([Wire(first, second)])
    written.append(first.write("c", "x").data)
    settle([Wire(first, third)])
    first.lose()
    first.admit(*founding(first.key), *(vouch(first.key, node.key, 2 + node.number) for node in (second, third)))
    first.create_notes()
    wire = Wire(first, second)
    while second.query("SELECT count(*) FROM meshnode_answers") == [(0,)]:
        wire.steps()[0]()
    wire.cut()
    settle([Wire(second, third)])
    wire = Wire(first, second)  # the hello names events beyond the answer in progress
    wire.settle()
    first.time.now_ms += GENESIS_REWIND_MS
    wire.left.timer()
    wire.right.timer()
    wire.settle()
    assert set(written) <= first.events()
    assert first.query("SELECT count(*) FROM meshnode_requests") == [(0,)]


def test_own_watermarks_are_withheld_until_the_request_is_answered_or_the_peer_retired(tmp_path: Path) -> None:
    node, peer, liar = mesh(tmp_path, 3)
    written = node.write("a", "x")
    session_setup.request_own_history(node.context, liar.site, PATH)
    wire = Wire(node, peer)
    wire.settle()
    assert node.rows() == peer.rows()
    assert wire.right.session.peer_watermarks == {}
    node.admit(sealed(node.key, Retirement(liar.site, written.hlc, (), hlc(node, 60_000))))
    wire = Wire(node, peer)
    wire.settle()
    assert wire.right.session.peer_watermarks[(node.site, "main", "notes")].hlc == written.hlc


def test_an_adopted_watermark_is_durable_and_monotonic(node: Node) -> None:
    assert receive(node, claim(node, 5), adopt=AdoptEpoch(EPOCH, 1)).claimed
    node.crash()
    assert mark(node) == hlc(node, 5)
    assert not receive(node, claim(node, 4)).claimed
    assert mark(node) == hlc(node, 5)


def test_events_of_the_relay_count_in_the_same_commit(node: Node, author: Node) -> None:
    events = [author.event("n", "x", hlc=hlc(node, ms)) for ms in (1, 2)]
    receive(node, frames=[frame(1, events[0])], adopt=AdoptEpoch(EPOCH, 1))
    assert mark(node) is None  # relayed events alone do not advance a watermark
    receive(node, claim(node, 2), frames=[frame(2, events[1])])
    assert mark(node) == hlc(node, 2)


def test_an_epoch_joined_midway_advances_no_watermark(node: Node) -> None:
    assert not receive(node, claim(node, 5), adopt=AdoptEpoch(EPOCH, 7)).claimed
    assert mark(node) is None


@pytest.mark.parametrize(
    "request_",
    [
        Request(id=b"r" * 8, what=WHAT_SITE, site=AUTHOR.site),
        Request(id=b"r" * 8, what=WHAT_TABLE, schema="main", table="notes"),
        Request(id=b"r" * 8, what=WHAT_TABLE, schema="*", table="*"),
    ],
    ids=["site", "table", "everything"],
)
def test_watermarks_of_requested_groups_wait_for_the_answer(node: Node, request_: Request) -> None:
    ask(node, request_)
    assert not receive(node, claim(node, 5), adopt=AdoptEpoch(EPOCH, 1)).claimed
    assert mark(node) is None
    answered = Answered(epoch=EPOCH, no=1, id=request_.id)
    receive(node, claim(node, 5), frames=[ReceivedFrame(1, digest(encode_frame(answered)), answered)])
    assert mark(node) == hlc(node, 5)


def test_an_unrelated_request_blocks_no_watermark(node: Node) -> None:
    ask(node, Request(id=b"r" * 8, what=WHAT_TABLE, schema="main", table="other"))
    ask(node, Request(id=b"s" * 8, what=WHAT_SITE, site=RELAY.site))
    assert receive(node, claim(node, 5), adopt=AdoptEpoch(EPOCH, 1)).claimed


def test_a_watermark_stays_below_a_rejected_event_until_it_settles(node: Node, author: Node) -> None:
    far = author.event("n", "x", hlc=hlc(node, SKEW_MS + 1))
    receive(node, claim(node, 5), frames=[frame(1, far)], adopt=AdoptEpoch(EPOCH, 1))
    assert mark(node) is None
    node.time.now_ms += 1
    receive(node, frames=[frame(2, far)])
    assert mark(node) == hlc(node, 4)


def test_held_events_block_a_watermark_until_the_table_is_added(node: Node, author: Node) -> None:
    later = author.event("n", "x", table=("main", "later"), hlc=hlc(node, 1))
    receive(node, claim(node, 5, table="later"), frames=[frame(1, later)], adopt=AdoptEpoch(EPOCH, 1))
    assert mark(node, table="later") is None
    spec = TableSpec("main", "later", {"id": "TEXT"}, {"title": "TEXT"})
    node.context.transact(lambda tx: register(node.context, tx, spec))
    assert mark(node, table="later") == hlc(node, 5)


def test_a_watermark_that_arrives_while_its_table_is_released_is_kept(node: Node) -> None:
    tables = node.context.tables
    node.context.transact(lambda tx: register(node.context, tx, TableSpec("main", "notes")))
    node.context.transact(lambda tx: tables.unregister(tx, tables.entry(tx, "main", "notes")))
    receive(node, claim(node, 5), adopt=AdoptEpoch(EPOCH, 1))
    node.context.transact(lambda tx: register(node.context, tx, TableSpec("main", "notes")))
    assert mark(node) == hlc(node, 5)


@pytest.mark.parametrize("table", ["nowhere", "meshnode_log"])
def test_a_claim_opens_no_group_of_an_unknown_table(node: Node, table: str) -> None:
    receive(node, claim(node, 5, table=table), adopt=AdoptEpoch(EPOCH, 1))
    assert node.query("SELECT count(*) FROM meshnode_watermarks") == [(0,)]
    assert node.query("SELECT count(*) FROM meshnode_tables WHERE name = ?", table) == [(0,)]


def test_own_non_member_and_out_of_scope_watermarks_are_ignored(node: Node) -> None:
    stranger = claim(node, 5, site=site_key(9).site)
    receive(node, stranger, claim(node, 5, site=node.site), adopt=AdoptEpoch(EPOCH, 1))
    receive(node, claim(node, 5), scope=Scope(("!main.notes",)))
    assert node.query("SELECT count(*) FROM meshnode_watermarks") == [(0,)]


@pytest.mark.parametrize(("ms", "is_adopted"), [(-5, True), (60_000, False)], ids=["past", "future"])
def test_our_own_watermark_never_passes_our_clock(node: Node, ms: int, is_adopted: bool) -> None:
    """A peer may repeat another member's false claim about this site, which no event supports."""
    request = Request(id=b"own-site", what=WHAT_SITE, site=node.site)
    ask(node, request)
    answered = Answered(epoch=EPOCH, no=1, id=request.id)
    receive(node, frames=[ReceivedFrame(1, digest(encode_frame(answered)), answered)], adopt=AdoptEpoch(EPOCH, 1))
    node.time.now_ms += 10_000
    receive(node, claim(node, ms, site=node.site))
    assert mark(node, node.site) == (hlc(node, ms) if is_adopted else None)
    assert (mark(node, node.site) or ZERO) <= node.context.clock <= hlc(node, 0)
    assert node.write("a", "x").hlc == hlc(node, 0) == mark(node, node.site)


def message(node: Node, no: int, *entries: WatermarkEntry, epoch: bytes = EPOCH) -> Watermarks:
    return Watermarks(after=After(epoch, no), entries=entries)


def test_a_claim_waits_for_the_frames_before_it(node: Node) -> None:
    heard = ReceivedWatermarks()
    heard.take_untrusted(message(node, 3, claim(node, 5)), node.time.now_ms)
    assert heard.due(EPOCH, 3) == ()
    assert heard.due(b"another!", 9) == ()
    assert heard.due(EPOCH, 4) == (claim(node, 5),)
    assert heard.due(EPOCH, 4) == ()
    heard.requeue_claims()
    assert heard.due(EPOCH, 4) == (claim(node, 5),)


def test_pending_claims_are_merged_under_the_latest_frame(node: Node) -> None:
    heard = ReceivedWatermarks()
    now_ms = node.time.now_ms
    heard.take_untrusted(message(node, 3, claim(node, 5), claim(node, 9, site=RELAY.site)), now_ms)
    heard.take_untrusted(message(node, 6, claim(node, 7)), now_ms)
    heard.take_untrusted(message(node, 2, claim(node, 8)), now_ms)
    assert heard.due(EPOCH, 6) == ()
    assert set(heard.due(EPOCH, 7)) == {claim(node, 8), claim(node, 9, site=RELAY.site)}


def test_a_watermark_beyond_the_skew_bound_is_ignored(node: Node) -> None:
    heard = ReceivedWatermarks()
    far, near = claim(node, SKEW_MS + 1), claim(node, 5)
    assert heard.take_untrusted(message(node, 0, far, near), node.time.now_ms) == 1
    assert heard.due(EPOCH, 1) == (near,)
    heard.requeue_claims()
    assert heard.due(EPOCH, 1) == (near,)
    assert heard.entries == {near[:3]: PeerWatermark(hlc(node, 5), node.time.now_ms)}


def test_a_watermark_above_our_newest_event_suggests_a_restore(node: Node) -> None:
    """No hello reports events that the peer received while connected. A watermark of known events is harmless."""
    written = node.write("n", "x")
    known = WatermarkEntry(node.site, "main", "notes", *written.hlc)
    assert receive(node, known, adopt=AdoptEpoch(EPOCH, 1)).own_ahead is None
    later = receive(node, known, claim(node, 5, site=node.site))
    assert (later.own_ahead, later.claimed) == (hlc(node, 5), False)
    assert mark(node, node.site) == written.hlc


def test_a_future_watermark_is_adopted_once_it_is_within_the_skew_bound(node: Node) -> None:
    """The peer does not resend it, so a temporary clock error would stall the group until a reconnect."""
    heard = ReceivedWatermarks()
    now_ms = node.time.now_ms
    heard.take_untrusted(message(node, 0, claim(node, SKEW_MS + 5)), now_ms)
    heard.time_passed(now_ms + 4)
    assert (heard.entries, heard.due(EPOCH, 1)) == ({}, ())
    heard.time_passed(now_ms + 5)
    assert heard.due(EPOCH, 1) == (claim(node, SKEW_MS + 5),)
    heard.time_passed(now_ms + 6)
    assert heard.due(EPOCH, 1) == ()


def test_many_claims_are_processed_in_batches(node: Node) -> None:
    heard = ReceivedWatermarks()
    claims = [claim(node, 1, table=f"t{number}") for number in range(ENTRIES_PER_MESSAGE + 1)]
    heard.take_untrusted(message(node, 0, *claims), node.time.now_ms)
    parts = [heard.due(EPOCH, 1) for _ in range(3)]
    assert [len(part) for part in parts] == [ENTRIES_PER_MESSAGE, 1, 0]
