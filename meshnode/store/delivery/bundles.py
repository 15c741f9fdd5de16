"""Store exported bundles and each peer's bundle cursor (see `offline/bundles/bundle_format.py`)."""

from typing import Any, Final

import msgspec

from meshnode.codec.digest import DIGEST_BYTES
from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.limits import BUNDLES_KEPT
from meshnode.store.delivery import outbound_stream, resend_queue
from meshnode.store.delivery.outbound_stream import Outbound, Stream
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import EPOCH_BYTES, REQUEST_ID_BYTES
from meshnode.wire.stream_state import BUNDLE_PATH

ANY: Final = 0  # the site number of a bundle for any member
_COLUMNS: Final = "site_no, epoch, last_no, digest, start, cursor, record_cursor, answers"


class ExportedBundle(msgspec.Struct, frozen=True):
    """An exported bundle. Together with its predecessors, it carries everything up to its cursors."""

    site_no: int  # the recipient, or ANY
    epoch: bytes
    last_no: int  # number of the last frame
    digest: bytes  # of the last frame; empty if there are no frames
    start: int  # it covers the log from this position to `cursor`
    cursor: int
    record_cursor: int
    answers: tuple[bytes, ...] = ()  # ids of the peer's requests that it answers


def add(tx: Tx, written: ExportedBundle) -> None:
    """Record a bundle. It is kept while a peer may still acknowledge it."""
    *fields, answers = msgspec.structs.astuple(written)
    sql = f"INSERT INTO meshnode_bundles ({_COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?)"  # noqa: S608  # constant SQL
    tx.execute(sql, (*fields, b"".join(answers)))


def for_peer(tx: Tx, site_no: int) -> list[ExportedBundle]:
    """Return the bundles that the peer may have, oldest first. Raises CorruptStateError if one is unreadable."""
    rows = tx.execute(
        f"SELECT {_COLUMNS} FROM meshnode_bundles WHERE site_no IN (?, ?) ORDER BY no",  # noqa: S608  # constant SQL
        (site_no, ANY),
    )
    return [_read(row) for row in rows.fetchall()]


def find(tx: Tx, epoch: bytes) -> ExportedBundle | None:
    sql = f"SELECT {_COLUMNS} FROM meshnode_bundles WHERE epoch = ? ORDER BY no DESC LIMIT 1"  # noqa: S608
    row = tx.execute(sql, (epoch,)).fetchone()
    return _read(row) if row else None


def mark_received(tx: Tx, stream: Stream, written: ExportedBundle) -> None:
    """Advance the peer's cursor past a fully imported bundle, and clear the requests that it answered."""
    settled = Outbound(
        written.epoch,
        written.cursor,
        written.record_cursor,
        written.last_no,
        written.digest,
        offer_cursor=written.cursor,
    )
    outbound_stream.write_outbound(tx, stream, settled)
    for request_id in written.answers:
        resend_queue.remove_answer(tx, stream, request_id)
    # Of the bundles before this one, keep only the latest few.
    tx.execute(
        "DELETE FROM meshnode_bundles WHERE no IN (SELECT no FROM meshnode_bundles WHERE site_no = ?"
        " AND no < (SELECT no FROM meshnode_bundles WHERE epoch = ?) ORDER BY no DESC LIMIT -1 OFFSET ?)",
        (stream.no, written.epoch, BUNDLES_KEPT),
    )


def reset_peer(tx: Tx, stream: Stream, now_ms: int) -> bool:
    """Make the peer's next bundle start at the beginning of the log. Return whether its cursor moved."""
    before = outbound_stream.read_outbound(tx, stream)
    if before is None or not (before.cursor or before.record_cursor):
        return False
    outbound_stream.write_outbound(tx, stream, Outbound(before.epoch, rewound_ms=now_ms))
    return True


def reset_all(tx: Tx, now_ms: int) -> bool:
    """Make every peer's next bundle start over, because earlier ones left out events that must now be sent.

    An ack of an earlier bundle then advances no cursor. Return whether anything changed.
    """
    sql = "UPDATE meshnode_bundles SET start = 0, cursor = 0, record_cursor = 0 WHERE cursor > 0"
    voided_bundles = tx.execute(sql).rowcount
    streams = [each for each in outbound_stream.streams(tx) if each.path == BUNDLE_PATH]
    moved = [each for each in streams if reset_peer(tx, each, now_ms)]
    return bool(moved) or voided_bundles > 0


def _read(row: tuple[Any, ...]) -> ExportedBundle:
    """Decode a stored bundle record. Raises CorruptStateError if a field has the wrong type or size."""
    site_no, epoch, last_no, digest, start, cursor, record_cursor, answers = row
    if (
        type(epoch) is not bytes
        or len(epoch) != EPOCH_BYTES
        or type(digest) is not bytes
        or len(digest) != (DIGEST_BYTES if last_no else 0)  # the digest of the last frame, if there is one
        or type(answers) is not bytes
        or len(answers) % REQUEST_ID_BYTES
        or any(type(number) is not int or number < 0 for number in (last_no, start, cursor, record_cursor))
    ):
        raise CorruptStateError(f"the stored state of an exported bundle cannot be read: {REPAIR_ADVICE}")
    ids = [answers[at : at + REQUEST_ID_BYTES] for at in range(0, len(answers), REQUEST_ID_BYTES)]
    return ExportedBundle(site_no, epoch, last_no, digest, start, cursor, record_cursor, tuple(ids))
