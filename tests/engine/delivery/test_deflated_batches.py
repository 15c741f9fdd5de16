"""Negotiation, staging, replay and erasure of compressed batches (protocol §19)."""

from pathlib import Path

import pytest
from support.pair import Node, mesh
from support.records import site_key

from meshnode.engine.delivery import outbox
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.mesh.retention.erasure import forget
from meshnode.wire.frame_decoder import decode_events_untrusted
from meshnode.wire.frames import BatchFrame, digest
from meshnode.wire.stream_state import PATH, OutboundStream, Settlement, StagedFrame

PEER = site_key(2).site


@pytest.fixture
def node(tmp_path: Path) -> Node:
    """A member with the test table. Its peer is offline."""
    return mesh(tmp_path, 2)[0]


@pytest.fixture
def stream(node: Node) -> OutboundStream:
    """A stream to a peer that already has the records."""
    opened = outbox.open_epoch(node.context, PEER, PATH, expected=None, at=outbox.GENESIS)
    assert opened is not None
    (records,) = staged(node, opened, PeerFilter(), 0)
    assert staged(node, opened, PeerFilter(), 1, Settlement(1, records.staged.digest, ())) == ()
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


def test_batches_are_deflated_if_that_is_smaller(node: Node, stream: OutboundStream) -> None:
    many = [node.write(f"n{number}", "the same text " * 3) for number in range(50)]
    (frame,) = staged(node, stream, PeerFilter(), 1)
    batch = decode_events_untrusted(frame.cbor)
    assert isinstance(batch, BatchFrame)
    assert batch.events == [event.data for event in many]
    assert len(frame.cbor) < sum(len(event.data) for event in many) / 2
    assert frame.staged.digest == digest(frame.cbor), "of the frame as it is sent"
    node.crash()
    again = outbox.resend(node.context, PEER, PATH, epoch=stream.epoch, from_no=2, offered=PeerFilter())
    assert again == (frame,)


def test_small_batches_are_not_deflated(node: Node, stream: OutboundStream) -> None:
    event = node.write("n", "short")
    (frame,) = staged(node, stream, PeerFilter(), 1)
    assert event.data in frame.cbor


def test_incompressible_batches_are_sent_uncompressed(node: Node, stream: OutboundStream) -> None:
    event = node.write("n", node.time.random_bytes(4_000))  # type: ignore[arg-type]
    (frame,) = staged(node, stream, PeerFilter(), 1)
    assert event.data in frame.cbor


def test_forget_finds_rows_in_deflated_staged_frames(node: Node, stream: OutboundStream) -> None:
    """An event removed from the log may remain in a staged frame, where compression hides it from a search."""
    for number in range(20):
        node.write("PRIVATE", "SECRET text " * 10 + str(number))
    (frame,) = staged(node, stream, PeerFilter(), 1)
    assert b"PRIVATE" not in frame.cbor
    node.query("UPDATE meshnode_staged SET items = x'00'")  # make the stored positions useless
    forget(node.context, "main", "notes", {"id": "PRIVATE"})
    assert node.query("SELECT count(*) FROM meshnode_staged") == [(0,)]
