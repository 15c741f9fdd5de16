"""Publish the rows that a table had before registration as this device's own writes."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from meshnode.codec import cbor
from meshnode.engine.apply.local_changes import LocalChange, View
from meshnode.engine.apply.local_writes import require_table, write_changes
from meshnode.engine.core.context import Context
from meshnode.limits import BATCH_EVENTS, PAYLOAD_COLUMNS
from meshnode.store.log import held
from meshnode.store.sqlite.database import Tx, UnreadableText
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import ReplicatedTable, quote


def adopt_rows(context: Context, schema: str, name: str) -> int:
    """Sign every row that has no events, one batch per transaction. Return the number of events written.

    Safe to call again after an interruption. Does nothing if this device may not write.
    """
    adopted = 0
    # The key of the last row read. A batch returns None for it when there is no more to do.
    after: tuple[Any, ...] | None = None
    while True:
        count, after = context.transact(lambda tx, after=after: _adopt_batch(context, tx, schema, name, after))  # type: ignore[misc]
        adopted += count
        if after is None:
            return adopted


def _adopt_batch(
    context: Context, tx: Tx, schema: str, name: str, after: tuple[Any, ...] | None
) -> tuple[int, tuple[Any, ...] | None]:
    """Sign the next page of rows. Return the event count and the last key read, which is None at the end."""
    if context.key is None or context.membership.judge(context.site, context.next_hlc(context.env.wall_ms())):
        return 0, None  # this device may not write
    entry, destination = require_table(context, tx, schema, name)
    page = read_page(tx, destination, after, BATCH_EVENTS)
    # Skip rows whose key cannot be put in an event, such as a null or a float.
    keyed = [(key, row) for row in page if (key := _key(destination, row)) is not None]
    states = row_states.load(tx, destination.no, [cbor.encode(dict(key)) for key, _ in keyed])
    # An empty view says that the values are not edits. A `sum` rule would otherwise add up two devices' equal copies.
    view = View() if destination.merge_rules else None
    changes: list[LocalChange] = []
    for key, row in keyed:
        key_bytes = cbor.encode(dict(key))
        if key_bytes in states or (entry.forgotten and held.is_forgotten(tx, destination.no, key_bytes)):
            continue  # it has events, or the user has erased it with `forget`
        changes += [LocalChange(schema, name, key, columns, view=view) for columns in _payloads(destination, row)]
    if changes:
        write_changes(context, tx, changes)
    is_last_page = len(page) < BATCH_EVENTS
    return len(changes), None if is_last_page else tuple(page[-1][: len(destination.key)])


def read_page(tx: Tx, destination: ReplicatedTable, after: Sequence[Any] | None, limit: int) -> list[Sequence[Any]]:
    """Return up to `limit` rows with keys above `after`, key columns first. Keys with a NULL cannot replicate."""
    key = [quote(column.name) for column in destination.key]
    names = ", ".join([*key, *map(quote, destination.columns)])
    key_list = ", ".join(key)
    # Text that is not UTF-8 is bound as a blob, which would sort after all text.
    placeholders = ["CAST(? AS TEXT)" if isinstance(value, UnreadableText) else "?" for value in after or ()]
    beyond = f"({key_list}) > ({', '.join(placeholders)})" if after is not None else "1"
    key_not_null = " AND ".join(f"{name} IS NOT NULL" for name in key)
    sql = f"SELECT {names} FROM {destination.quoted} WHERE {key_not_null} AND {beyond} ORDER BY {key_list} LIMIT ?"  # noqa: S608
    return list(tx.execute(sql, (*(after or ()), limit)).fetchall())


def _key(destination: ReplicatedTable, row: Sequence[Any]) -> Mapping[str, Any] | None:
    """Return the row's key, or None if it has a type that event keys do not allow (profile §4)."""
    key = {column.name: value for column, value in zip(destination.key, row, strict=False)}
    return key if all(type(value) in (int, str, bytes) for value in key.values()) else None


def _payloads(destination: ReplicatedTable, row: Sequence[Any]) -> Iterator[dict[str, Any]]:
    """Split a row's values into payloads, omitting NULLs and values that an event cannot carry."""
    values = row[len(destination.key) :]
    carried = {
        name: value
        for name, value in zip(destination.columns, values, strict=True)
        if not (
            value is None or isinstance(value, UnreadableText) or (type(value) is float and not math.isfinite(value))
        )
    }
    names = list(carried)
    for start in range(0, max(len(names), 1), PAYLOAD_COLUMNS):  # a row without values still needs one event
        yield {name: carried[name] for name in names[start : start + PAYLOAD_COLUMNS]}
