"""Ack ranges record when a peer received this node's events, and when that is unknown."""

from __future__ import annotations

from pathlib import Path
from random import Random

from support.pair import Node, Wire, mesh

from meshnode.engine.delivery import outbox
from meshnode.engine.delivery.session_setup import open_link
from meshnode.limits import ACK_RANGES
from meshnode.model.ack_ranges import (
    LIVE,
    MERGED,
    ORDERED,
    RESENT,
    SENT,
    AckRange,
    acked_by,
    first_acked,
    prune_ranges,
    was_sent,
)
from meshnode.model.hlc import Hlc
from meshnode.model.policy import TableClass
from meshnode.store.delivery import ack_history
from meshnode.wire.frames import Request
from meshnode.wire.stream_state import PATH


def at(clock: int) -> Hlc:
    return Hlc(clock, 0)


def ranges(node: Node, peer: Node) -> list[AckRange]:
    with node.context.transaction() as tx:
        return ack_history.of_peer(tx, node.context.sites.number(tx, peer.site))


def test_the_earliest_ack_with_a_clock_is_used() -> None:
    found = [
        AckRange(1, 4, at(10), ORDERED),
        AckRange(5, 8, None, ORDERED),
        AckRange(3, 3, at(7), LIVE),
        AckRange(6, 6, at(12), RESENT),
    ]
    assert [acked_by(found, position) for position in (2, 3, 5, 6, 9)] == [at(10), at(7), None, at(12), None]
    assert [first_acked(found, position) for position in (2, 3, 5, 6, 9)] == [at(10), at(7), None, None, None]
    assert [was_sent(found, position) for position in (1, 8, 9)] == [True, True, False]


def test_first_delivery_is_unknown_for_previously_sent_events() -> None:
    found = [AckRange(0, 3, None, SENT), AckRange(1, 4, at(10), ORDERED)]
    assert (acked_by(found, 2), first_acked(found, 2), first_acked(found, 4)) == (at(10), None, at(10))


def test_pruning_never_makes_an_ack_earlier() -> None:
    random = Random(1)
    found = [AckRange(0, 2, None, SENT)]
    for number in range(80):
        hlc = None if random.random() < 0.1 else at(number)
        found.append(AckRange(number * 3 + 1, number * 3 + 3, hlc, ORDERED))
        if random.random() < 0.3:
            found.append(AckRange(number * 3 + 2, number * 3 + 2, at(max(number - 1, 0)), LIVE))
    kept = prune_ranges(found, 32)
    assert len(kept) <= 32
    for position in range(1, 241):
        exact, less = acked_by(found, position), acked_by(kept, position)
        assert less is None or (exact is not None and less >= exact)
        assert first_acked(kept, position) in (None, first_acked(found, position))


def test_a_pruned_live_frame_still_precedes_the_batch() -> None:
    kept = prune_ranges([AckRange(position, position, at(position), LIVE) for position in range(10, 50)], 32)
    found = [*kept, AckRange(1, 49, at(99), ORDERED)]
    assert [first_acked(found, position) for position in (9, 10, 49)] == [at(99), None, at(49)]


def test_ack_ranges_of_a_long_stream_are_bounded(tmp_path: Path) -> None:
    left, right = mesh(tmp_path, 2)
    for number in range(40):
        left.write("n1", str(number))
        wire = Wire(left, right)
        wire.settle()
        wire.cut()
    found = ranges(left, right)
    assert 0 < len(found) <= ACK_RANGES
    clocks = [acked_by(found, position) for position in range(1, 41)]
    assert None not in clocks
    assert clocks == sorted(clocks)  # type: ignore[type-var]


def test_acks_are_discarded_when_a_peer_loses_its_database(tmp_path: Path) -> None:
    left, right = mesh(tmp_path, 2)
    left.write("n1", "Milk")
    Wire(left, right).settle()
    assert acked_by(ranges(left, right), 1) is not None
    right.lose()
    right.create_notes()
    right.admit(*(row[0] for row in left.query("SELECT record FROM meshnode_records")))  # type: ignore[arg-type]
    wire = Wire(left, right)
    left.time.now_ms += 1
    while not any(each.kind == SENT for each in ranges(left, right)):
        for step in wire.steps()[:1]:
            step()
    assert acked_by(ranges(left, right), 1) is None
    wire.settle()
    assert acked_by(ranges(left, right), 1) is not None
    assert first_acked(ranges(left, right), 1) is None


def test_a_restarted_stream_marks_sent_events_as_possibly_delivered(tmp_path: Path) -> None:
    left, right = mesh(tmp_path, 2)
    left.write("n1", "Milk")
    wire = Wire(left, right)
    wire.settle()
    (before,) = ranges(left, right)
    left.write("n2", "Bread")
    wire.left.run_job()  # staged, and lost with the link
    wire.cut()
    opened = open_link(left.context, right.site, PATH).outbound
    assert opened is not None
    assert len(opened.staged) == 1
    again = outbox.open_epoch(left.context, right.site, PATH, expected=opened.epoch, at="settled")
    assert again is not None
    assert ranges(left, right) == [AckRange(0, 2, None, SENT), before]
    outbox.open_epoch(left.context, right.site, PATH, expected=again.epoch, at="genesis")
    assert ranges(left, right) == [AckRange(0, 2, None, SENT)]


def test_requested_or_filtered_events_do_not_count_as_received(tmp_path: Path) -> None:
    """An ack proves nothing about an event that its frame skipped."""
    left, right = mesh(tmp_path, 2)
    left.classify(TableClass.PRIVATE)
    left.write("n1", "private")
    left.write("n1", "shared", table=("main", "more"))
    Wire(left, right).settle()
    assert acked_by(ranges(left, right), 1) is not None
    left.classify(TableClass.SHARED)
    assert acked_by(ranges(left, right), 1) is None
    for end in list(left.ends):
        end.wire.settle()
    assert right.rows() == {"n1": "private"}
    assert acked_by(ranges(left, right), 1) is not None
    asked = Request(id=bytes(8), what="table", schema="main", table="notes")
    assert outbox.queue_answer(left.context, right.site, PATH, asked)
    left.write("n2", "Bread")
    left.ends[0].run_job()
    assert acked_by(ranges(left, right), 1) is None
    left.ends[0].wire.settle()
    assert acked_by(ranges(left, right), 1) is not None
    assert first_acked(ranges(left, right), 1) is None


def test_a_partly_rejected_frame_does_not_count_as_received(tmp_path: Path) -> None:
    left, right = mesh(tmp_path, 2)
    left.context.clock = at(left.time.now_ms + 400_000)
    left.write("n1", "of a clock that is ahead")
    wire = Wire(left, right)
    wire.settle()
    assert right.rows() == {}
    assert [(each.hlc, each.kind) for each in ranges(left, right)] == [(None, ORDERED)]
    left.time.now_ms += 200_000
    for end in list(left.ends):
        end.timer()
    wire.settle()
    assert right.rows() != {}
    assert acked_by(ranges(left, right), 1) is not None
    assert MERGED not in {each.kind for each in ranges(left, right)}
