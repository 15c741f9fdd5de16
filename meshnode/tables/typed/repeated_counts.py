"""Keep one transaction's changes of a count from overwriting each other.

Reads do not see a transaction's queued writes. If it sells one item twice, from two reads, it saves 10 - 1 twice.
Within a changeset the second write would replace the first. So that cell is written in a further changeset of the same
commit, where it is a conflict like any save from an outdated read.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from meshnode.engine.apply.local_writes import require_table
from meshnode.engine.core.context import Context
from meshnode.model.event import Event, Scalar
from meshnode.runtime.files import Files
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.counted_columns import CountedColumns
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.tables.typed.row_writes import Intent, RequestedWrite, write_rows
from meshnode.tables.typed.where import named_key


def write_transaction(context: Context, tx: Tx, files: Files, writes: Sequence[RequestedWrite]) -> list[Event]:
    """Apply the writes atomically, and return their events."""
    events = []
    while len(writes) > 1 and any(each.base for each in writes):
        first, writes = _split(context, tx, writes)
        events += write_rows(context, tx, files, first)
    return events + write_rows(context, tx, files, writes)


def _split(
    context: Context, tx: Tx, writes: Sequence[RequestedWrite]
) -> tuple[list[RequestedWrite], list[RequestedWrite]]:
    """Return the writes for one changeset, and those that must follow it."""
    first, later = list[RequestedWrite](), defaultdict[object, list[RequestedWrite]](list)
    written = defaultdict[object, dict[str, Scalar]](dict)  # by row, the cells that `first` changes
    tables = {name: require_table(context, tx, *name)[1] for name in dict.fromkeys((x.schema, x.table) for x in writes)}
    for write in writes:
        table = tables[write.schema, write.table]
        key = _key_of(write, table) if write.condition is None else {}
        row, edits = (table.no, repr(sorted(key.items()))), _edits(write, key)
        if write.intent is Intent.DELETE:
            later.pop(row, None)
            written.pop(row, None)
        stale = {name: edits[name] for name in edits.keys() & written[row] if _has_missed(write, name, written[row])}
        postponed = set(CountedColumns(tx, table).among(stale)) if stale else set()
        if row in later:  # the writes of a cell keep their order
            postponed.update(name for name in edits if any(name in each.columns for each in later[row]))
        if postponed:
            later[row].append(_with_columns(write, {*key, *postponed}))
        if not postponed or edits.keys() - postponed:
            first.append(_with_columns(write, write.columns.keys() - postponed) if postponed else write)
            written[row].update({name: edits[name] for name in edits.keys() - postponed})
    return first, [write for each in later.values() for write in each]


def _key_of(write: RequestedWrite, table: ReplicatedTable) -> Mapping[str, Any]:
    if write.key is not None:
        return named_key(table, write.key)
    return {name: write.columns[name] for name in table.key_names if name in write.columns}


def _edits(write: RequestedWrite, key: Collection[str]) -> dict[str, Scalar]:
    base = write.base or {}
    return {name: x for name, x in write.columns.items() if name not in key and (name not in base or base[name] != x)}


def _has_missed(write: RequestedWrite, name: str, written: Mapping[str, Scalar]) -> bool:
    """Return whether a write has started from a cell as it was before another read of it was saved."""
    base, saved = write.base or {}, write.saved or {}
    return name in base and written[name] not in (base[name], saved.get(name, base[name]))


def _with_columns(write: RequestedWrite, names: Collection[str]) -> RequestedWrite:
    return replace(write, columns={name: value for name, value in write.columns.items() if name in names})
