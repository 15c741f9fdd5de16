"""The stored form of a packed row state in `meshnode_rows.state`. Every reader of that column must `expand` it.

A row of an adopted table that one upsert wrote has a short record (`layouts.py`): the reference, and that event's HLC
and id. Its layout is the site id, followed by the packed column names. Any other state is stored as it is.
"""

from collections.abc import Mapping
from typing import Final

from meshnode.merge.rows import AFTER_ONE_RANK, ONE_WRITE
from meshnode.store.sqlite import layouts
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.layouts import REFERENCE_BYTES, TAG

_HLC_BYTES: Final = 16
_SITE_BYTES: Final = 16
_HLC_AT: Final = len(ONE_WRITE)
_SITE_AT: Final = _HLC_AT + _HLC_BYTES
_ID_AT: Final = _SITE_AT + _SITE_BYTES
_SHORT_ID_AT: Final = REFERENCE_BYTES + _HLC_BYTES


def shorten(references: layouts.References, packed: bytes) -> bytes:
    if not packed.startswith(ONE_WRITE) or len(packed) <= AFTER_ONE_RANK:
        return packed
    reference = references[packed[_SITE_AT:_ID_AT] + packed[AFTER_ONE_RANK:]]
    return reference + packed[_HLC_AT:_SITE_AT] + packed[_ID_AT:AFTER_ONE_RANK] if reference else packed


def expand[T](tx: Tx, stored: T) -> T | bytes:
    """Return the packed state. If it or its layout is damaged, the result cannot be unpacked."""
    if not isinstance(stored, bytes) or stored[:1] != TAG:
        return stored
    return _joined(stored, layouts.get(tx, stored[:REFERENCE_BYTES]))


def expand_with(known: Mapping[bytes, bytes], stored: bytes) -> bytes:
    """Like `expand`, with the layouts given by reference."""
    return _joined(stored, known.get(stored[:REFERENCE_BYTES]))


def _joined(stored: bytes, layout: bytes | None) -> bytes:
    if layout is None:
        return stored
    hlc, event_id = stored[REFERENCE_BYTES:_SHORT_ID_AT], stored[_SHORT_ID_AT:]
    return b"".join((ONE_WRITE, hlc, layout[:_SITE_BYTES], event_id, layout[_SITE_BYTES:]))


def shape(stored: bytes) -> bytes:
    """Return what a short record has in common with all others of its layout, or else the whole state."""
    return stored[:REFERENCE_BYTES] if stored[:1] == TAG else stored


def may_contain(tx: Tx, part: bytes) -> str:
    """Return an SQL condition that holds at least for the states that contain a packed column name."""
    references = ", ".join(f"x'{each.hex()}'" for each, layout in layouts.read_all(tx).items() if part in layout)
    return f"(instr(state, x'{part.hex()}') OR substr(state, 1, {REFERENCE_BYTES}) IN ({references}))"
