"""Add an entry to the change feed when a file hides a live row, or shows it again. No event need have changed it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress

from meshnode.errors import NotFoundError, UsageError
from meshnode.features.adoption.sync.base_rows import BaseRow, Hidden
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.limits import MIB
from meshnode.model.tokens import without_internal
from meshnode.store.log import changes
from meshnode.store.sqlite.id_maps import TableNumbers
from meshnode.store.tables import previous_values, queries
from meshnode.store.tables.pending_rows import RowId


def report(workspace: Workspace, rows: Iterable[tuple[RowId, BaseRow | None, BaseRow | None]]) -> None:
    """Report `withhold` or `show` for each row that is hidden in only one of its earlier and later base rows."""
    tx, changed = workspace.tx, defaultdict[int | None, dict[bytes, bool]](dict)
    for (table_no, key), before, after in rows:
        if _is_hidden(before) != _is_hidden(after):
            changed[table_no][key] = _is_hidden(after)
    for entry in TableNumbers().registered(tx) if changed else ():
        if entry.no not in changed:
            continue
        entries = []
        with suppress(NotFoundError, UsageError):  # the table is unusable, or has another primary key now
            table = queries.Table(tx, entry.schema, entry.name)
            for key, is_hidden in changed[entry.no].items():
                row = table.get(without_internal(queries.key_of(key)))
                if row is not None and row.key_bytes == key:  # otherwise it is deleted, or its id names another row
                    seq = workspace.context.counters.allocate_change()
                    entries.append(changes.row(seq, table.destination.no, _change(row, is_hidden=is_hidden)))
        changes.append(tx, entries)


def _is_hidden(base: BaseRow | None) -> bool:
    return base is not None and base.hidden not in (Hidden.NO, Hidden.DELETED)


def _change(row: queries.Row, *, is_hidden: bool) -> changes.RowEffect:
    """Return a change without an author or a time. One that lacks a large value is `partial`."""
    if is_hidden:
        old = previous_values.old_values(row.columns.items(), frozenset(row.columns))
        return changes.RowEffect(changes.WITHHOLD, row.key_bytes, {}, [], b"", 0, 0, old=old)
    small = {name: each for name, each in row.columns.items() if not isinstance(each, str | bytes) or len(each) <= MIB}
    return changes.RowEffect(changes.SHOW, row.key_bytes, small, [], b"", 0, 0, partial=len(small) < len(row.columns))
