"""Turning an application's row writes into events, on the writer thread (profile §4)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any, Final, TypeAlias

from meshnode.api.views.common import Receipt
from meshnode.codec import cbor
from meshnode.engine.apply.local_writes import LocalChange, require_table, write_changes
from meshnode.engine.core.context import Context
from meshnode.errors import NotFoundError, UsageError
from meshnode.features.tables.where import EVERY_ROW, Condition, matching_keys
from meshnode.model.event import Event, Scalar
from meshnode.model.tokens import is_internal
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.token_keys import complete_key

Key: TypeAlias = "Scalar | Mapping[str, Scalar]"
"""The value of the key column, or a mapping of all key columns."""

_ABSENT: Final = object()


class Intent(Enum):
    """The kind of write."""

    PUT = "put"  # write all given columns
    UPSERT = "upsert"  # write only the columns that differ
    PATCH = "patch"  # like PUT, but the row must exist
    DELETE = "delete"
    DELETE_WHERE = "delete-where"


@dataclass(frozen=True, slots=True)
class Write:
    """One requested write. If `key` is None, `columns` includes the key columns."""

    schema: str
    table: str
    intent: Intent
    columns: Mapping[str, Scalar]
    key: Key = None
    condition: Condition = EVERY_ROW


def named_key(destination: ReplicatedTable, key: Key) -> dict[str, Any]:
    """Return the key as a mapping. Raises UsageError if a composite key is given as a single value."""
    if isinstance(key, Mapping):
        return dict(key)
    names = [column.name for column in destination.key if not is_internal(column.name)]
    if len(names) > 1:
        raise UsageError(
            f"table {destination.text!r} has a composite key ({', '.join(names)}); pass a mapping of its columns, such "
            f"as {{{', '.join(f'{name!r}: …' for name in names)}}}"
        )
    return {names[0]: key}


def write_rows(context: Context, tx: Tx, writes: Sequence[Write]) -> list[Event]:
    """Apply the writes in order, atomically. An upsert that changes nothing produces no event.

    The rows are compared and written in the same transaction, so no other write can intervene.
    """
    plan = _Plan(context, tx)
    changes = [change for each in writes for change in plan.changes(each)]
    return write_changes(context, tx, changes, changeset=True) if changes else []


def receipt_of(context: Context, tables: Iterable[str], events: Sequence[Event]) -> Receipt:
    """Build the receipt for these events. With no events, it carries the current clock."""
    clock = events[-1].hlc if events else context.clock
    return Receipt(
        table=", ".join(sorted(set(tables))),
        events=len(events),
        hlc=(clock.physical, clock.logical),
        event_ids=[event.event_id.hex() for event in events],
        seq=context.counters.next_change - 1,
    )


class _Plan:
    """Plans each write against the row as the earlier writes left it."""

    def __init__(self, context: Context, tx: Tx) -> None:
        self._context = context
        self._tx = tx
        self._tables: dict[tuple[str, str], tuple[ReplicatedTable, queries.Table]] = {}
        self._rows: dict[tuple[int, bytes], dict[str, Any] | None] = {}  # None if the row does not exist

    def changes(self, write: Write) -> list[LocalChange]:
        if write.intent is Intent.DELETE_WHERE:
            return self._deletions(write)
        change = self._change(write)
        return [] if change is None else [change]

    def _deletions(self, write: Write) -> list[LocalChange]:
        """Plan deletes for the matching rows, skipping unreplicated rows inserted by plain SQL."""
        destination, table = self._table(write.schema, write.table)
        keys = [key for key in matching_keys(self._tx, destination, write.condition) if destination.resolves(key)]
        live = [key for key in keys if table.get(key) is not None]
        return [LocalChange(write.schema, write.table, key, None) for key in live]

    def _change(self, write: Write) -> LocalChange | None:
        destination, table = self._table(write.schema, write.table)
        key, columns = _split(destination, write)
        change = LocalChange(write.schema, write.table, key, None if write.intent is Intent.DELETE else columns)
        if not destination.resolves(complete_key(self._tx, destination, key)):
            return change  # the engine reports the invalid key
        at = (destination.no, cbor.encode(key))
        if at not in self._rows:
            found = table.get(key)
            self._rows[at] = None if found is None else found.columns
        before = self._rows[at]
        if write.intent is Intent.DELETE:
            self._rows[at] = None
            return change
        if write.intent is Intent.PATCH and before is None:
            raise NotFoundError(
                f"table {destination.text!r} has no row {str(key)[:100]} to patch; use upsert() to create it"
            )
        self._rows[at] = {**(before or {}), **columns}
        if write.intent is not Intent.UPSERT or before is None:
            return change
        changed = {name: value for name, value in columns.items() if not _same(before.get(name, _ABSENT), value)}
        return LocalChange(write.schema, write.table, key, changed) if changed else None

    def _table(self, schema: str, name: str) -> tuple[ReplicatedTable, queries.Table]:
        if (schema, name) not in self._tables:
            _, destination = require_table(self._context, self._tx, schema, name)
            self._tables[schema, name] = (destination, queries.Table(self._tx, schema, name))
        return self._tables[schema, name]


def _split(destination: ReplicatedTable, write: Write) -> tuple[dict[str, Any], Mapping[str, Scalar]]:
    if write.key is not None:
        return named_key(destination, write.key), write.columns
    names = destination.key_names
    return (
        {name: value for name, value in write.columns.items() if name in names},
        {name: value for name, value in write.columns.items() if name not in names},
    )


def _same(stored: Any, wanted: Scalar) -> bool:
    """Compare as SQLite stores values: bools are integers, and -0.0 differs from 0.0."""
    if isinstance(wanted, bool):
        wanted = int(wanted)
    if isinstance(stored, bool):
        stored = int(stored)
    return type(stored) is type(wanted) and repr(stored) == repr(wanted)
