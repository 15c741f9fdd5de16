"""Remember which writes `evict --all` has erased, so that it does not cast doubt on the table's other rows.

A delete clears a row's state. Without this list, an insert that leaves out its nulls could then not be told from an
edit of a row whose insert was erased.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from meshnode.codec.digest import blake3_256
from meshnode.model.event import Event
from meshnode.store.log import event_log, history_gaps
from meshnode.store.log.history_gaps import Gap
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry

# Names in `meshnode_meta`, per table number.
_IS_COMPLETE: Final = "erased_writes_{}"  # absent if the gap predates the list, as after an upgrade or a rebuild
_BATCH: Final = "erased_writes_{}_{}"  # per log position: a batch's fingerprints, concatenated
_HASH_BYTES: Final = 6


def is_own_eviction(gap: Gap) -> bool:
    """Return whether a gap was left by `evict --all` on this device."""
    return gap.reason == history_gaps.EVICTED_ALL and not gap.site


def fingerprint(event: Event) -> bytes:
    """Return a hash of an event's key, followed by one of its rank. It is empty for an event without values."""
    return _hash(event.key_bytes) + _hash(event.rank) if event.columns else b""


def record(tx: Tx, entry: TableEntry, fingerprints: Mapping[int, bytes]) -> None:
    """Add the fingerprints of erased events, given by log position. Call this before recording their gap."""
    if not any(map(is_own_eviction, history_gaps.of_table(tx, entry))):  # no earlier write is missing
        tx.execute("DELETE FROM meshnode_meta WHERE name GLOB ?", (_BATCH.format(entry.no, "*"),))
        meta.write(tx, _IS_COMPLETE.format(entry.no), 1)
    # A list that lacks earlier erasures proves nothing, so it is not extended.
    if meta.read(tx, _IS_COMPLETE.format(entry.no)):
        meta.write(tx, _BATCH.format(entry.no, min(fingerprints)), b"".join(fingerprints.values()))


def may_lack(tx: Tx, table_no: int, key: bytes) -> bool:
    """Return whether a row may have an erased write that has not been fetched again."""
    # Without a complete list, any row may be affected.
    if not meta.read(tx, _IS_COMPLETE.format(table_no)):
        return True
    row = _hash(key)
    sql = "SELECT CAST(value AS BLOB) FROM meshnode_meta WHERE name GLOB ? AND instr(value, ?)"
    batches = b"".join(each for (each,) in tx.execute(sql, (_BATCH.format(table_no, "*"), row)))
    # A fingerprint starts with its row's hash, so each match is one of this row's erased writes.
    erased = {batches[each.start() : each.end() + _HASH_BYTES] for each in re.finditer(re.escape(row), batches)}
    return not erased <= {fingerprint(event) for _, event in event_log.of_row(tx, table_no, key, annotations=True)}


def _hash(data: bytes) -> bytes:
    return blake3_256(data)[:_HASH_BYTES]
