"""Negotiation, staging, replay and erasure of compressed batches (protocol §19)."""

from __future__ import annotations

from pathlib import Path

import pytest
from support.pair import Node, Wire, mesh
from support.records import site_key

from meshnode.engine.delivery import outbox
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.features.retention.erasure import forget
from meshnode.sync.effects import SendEvents
from meshnode.wire.frame_decoder import decode_events_untrusted
from meshnode.wire.frames import FEATURE_DEFLATE, BatchFrame, digest
from meshnode.wire.stream_state import PATH, OutboundStream, Settlement, StagedFrame

PEER = site_key(2).site
AGREED = frozenset({FEATURE_DEFLATE})
DEFLATES = PeerFilter(features=AGREED)


@pytest.fixture
def node(tmp_path: Path) -> Node:
    """A member with the test table. Its peer is offline."""
    return mesh(tmp_path, 2)[0]


@pytest.fixture
def stream(node: Node) -> OutboundStream:
    """A stream to a peer that already has the records."""
    opened = outbox.open_epoch(node.context, PEER, PATH, expected=None, at=outbox.GENESIS)
    assert opened is not None
    (records,) = staged(node, opened, DEFLATES, 0)
    assert staged(node, opened, DEFLATES, 1, Settlement(1, records.staged.digest, ())) == ()
    return opened


def staged(
    node: Node, stream: OutboundStream, offered: PeerFilter, known_no: int, *settled: Settlement
) -> tuple[StagedFrame, ...]:
    result = outbox.advance(
        node.context,
        PEER,
        PATH,
        epoch=stream.epoch,
        settled=settled,
        known_no=known_no,
        room=8,
        retry=False,
        watermarks=False,
        offered=offered,
    )
    assert result is not None
    return result.frames


def test_batches_are_deflated_if_negotiated_and_smaller(node: Node, stream: OutboundStream) -> None:
    many = [node.write(f"n{number}", "the same text " * 3) for number in range(50)]
    (frame,) = staged(node, stream, DEFLATES, 1)
    batch = decode_events_untrusted(frame.cbor, AGREED)
    assert isinstance(batch, BatchFrame)
    assert batch.events == [event.data for event in many]
    assert len(frame.cbor) < sum(len(event.data) for event in many) / 2
    assert frame.staged.digest == digest(frame.cbor), "of the frame as it is sent"
    node.crash()
    again = outbox.resend(node.context, PEER, PATH, epoch=stream.epoch, from_no=2, offered=DEFLATES)
    assert again == (frame,)


def test_a_peer_that_reconnects_without_the_feature_gets_no_deflated_frames(node: Node, stream: OutboundStream) -> None:
    event = node.write("n", "the same text " * 200)
    staged(node, stream, DEFLATES, 1)
    assert outbox.resend(node.context, PEER, PATH, epoch=stream.epoch, from_no=1, offered=PeerFilter()) is None
    anew = outbox.open_epoch(node.context, PEER, PATH, expected=stream.epoch, at=outbox.SETTLED)
    assert anew is not None
    (frame,) = staged(node, anew, PeerFilter(), 0)
    assert event.data in frame.cbor


@pytest.mark.parametrize(("offered", "title"), [(PeerFilter(), "the same text " * 200), (DEFLATES, "short")])
def test_batches_are_not_deflated_otherwise(
    node: Node, stream: OutboundStream, offered: PeerFilter, title: str
) -> None:
    event = node.write("n", title)
    (frame,) = staged(node, stream, offered, 1)
    assert event.data in frame.cbor


def test_incompressible_batches_are_sent_uncompressed(node: Node, stream: OutboundStream) -> None:
    event = node.write("n", node.time.random_bytes(4_000))  # type: ignore[arg-type]
    (frame,) = staged(node, stream, DEFLATES, 1)
    assert event.data in frame.cbor


def test_forget_finds_rows_in_deflated_staged_frames(node: Node, stream: OutboundStream) -> None:
    """An event removed from the log may remain in a staged frame, where compression hides it from a search."""
    for number in range(20):
        node.write("PRIVATE", "SECRET text " * 10 + str(number))
    (frame,) = staged(node, stream, DEFLATES, 1)
    assert b"PRIVATE" not in frame.cbor
    node.query("UPDATE meshnode_staged SET items = x'00'")  # make the stored positions useless
    forget(node.context, "main", "notes", {"id": "PRIVATE"})
    assert node.query("SELECT count(*) FROM meshnode_staged") == [(0,)]


@pytest.mark.parametrize("features", [(FEATURE_DEFLATE,), ()])
def test_deflate_requires_both_peers(tmp_path: Path, features: tuple[str, ...]) -> None:
    left, right = mesh(tmp_path, 2)
    right.features = features
    for number in range(40):
        left.write(f"n{number}", "the same text")
    wire = Wire(left, right)
    wire.settle()
    assert right.events() == left.events()
    deflated = any(b"deflated" in each.data for each in wire.left.effects if isinstance(each, SendEvents))
    assert deflated is bool(features)
