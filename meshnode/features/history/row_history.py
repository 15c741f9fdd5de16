"""List the changes of one row with their old and new values."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import zip_longest
from typing import Any, Final

from msgspec.structs import replace

from meshnode.api.interface import PAGE_BYTES, values_size
from meshnode.api.views.common import Key
from meshnode.api.views.history import CellChange, HistoryEntry, RowHistory
from meshnode.errors import UsageError
from meshnode.features.history.table_history import TableHistory, time_of
from meshnode.merge.rows import RowMerge
from meshnode.model.blobs import LargeValue
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.formatting import quoted
from meshnode.model.hlc import Rank
from meshnode.model.site import site_text
from meshnode.model.tokens import is_internal
from meshnode.runtime.site_lookup import named_sites
from meshnode.store.blobs import large_values
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.queries import presentable

_NO_CONTENT: Final = "changes to column {} are left out where this device lacks the content of a large value"


def row_history(history: TableHistory, key: Key, before: str | None, limit: int) -> RowHistory:
    """Return a page of a row's history, newest first.

    `before` is the id of the previous page's last event. A page ends early once it reaches `PAGE_BYTES`.
    """
    key = history.key_columns(key)
    names = {each.site: each.name for each in named_sites(history.tx, history.membership.members())}
    # An adopted table can reuse an id, so one key may stand for several rows.
    rows = [[event for _, event in history.events(key_bytes)] for key_bytes, _ in history.states_of(key)]
    ranked = [each for number, events in enumerate(rows, 1) for each in _entries(history, events, names, number)]
    # A doubt is a warning that earlier events may be missing, or "" if there is none.
    doubts = {history.completeness.doubt_about(event, event.hlc.physical) for events in rows for event in events}
    entries = [entry for _, entry in sorted(ranked, key=lambda each: each[0], reverse=True)]
    if before is not None:
        ids = [entry.event for entry in entries]
        if before not in ids:
            raise UsageError(f"`before` must be an event in this row's history, not {quoted(before)}")
        entries = entries[ids.index(before) + 1 :]
    page, room = [], PAGE_BYTES
    for entry in entries[:limit]:
        page.append(_with_large_values(history.tx, entry, doubts))
        room -= changes_size(page[-1].changes)
        if room <= 0:
            break
    return RowHistory(
        table=history.table.text,
        key=key,
        entries=page,
        more=len(page) < len(entries),
        warnings=[*history.completeness.warnings(), *sorted(doubts - {""}), *history.completeness.old_peer_warnings()],
    )


def _with_large_values(tx: Tx, entry: HistoryEntry, doubts: set[str]) -> HistoryEntry:
    """Load an entry's large values. A change with one whose content is missing is left out, with a warning."""
    changes = []
    for each in entry.changes:
        old, new = large_values.load(tx, each.old), large_values.load(tx, each.new)
        # `load` returns the `LargeValue` reference itself if the content is missing.
        if not isinstance(old, LargeValue) and not isinstance(new, LargeValue):
            changes.append(replace(each, old=presentable(old), new=presentable(new)))
        else:
            doubts.add(_NO_CONTENT.format(quoted(each.column)))
    return replace(entry, changes=changes, certain=entry.certain and len(changes) == len(entry.changes))


def cell_changes(names: Sequence[str], old: Mapping[str, Any], new: Mapping[str, Any]) -> list[CellChange]:
    """Pair the old and new values of these columns, leaving out the internal ones."""
    return [
        CellChange(column=name, old=presentable(old.get(name)), new=presentable(new.get(name)))
        for name in names
        if not is_internal(name)
    ]


def changes_size(changes: Sequence[CellChange]) -> int:
    return sum(values_size({"old": each.old, "new": each.new}) for each in changes)


def _entries(
    history: TableHistory, events: Sequence[Event], names: Mapping[bytes, str], incarnation: int
) -> Iterator[tuple[Rank, HistoryEntry]]:
    """Replay one row's events, oldest first, and describe each with the values that it replaced.

    An adopted table can reuse an id. `incarnation` numbers the rows that have had it, from 1.
    """
    row = RowMerge(None)
    state, columns = row.state, history.table.columns
    for event, following in zip_longest(events, events[1:]):
        cells, time_ms = history.cells(event), event.hlc.physical
        # `cells` is None for a delete, which replaces every column.
        shown = [name for name in columns if name in (row.values if cells is None else cells)]
        replaced = [state.upsert, *map(state.columns.get, columns if cells is None else cells)]
        # The old values are certain only if no event can be missing since the oldest of them was written.
        oldest_ms = min(time_of(each or state.tombstone) for each in replaced)
        is_complete = history.completeness.is_gap_free(oldest_ms, time_ms)
        entry = HistoryEntry(
            event=event.event_id.hex(),
            time_ms=time_ms,
            site=site_text(event.site),
            name=names.get(event.site, ""),
            action="delete" if cells is None else "insert" if _is_insert(history, row, event, cells) else "update",
            changes=cell_changes(shown, row.values, cells or {}),
            certain=is_complete and not history.completeness.doubt_about(event, time_ms),
            incarnation=incarnation,
        )
        # A device signs a delete before it inserts a key again, which the user did not ask for.
        precedes_own_write = following is not None and following.site == event.site and following.columns is not None
        is_automatic_delete = cells is None and not state.exists and precedes_own_write and entry.certain
        if not is_automatic_delete:
            yield event.rank, entry
        if cells is None:
            row.delete(event.rank)
        else:
            row.upsert(event.rank, cells)


def _is_insert(history: TableHistory, row: RowMerge, event: Event, cells: Mapping[str, Any]) -> bool:
    """Return whether a write creates the row. After another device's delete, a partial one is an offline edit."""
    tombstone = row.state.tombstone
    if row.state.exists:
        return False
    if tombstone is None:
        return True
    knew_of_delete = tombstone[SITE_OF_RANK] == event.site
    return knew_of_delete or history.table.columns.keys() <= cells.keys()
