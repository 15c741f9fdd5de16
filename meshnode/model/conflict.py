"""Data types for conflicts: concurrent writes to one cell by two sites.

SSP/1 resolves them by last-writer-wins. The conflict store records that neither author had seen the other's write
(protocol §5.9, §27).
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

import msgspec

from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256
from meshnode.model.blobs import LargeValue
from meshnode.model.event import Cell
from meshnode.model.hlc import Hlc, Rank, rank_bytes

ID_BYTES: Final = 16
SITE_OF_RANK: Final = slice(16, 32)
EVENT_ID_OF_RANK: Final = slice(32, 64)

# The values of `Detail.kind`, besides those of `Kind`. Each is a `Kind.CELL` with a column, or else a `Kind.DELETE`.
WRITE: Final = "write"  # two events conflict
VALUE: Final = "value"  # a value of an adopted file has lost
INCOMPLETE: Final = "incomplete"  # a file hides what an edit has left of a deleted row

# The values of `Detail.text` for totals (`app_files/adoption/showing/wrong_totals.py`).
COMPUTED_TOTAL: Final = "in doubt: the application's triggers give this total another value"
UNCHECKED_TOTAL: Final = "in doubt: this total could not be checked against the rows behind it"
UNCHECKED_ROW: Final = "in doubt: the totals that depend on this row could not be checked"

# The `Detail.text` for a dangling reference (`app_files/adoption/showing/leftovers.py`).
LEFTOVER: Final = "not linked: another device has added a row with the id of the missing one"

_DIRECTLY_COMPARABLE: Final = (type(None), bool, int, str, bytes)

type WrittenValue = Cell | dict[str, Cell]
"""A cell's value. In a write/delete conflict, the written columns, or None for the delete."""


class Status(StrEnum):
    OPEN = "open"
    ACKNOWLEDGED = "acknowledged"  # the user has seen it and left the value unchanged
    RESOLVED = "resolved"  # superseded by a write whose author had seen both sides
    WITHDRAWN = "withdrawn"  # one of the writes was revoked
    # Tracked, but not a matter for the user yet: a merge rule has yet to be tried, or changes are still arriving.
    UNLISTED = "agreed"  # released databases store this value


class Kind(StrEnum):
    """What a person is asked."""

    CELL = "cell"  # two values for one cell
    DELETE = "delete"  # a row was edited on one device and deleted on another
    ORPHAN = "orphan"  # a row's parent is missing
    UNIQUE = "unique"  # two rows have one unique value
    SAME_ID = "id"  # two rows have one id
    DUPLICATE = "duplicate"  # two rows were merged into one
    INVALID = "invalid"  # the application's database refuses a row
    CYCLE = "cycle"  # two moves made a row its own ancestor
    ORIGIN = "origin"  # devices have published different versions of the same content


@dataclass(frozen=True, slots=True)
class Side:
    """One of the two conflicting writes. `kept` is False if its value is not available."""

    rank: Rank
    value: WrittenValue
    kept: bool = True
    cells: Mapping[str, Rank] | None = None  # the event of each cell, if the side is a version of a row

    @property
    def is_write(self) -> bool:
        """Whether this is the write in a write/delete conflict. The delete is the side with `kept` and no value."""
        return not self.kept or self.value is not None

    @property
    def has_large_value(self) -> bool:
        """Whether the value is, or contains, a reference that has not been loaded."""
        return LargeValue in map(type, self.value.values() if isinstance(self.value, dict) else [self.value])

    @property
    def site(self) -> bytes:
        return self.rank[SITE_OF_RANK]

    @property
    def event_id(self) -> bytes:
        return self.rank[EVENT_ID_OF_RANK]


class Version(msgspec.Struct, frozen=True, array_like=True):
    """One side of a conflict: a cell's value, a row's values, or None for a delete."""

    rank: Rank
    value: Any

    @classmethod
    def local(cls, site: bytes, at_ms: int, value: Any) -> Version:
        """Return a version that was in the file and has no event."""
        return cls(rank_bytes(Hlc(max(at_ms, 0), 0), site, bytes(32)), value)

    @property
    def site(self) -> bytes:
        return self.rank[SITE_OF_RANK]


class Detail(msgspec.Struct, frozen=True):
    """What a conflict is about. If a row is hidden, it is the `first` side."""

    kind: str
    first: Version
    second: Version
    column: str | None = None
    text: str = ""
    rival: bytes | None = None  # the key of the row that is shown instead, or of the second side's row in a cycle
    undo: list[dict[str, Any]] = []  # in a cycle, the cells that undo each side's move, or none if they are unknown
    deleted_row: dict[str, Any] | None = None  # as the file last had it, if it was deleted while the conflict was open
    clashing: tuple[str, ...] = ()  # the unique columns in which the rival has the same values
    version: bytes | None = None  # a hash of the hidden row's writes in a UNIQUE clash; earlier releases omit it
    refusal: str = ""  # why the database refuses an invalid row
    is_left_out: bool = False  # the row was hidden when a migration changed the primary key, and was not copied
    has_chosen_key: bool = False  # the hidden duplicate has a key that a user gave it, and its rival has another
    used_stale_id: bool = False  # the first side was written under an id that sync had moved
    parent_cells: list[dict[str, Any]] = []  # by side, the reference cells that go with a foreign key's value
    reference_cells: dict[str, Any] | None = None  # of a row that is listed whole, to tell which parents it means

    @property
    def is_rival_child(self) -> bool:
        """Whether its first side is a row whose key a child of another parent has got too."""
        return self.reference_cells is not None

    @property
    def is_leftover(self) -> bool:
        """Whether its first side leads a dangling reference to the row that has since got its id."""
        return self.text == LEFTOVER

    @property
    def doubts_total(self) -> bool:
        """Whether it says that a total may be wrong. No device has written its first side."""
        return self.text in (COMPUTED_TOTAL, UNCHECKED_TOTAL, UNCHECKED_ROW)

    @property
    def is_unchecked_row(self) -> bool:
        """Whether it is about a row behind a total. `column` then names the total, with its table."""
        return self.text == UNCHECKED_ROW


def conflict_id(schema: str, table: str, key_bytes: bytes, column: str | None, one: Rank, other: Rank) -> bytes:
    """Return the conflict's id, which is the same on every node.

    A conflict that is derived from ancestry passes the losing write as both ranks, so a new winner keeps the id.
    """
    pair = sorted((one[EVENT_ID_OF_RANK], other[EVENT_ID_OF_RANK]))
    return blake3_256(cbor.encode([schema, table, key_bytes, column, *pair]))[:ID_BYTES]


def same_value(one: Any, other: Any) -> bool:
    """Compare values by their encoding, so `true`, 1 and 1.0 all differ, as do 0.0 and -0.0 (protocol §2)."""
    # A reference to a blob equals the text or bytes that it stands for.
    if type(one) is LargeValue or type(other) is LargeValue:
        return bool(one.stands_for(other) if type(one) is LargeValue else other.stands_for(one))
    if type(one) is not type(other):
        return False
    if type(one) is dict:
        return one.keys() == other.keys() and all(same_value(value, other[name]) for name, value in one.items())
    return bool(one == other) if type(one) in _DIRECTLY_COMPARABLE else cbor.encode(one) == cbor.encode(other)
