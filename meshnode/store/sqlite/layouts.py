"""Store once what many records repeat.

A *layout* has column names and a site id, and never a value or a key. A *short record* starts with a *reference* to its
layout: a tag, and the layout's CRC-32. Layouts are never changed or removed, so a record reads the same after any
change to its table's columns. The checksum detects a damaged layout, and a second table holds a spare copy of each.
"""

import zlib
from typing import Final

from meshnode.store.sqlite.database import Tx

TABLES: Final = ("meshnode_layouts", "meshnode_spare_layouts")
TAG: Final = b"\x01"  # a full record starts with a MessagePack array instead
REFERENCE_BYTES: Final = 5

# A member could write every row with other columns. Past these limits, records are stored in full.
MOST_LAYOUTS: Final = 4096
_LAYOUT_BYTES: Final = 4096


class References(dict[bytes, bytes]):
    """The reference to each layout, or b"" if it cannot be stored. Looking one up stores it.

    Use an instance for one write only, because a rollback removes the layouts again.
    """

    def __init__(self, tx: Tx) -> None:
        self._tx = tx

    def __missing__(self, layout: bytes) -> bytes:
        self[layout] = reference = _add(self._tx, layout)
        return reference


def _add(tx: Tx, layout: bytes) -> bytes:
    number = zlib.crc32(layout)
    if (stored := _read(tx, number)) is None:
        if len(layout) > _LAYOUT_BYTES or _count(tx) >= MOST_LAYOUTS:
            return b""
        for table in TABLES:
            tx.execute(f"INSERT OR REPLACE INTO {table} VALUES (?, ?)", (number, layout))  # noqa: S608
    elif stored != layout:  # another layout has the same checksum
        return b""
    cached(tx)[reference := reference_to(number)] = layout
    return reference


def get(tx: Tx, reference: bytes) -> bytes | None:
    """Return a layout, or None if neither copy is intact."""
    try:
        layout: bytes | None = tx.cache[__name__][reference]
    except KeyError:
        if (layout := _read(tx, int.from_bytes(reference[len(TAG) :]))) is not None:
            cached(tx)[reference] = layout
    return layout


def cached(tx: Tx) -> dict[bytes, bytes]:
    """Return the layouts that have been read so far, by reference."""
    known: dict[bytes, bytes] = tx.cache.setdefault(__name__, {})
    return known


def read_all(tx: Tx) -> dict[bytes, bytes]:
    """Return every readable layout by reference, and cache it."""
    for (number,) in tx.execute("SELECT no FROM meshnode_layouts UNION SELECT no FROM meshnode_spare_layouts"):
        get(tx, reference_to(number))
    return cached(tx)


def is_intact(number: object, layout: object) -> bool:
    return type(layout) is bytes and zlib.crc32(layout) == number


def has_damage(tx: Tx) -> bool:
    """Return whether a copy of any layout is damaged or missing."""
    main, spare = (tx.execute(f"SELECT no, layout FROM {table} ORDER BY no").fetchall() for table in TABLES)  # noqa: S608
    return main != spare or not all(is_intact(*each) for each in main)


def _read(tx: Tx, number: int) -> bytes | None:
    for table in TABLES:
        found = tx.execute(f"SELECT layout FROM main.{table} WHERE no = ?", (number,)).fetchone()  # noqa: S608
        if found and is_intact(number, found[0]):
            return bytes(found[0])
    return None


def _count(tx: Tx) -> int:
    return int(tx.execute("SELECT count(*) FROM meshnode_layouts").fetchone()[0])


def reference_to(number: int) -> bytes:
    return TAG + (number & 0xFFFFFFFF).to_bytes(4)  # a damaged number may be out of range
