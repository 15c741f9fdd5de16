"""Refuse a choice whose key has gone to another row, because writing it would fuse the two.

A row that comes back, through a choice, a repair or a revert, is signed as a delete and an insert too. But it has only
values that its key has had before, and an insert with any other value counts as another row.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from meshnode.engine.apply.local_writes import require_table
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.engine.core.ancestry_periods import periods
from meshnode.engine.core.context import Context
from meshnode.errors import UsageError
from meshnode.model.conflict import Kind, Side, same_value
from meshnode.model.event import Event
from meshnode.model.hlc import Rank
from meshnode.model.tokens import without_internal
from meshnode.review.conflicts.causes import DELETED, Causes
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_states, whole_rows
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.row_heads import HeadReader


class _Reuse(NamedTuple):
    """The delete that freed a key, and the insert of another row under it."""

    delete: Rank
    insert: Event


def check(context: Context, causes: Causes, entry: Conflict, side: Side, former_names: Mapping[str, str]) -> None:
    """Raise UsageError if a side is of an earlier row. `former_names` maps the renamed columns of an adopted file."""
    reuses = _unseen_reuses(context, causes.tx, entry, side, former_names)
    if not all(_is_subject(causes, entry, side, each) for each in reuses):
        raise UsageError(
            f"the row in this conflict is gone, and its key has since been used for {causes.phrase(entry.row)}: "
            "enter the values that you need in your application, and dismiss the conflict"
        )


def _is_subject(causes: Causes, entry: Conflict, side: Side, reuse: _Reuse) -> bool:
    """Return whether the conflict arose between an edit and this very insert, which replaced the row in place."""
    is_edit = entry.between_events and side.is_write and side.site != reuse.insert.site
    if not is_edit or causes.is_missing(entry.row) or causes.removal(entry.row, reuse.delete) is not DELETED:
        return False
    # A lost edit passes from one conflict to the next as its row is deleted and inserted.
    of_row = conflict_store.event_conflicts(causes.tx, "table_no = ? AND key = ?", *entry.row)
    with_edit = (each for each in of_row if side.rank in (each.ours.rank, each.theirs.rank))
    return all(each.recorded_ms >= reuse.insert.hlc.physical for each in (entry, *with_edit))


def _unseen_reuses(
    context: Context, tx: Tx, entry: Conflict, side: Side, former_names: Mapping[str, str]
) -> list[_Reuse]:
    """Return the reuses of a conflict's key that one side's author had not seen."""
    named = context.tables.numbered(tx, entry.row.table_no)
    _, table = require_table(context, tx, named.schema, named.name)
    state = row_states.get(tx, *entry.row)
    # A key with a birth token is never used again, and a row that a constraint hides is always the present one.
    if table.has_token or entry.kind not in (Kind.CELL, Kind.DELETE) or state is None or state.tombstone is None:
        return []
    events = whole_rows.history(tx, *entry.row)
    reader = HeadReader(tx, context.sites, table, periods(context, tx))
    written = side if entry.kind is Kind.CELL else entry.write  # a delete is of the row that the other side has written
    write = next((reader.write_of(each) for each in events if each.rank == written.rank), None)
    since = side.rank if entry.kind is Kind.CELL else min(each.rank for each in entry.sides)

    def is_unseen(reuse: _Reuse) -> bool:
        insert = reuse.insert
        if written.site == insert.site:
            return written.rank < insert.rank
        # A write with a later timestamp shows that it has missed the insert by not replacing its values.
        shared = write.cells.keys() & (insert.columns or {}) if write and write.claims else ()
        return reuse.delete >= since or any(write and insert.rank not in write.included(name) for name in shared)

    return list(filter(is_unseen, _reuses(table, reader, events, former_names)))


def _reuses(
    table: ReplicatedTable, reader: HeadReader, events: Sequence[Event], former_names: Mapping[str, str]
) -> Iterator[_Reuse]:
    """Yield each insert that follows a delete, and has a value that the key has not had."""
    earlier = defaultdict[str, list[Any]](list)
    deletes: dict[bytes, Rank] = {}  # each site's last delete since the last insert
    for event in events:
        if event.columns is None:
            deletes[event.site] = event.rank
            continue
        cells = without_internal(dict(table.accepted(event.columns)))
        is_whole = cells.keys() >= without_internal(table.columns).keys()
        if deletes and cells and (event.site in deletes or is_whole):
            delete, write = max(deletes.values()), reader.write_of(event)
            # Otherwise it is an edit that has missed the delete.
            is_insert = event.site in deletes or any(delete in write.included(name) for name in cells)
            known = {name: [None, *earlier[name], *earlier[former_names.get(name, name)]] for name in cells}
            if is_insert and not all(any(same_value(value, x) for x in known[name]) for name, value in cells.items()):
                yield _Reuse(delete, event)
            deletes.clear()
        for name, value in cells.items():
            earlier[name].append(value)
