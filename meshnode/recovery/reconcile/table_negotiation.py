"""Decide which tables to advertise for a comparison, and which of the peer's to accept (protocol §15)."""

from collections.abc import Iterable, Sequence
from math import inf
from typing import Final

import msgspec

from meshnode.errors import NotFoundError, UsageError
from meshnode.limits import COMPARED_BYTES, COMPARED_COLUMNS, COMPARED_TABLES
from meshnode.model.hlc import Hlc
from meshnode.model.scope import Scope
from meshnode.store.delivery import policies
from meshnode.store.log import gaps, removed_ranges
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry, TableNumbers
from meshnode.store.tables.definition import Column, ReplicatedTable
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.wire.comparison import ColumnDescriptor, TableDescriptor, shape_digest

_FIRST_GENERATION: Final = 1  # the policy has never changed
_COLUMN_OVERHEAD: Final = 12  # encoded size of a column without its name
_TABLE_OVERHEAD: Final = 64  # encoded size of a descriptor without its names


class AdvertisedTables(msgspec.Struct, frozen=True):
    hlc: Hlc
    thinned: bool  # superseded events may be missing
    tables: tuple[TableDescriptor, ...]
    more: int  # the number of tables that did not fit in the frame


class ReplicatedTables:
    """Decides which tables are fully replicated with a peer. Other tables may differ legitimately."""

    def __init__(self, tx: Tx, offered: Scope) -> None:
        self._policy = policies.read(tx)
        self._offered = offered

    def is_fully_replicated(self, entry: TableEntry) -> bool:
        """Return whether every event of the table is both accepted and sent."""
        return (
            not entry.reserved  # a name that belongs to SQLite or meshnode
            and self._policy.accepts_full_history(entry.schema, entry.name, entry.table_class)
            and self._policy.days(entry.table_class) == inf
            and self._offered.contains(entry.schema, entry.name)
        )


def advertise_tables(
    tx: Tx, offered: Scope, *, only: tuple[str, str] | None = None, named: Iterable[tuple[str, str]] = ()
) -> AdvertisedTables:
    """Describe the tables comparable with a peer whose scope is `offered`: `only`, or all known and `named` ones.

    Raises NotFoundError if `only` is unknown, and UsageError if it is not fully replicated.
    """
    replicated, numbers = ReplicatedTables(tx, offered), TableNumbers()
    if only is not None:
        entries = [numbers.named(tx, *only)]
        if entries[0].no is None:
            raise NotFoundError(f"unknown table {entries[0].text!r}: see `meshnode table list`")
        if not replicated.is_fully_replicated(entries[0]):
            raise UsageError(
                f"cannot compare table {entries[0].text!r}: it is not fully replicated between the two devices, "
                "because of its class, the scope or the replay budget"
            )
    else:
        known = {(each.schema, each.name): each for each in numbers.known(tx)}
        known.update({name: numbers.entry(tx, *name) for name in named if name not in known})
        entries = [each for each in known.values() if replicated.is_fully_replicated(each)]
    descriptors = _tables_that_fit([_describe(tx, each) for each in entries])
    return AdvertisedTables(meta.read_clock(tx), _is_thinned(tx), descriptors, len(entries) - len(descriptors))


def accepted_tables(tx: Tx, offered: Scope, theirs: Sequence[TableDescriptor]) -> list[int]:
    """Return the indexes of the peer's tables that this side will compare. Unknown tables count as empty."""
    replicated, numbers = ReplicatedTables(tx, offered), TableNumbers()
    return [
        at
        for at, each in enumerate(theirs)
        if replicated.is_fully_replicated(numbers.entry(tx, each.schema, each.name))
    ]


def _describe(tx: Tx, entry: TableEntry) -> TableDescriptor:
    """Describe a table. One that is missing or unusable here has no key or columns, but its events are compared."""
    replicated_table = open_replicated_table(tx, entry) if entry.registered else ""
    if isinstance(replicated_table, str):  # the reason why it cannot be opened
        return TableDescriptor(entry.schema, entry.name, *entry.horizon)
    columns = tuple(ColumnDescriptor(each.name, _shape(each)) for each in replicated_table.columns.values())
    return TableDescriptor(entry.schema, entry.name, *entry.horizon, key_shape(replicated_table), columns)


def _shape(column: Column) -> bytes:
    return shape_digest([column.affinity.value, column.strict])


def key_shape(replicated_table: ReplicatedTable) -> bytes:
    """Return a digest that is equal for tables in which the same keys identify the same rows."""
    columns = sorted([column.name, column.affinity.value, column.strict] for column in replicated_table.key)
    return shape_digest([replicated_table.rowid_key, *columns])


def _tables_that_fit(descriptors: Sequence[TableDescriptor]) -> tuple[TableDescriptor, ...]:
    """Truncate to one frame, preferring tables that exist in SQL."""
    kept: list[TableDescriptor] = []
    size = columns = 0
    for each in sorted(descriptors, key=lambda table: not table.key):
        names = (each.schema, each.name, *(column.name for column in each.columns))
        size += sum(len(name.encode()) for name in names) + _TABLE_OVERHEAD + _COLUMN_OVERHEAD * len(each.columns)
        columns += len(each.columns)
        if size > COMPARED_BYTES or columns > COMPARED_COLUMNS or len(kept) == COMPARED_TABLES:
            break
        kept.append(each)
    return tuple(kept)


def _is_thinned(tx: Tx) -> bool:
    """Return whether history may be missing because of eviction, compaction, a later opt-in or a catch-up."""
    never_sent = policies.generation(tx) > _FIRST_GENERATION or gaps.has_declined_history(tx)
    return never_sent or removed_ranges.any_of(tx, (removed_ranges.EVICTED, removed_ranges.COMPACTED))
