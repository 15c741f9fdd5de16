"""Finding the columns of a row that plain SQL changed and no event records yet (profile §5).

A row's state identifies the event behind each value, so the last signed value can be read from the log and compared
with the SQL table. This module changes no rows.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from meshnode.codec import cbor
from meshnode.engine.apply.rematerialize import Rematerializer
from meshnode.engine.core.context import Context
from meshnode.limits import EVENT_BYTES, KIB, PAYLOAD_COLUMNS
from meshnode.merge.rows import RowState
from meshnode.model.event import KeyValue, Scalar
from meshnode.store.log.value_lookup import lookup_values
from meshnode.store.sqlite.database import Tx, UnreadableText
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import shapes
from meshnode.store.tables.affinity import Affinity, reads_as_number
from meshnode.store.tables.definition import Column, ReplicatedTable

_FRAME_BYTES: Final = 4 * KIB  # reserved in an event for everything but the key and values
VALUES_BYTES: Final = EVENT_BYTES - _FRAME_BYTES
KIND: Final = "unsyncable"
"""The notice kind for a row or value that no event can carry."""

Payload = dict[str, Scalar]


class UnsignedChanges:
    """Compares the rows of one adopted table with their signed state."""

    def __init__(self, context: Context, tx: Tx, entry: TableEntry, destination: ReplicatedTable) -> None:
        self._context = context
        self._tx = tx
        self._entry = entry
        self._table = destination
        self._rematerializer = Rematerializer(context, tx, entry, destination)
        self._new = _new_columns(tx, destination)
        self.follows = self._new != frozenset() or shapes.read(tx, destination.no)[1] is not None
        """Whether a schema change is still being applied, so that a difference need not be a local write."""

    def key(self, values: Sequence[Any], *, surface: bool = True) -> Mapping[str, KeyValue] | None:
        """Return the row key, or None if no event can carry it (profile §4). `surface` records a notice then."""
        key = {column.name: value for column, value in zip(self._table.key, values, strict=False)}
        plain = all(type(value) in (int, str, bytes) for value in key.values())
        if plain and sum(map(_size, key.values())) <= VALUES_BYTES // 2 and self._table.resolves(key):
            return key
        if surface:
            self.report_unsignable_row(key, "a key must be an integer, text or a blob of at most 512 KiB")
        return None

    def report_unsignable_row(self, key: Mapping[str, Any], why: str) -> None:
        """Record a notice that a row cannot be replicated."""
        self._record_notice(f"row {str(dict(key))[:100]} is not replicated: {why}")

    def report_forgotten_row(self) -> None:
        """Record a notice that a forgotten row was written, without revealing its key."""
        self._record_notice("a forgotten row was written again and is not replicated")

    def row_exists(self, key: Mapping[str, KeyValue]) -> bool:
        """Return whether the SQL table has the row."""
        return self._rematerializer.shown(self._ordered(key)) is not None

    def payloads(
        self, key: Mapping[str, KeyValue], state: RowState | None, *, withheld: bool = False, sure: bool = True
    ) -> list[Payload] | None:
        """Return the columns to sign, split to fit event limits, or None if the SQL table has no such row.

        An unchanged row gives no payloads, and a new row without values gives an empty one. A value whose event has
        left the log counts as changed only if the caller is `sure` that the row was written.
        """
        shown = self._rematerializer.shown(self._ordered(key))
        if shown is None:
            return None
        existed = state is not None and state.exists
        ranks = state.columns if existed and state is not None else {}
        signed = lookup_values(self._tx, self._context.sites, {name: ranks[name] for name in ranks if name in shown})
        changed: Payload = {}
        for name, column in self._table.columns.items():
            value, is_default = shown[name]
            if withheld:
                differs = True  # the application never saw the withheld values, so its row replaces them
            elif name not in ranks:
                differs = value is not None and not (existed and is_default and self._is_filled(column))
            elif name in signed:
                differs = not stored_alike(column, signed[name], value)
            else:
                differs = sure
            if differs and self._check_value(key, name, value):
                changed[name] = value
        if not changed and existed and not withheld:
            return []
        return list(_split_payload(changed, sum(map(_size, key.values()))))

    def _is_filled(self, column: Column) -> bool:
        """Return whether a default value may be implicit: the column is unwritten or newly added."""
        return column.shows_default or column.name in self._new

    def _check_value(self, key: Mapping[str, KeyValue], name: str, value: Any) -> bool:
        fault = _value_problem(name, value, sum(map(_size, key.values())))
        if fault:
            self._record_notice(f"column {name!r} of row {str(dict(key))[:100]} is not replicated: {fault}")
        return not fault

    def _record_notice(self, sample: str) -> None:
        self._context.record_notice(self._tx, KIND, None, sample, table=self._entry.text)

    def _ordered(self, key: Mapping[str, KeyValue]) -> tuple[KeyValue, ...]:
        return tuple(key[column.name] for column in self._table.key)


def _new_columns(tx: Tx, destination: ReplicatedTable) -> frozenset[str]:
    """Return the columns whose schema change has not been applied to all rows yet."""
    shape, progress = shapes.read(tx, destination.no)
    names = None if shape is None else shapes.changed_columns(shape, shapes.shape_of(destination))
    if names is None or (progress is not None and progress.names is None):
        return frozenset(destination.columns)
    return frozenset(names).union((progress and progress.names) or ())


def _value_problem(name: str, value: Any, key_bytes: int) -> str:
    if isinstance(value, UnreadableText):
        return "its text is not UTF-8"
    if type(value) is float and not math.isfinite(value):
        return "it is infinite"
    if _size(value) + len(name.encode()) + key_bytes > VALUES_BYTES:
        return f"the value and its key exceed the event size limit of {EVENT_BYTES} bytes"
    return ""


def _split_payload(columns: Payload, key_bytes: int) -> Iterator[Payload]:
    part: Payload = {}
    size = key_bytes
    for name, value in columns.items():
        cost = _size(value) + len(name.encode()) + 8
        if part and (len(part) == PAYLOAD_COLUMNS or size + cost > VALUES_BYTES):
            yield part
            part, size = {}, key_bytes
        part[name] = value
        size += cost
    yield part


def _size(value: Any) -> int:
    if isinstance(value, str):
        return len(value.encode())
    return len(value) if isinstance(value, bytes) else 9


def key_of(destination: ReplicatedTable, key_bytes: bytes) -> Mapping[str, KeyValue] | None:
    """Decode a row key. Return None if it belongs to an earlier primary key."""
    key: Any = cbor.decode_untrusted(key_bytes)
    return key if destination.resolves(key) else None


def stored_alike(column: Column, signed: Scalar, shown: Any) -> bool:
    """Return whether the column's affinity turns `signed` into `shown` (https://www.sqlite.org/datatype3.html §3)."""
    if isinstance(signed, bool):
        signed = int(signed)
    if type(signed) is type(shown):
        return bool(signed == shown)
    affinity = column.affinity
    if affinity is Affinity.BLOB or signed is None or shown is None:
        return False
    if isinstance(signed, bytes) or isinstance(shown, bytes | UnreadableText):
        return False
    if affinity is Affinity.TEXT:
        return isinstance(shown, str) and _is_number(shown) and _equal(float(shown), signed)
    if isinstance(signed, str):
        return _is_number(signed) and not isinstance(shown, str) and _equal(float(signed), shown)
    return not isinstance(shown, str) and _equal(signed, shown)


def _is_number(text: str) -> bool:
    return reads_as_number(text)


def _equal(one: Any, other: Any) -> bool:
    """Compare to 15 digits, the precision with which SQLite converts numbers to text."""
    return bool(one == other) or (isinstance(other, int | float) and f"{float(one):.15g}" == f"{float(other):.15g}")
