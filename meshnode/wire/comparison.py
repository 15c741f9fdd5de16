"""The data model of set reconciliation between two members (protocol §15). Pure.

Each side has three sets of 16-byte *items*: events, row states, and *frozen* rows, which depend on events below a
horizon. An item is a keyed BLAKE3 hash of an event's bytes, or of a row's key, clocks and values. The hash key derives
from both sides' nonces, so events cannot be crafted to cancel each other out.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

import msgspec

from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256, derive_key, keyed_hash, keyed_numbers
from meshnode.model.hlc import Hlc

EVENTS: Final = 0
ROWS: Final = 1
FROZEN: Final = 2
SETS: Final = (EVENTS, ROWS, FROZEN)

ID_BYTES: Final = 8
NONCE_BYTES: Final = 16
SHAPE_BYTES: Final = 8
ITEM_BYTES: Final = 16
_NAME_BYTES: Final = 128  # size of a name without its key and columns
_CONTEXT: Final = "meshnode 2026 compare v1"

CANNOT_READ: Final = "it cannot read what is to be compared"  # `CompareEnd.reason` after a store error

# Request kinds, in the order of use.
TABLES: Final = "tables"
RANGES: Final = "ranges"
ITEMS: Final = "items"
NAMES: Final = "names"
WHY: Final = "why"
AGAIN: Final = "again"


class ColumnDescriptor(NamedTuple):
    name: str
    shape: bytes


class Checksum(NamedTuple):
    """A checksum, which can be compared with another of the same `shape` (protocol §26)."""

    shape: bytes
    value: int


class TableChecksums(NamedTuple):
    """What one device shows of a table (protocol §26)."""

    schema: str
    name: str
    rows: Checksum
    columns: tuple[Checksum, ...]
    hidden: Checksum | None  # of the rows that its adopted file does not show as they are stored
    current: bool  # false if its adopted file has changes to sign or to take
    erased: bool  # a user has removed current values on purpose
    has_horizon: bool


class TableDescriptor(NamedTuple):
    """One side's horizon and columns for a table. `key` is empty if that side has no such SQL table."""

    schema: str
    name: str
    physical: int
    logical: int
    key: bytes = b""
    columns: tuple[ColumnDescriptor, ...] = ()

    @property
    def horizon(self) -> Hlc:
        return Hlc(self.physical, self.logical)


class Range(NamedTuple):
    """The items of one set whose first `depth` nibbles equal `prefix`."""

    set: int
    depth: int
    prefix: int


class EventName(NamedTuple):
    """Identifies an event. `columns` is None for a delete."""

    set: int  # EVENTS
    table: int  # index into the agreed tables
    site: bytes
    physical: int
    logical: int
    id: bytes
    key: bytes
    columns: tuple[str, ...] | None
    state: int

    @property
    def hlc(self) -> Hlc:
        return Hlc(self.physical, self.logical)


# States of an event at the side that has it.
DELIVERED: Final = 0  # believed to have reached the other side
PENDING: Final = 1  # not delivered yet
DAMAGED: Final = 2  # unreadable


class RowName(NamedTuple):
    """Identifies a row, with the range and digest of its clocks."""

    set: int  # ROWS or FROZEN
    table: int
    key: bytes
    lowest: Hlc
    highest: Hlc
    clocks: bytes
    state: int


# States of a row.
ABSENT: Final = 0  # deleted
SHOWN: Final = 1
WITHHELD: Final = 2
MISSING: Final = 3  # exists according to its clocks, but is not in the SQL table

type Name = EventName | RowName


def name_bytes(name: Name) -> int:
    """Estimate the encoded size of the entry that identifies an event or row in a frame."""
    # Only an upsert lists its columns, each with up to 3 bytes of CBOR header.
    columns = name.columns or () if isinstance(name, EventName) else ()
    return _NAME_BYTES + len(name.key) + sum(3 + len(each.encode()) for each in columns)


# Reasons why a side lacks an item.
UNEXPLAINED: Final = 0
HORIZON: Final = 1  # evicted, compacted or forgotten
POLICY: Final = 2  # excluded by table class, scope or the author's membership
SCHEMA: Final = 3  # its key does not fit the local table
WAITED_FOR: Final = 4  # rejected earlier, or already requested


class Total(NamedTuple):
    """The count and XOR of the items in a set, table or range."""

    size: int
    digest: bytes


class TableTotals(NamedTuple):
    """A table's totals per set, and the counts excluded above the bound and below either side's horizon."""

    sets: tuple[Total, ...]
    above: int
    below: int


class AgreedTable(msgspec.Struct, frozen=True):
    """The part of a table that both sides can compare."""

    schema: str
    name: str
    horizon: Hlc  # the later of the two; events below it are excluded
    rows: bool  # whether both sides have the SQL table with the same key
    columns: tuple[str, ...]  # defined identically on both sides, in bytewise order


class Agreement(msgspec.Struct, frozen=True):
    """The scope and hash key of a comparison."""

    key: bytes
    bound: Hlc  # later events may be in transit and are excluded
    tables: tuple[AgreedTable, ...]
    thinned: bool  # either side may have dropped superseded events


def agree(
    nonces: tuple[bytes, bytes],
    hlcs: tuple[Hlc, Hlc],
    pairs: Iterable[tuple[TableDescriptor, TableDescriptor]],
    *,
    thinned: bool,
) -> Agreement:
    """Derive the agreement, identically on both sides. Each pair lists the initiator first."""
    key = derive_key(_CONTEXT, b"".join(nonces))
    return Agreement(key, min(hlcs), tuple(_agreed(*pair) for pair in pairs), thinned)


def match_tables(
    own: Sequence[TableDescriptor], theirs: Sequence[TableDescriptor]
) -> dict[tuple[str, str], tuple[TableDescriptor, TableDescriptor]]:
    """Pair each table in `theirs` with its descriptor in `own`, or with a blank one."""
    own_by_name = {(each.schema, each.name): each for each in own}
    pairs = {}
    for table in theirs:
        name = table.schema, table.name
        pairs[name] = own_by_name.get(name, TableDescriptor(*name, physical=0, logical=0)), table
    return pairs


def _agreed(one: TableDescriptor, other: TableDescriptor) -> AgreedTable:
    """Return what two peers can compare of a table: their common columns, above the later horizon."""
    common = set(one.columns) & set(other.columns)
    has_same_key = bool(one.key) and one.key == other.key  # a side without the SQL table has no key
    columns = tuple(sorted((each.name for each in common), key=str.encode))
    return AgreedTable(one.schema, one.name, max(one.horizon, other.horizon), rows=has_same_key, columns=columns)


def shape_digest(shape: list[object]) -> bytes:
    return blake3_256(cbor.encode(list(shape)))[:SHAPE_BYTES]


def items_of(key: bytes, pieces: Iterable[bytes]) -> list[int]:
    return keyed_numbers(key, pieces, ITEM_BYTES)


def item_of(key: bytes, data: bytes) -> bytes:
    return keyed_hash(key, data)[:ITEM_BYTES]
