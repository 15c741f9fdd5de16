"""Identical batches are read and compressed once, and invalidated when the log changes (protocol §8)."""

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pytest
from support.pair import Node, mesh
from support.records import site_key

from meshnode.engine.delivery import outbox
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.errors import CorruptStateError
from meshnode.mesh.retention.erasure import forget
from meshnode.store.delivery import offers
from meshnode.wire.frame_decoder import decode_events_untrusted
from meshnode.wire.frames import BatchFrame
from meshnode.wire.stream_state import PATH, AdvanceResult

ONE, OTHER = site_key(2).site, site_key(3).site


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return mesh(tmp_path, 3)[0]


def staged(node: Node, peer: bytes) -> AdvanceResult:
    """Return the initial frames of a new stream to a peer."""
    opened = outbox.open_epoch(node.context, peer, PATH, expected=None, at=outbox.GENESIS)
    assert opened is not None
    result = outbox.advance(
        node.context,
        peer,
        PATH,
        epoch=opened.epoch,
        settled=(),
        known_no=0,
        room=8,
        retry=False,
        watermarks=False,
        offered=PeerFilter(),
        linked=frozenset(),
    )
    assert result is not None
    return result


def events(result: AdvanceResult) -> list[Sequence[bytes]]:
    frames = [decode_events_untrusted(each.cbor) for each in result.frames]
    return [frame.events for frame in frames if isinstance(frame, BatchFrame)]


def test_a_batch_for_two_peers_is_read_once(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    written = [node.write(f"row {number}", "the same text again and again").data for number in range(40)]
    first = events(staged(node, ONE))
    with monkeypatch.context() as patch:
        patch.delattr(offers, "events_after")
        second = events(staged(node, OTHER))
    assert [*first[0]] == [*second[0]] == written


def test_events_written_after_caching_are_sent_too(node: Node) -> None:
    before = node.write("one", "text").data
    staged(node, ONE)
    after = node.write("two", "text").data
    assert [*events(staged(node, OTHER))[0]] == [before, after]


def test_a_forgotten_row_is_not_sent_from_memory(node: Node) -> None:
    node.write("secret", "text")
    kept = node.write("other", "text").data
    staged(node, ONE)
    forget(node.context, "main", "notes", {"id": "secret"})
    assert [*events(staged(node, OTHER))[0]] == [kept]


def test_a_write_by_another_connection_invalidates_the_cache(node: Node) -> None:
    node.write("one", "text")
    staged(node, ONE)
    with closing(sqlite3.connect(node.context.db.path)) as other, other:
        other.execute("UPDATE meshnode_log SET event = x'00'")
    with pytest.raises(CorruptStateError):
        staged(node, OTHER)
