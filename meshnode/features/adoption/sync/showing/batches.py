"""Choose the pending rows for one checkout, so that the file never shows part of a changeset.

The store has only the latest version of a row. If two changesets wrote one row, showing either shows part of the other.
So changesets that share rows form a group, which is checked out whole, or waits whole while one of them lacks events.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from meshnode.engine.apply.changesets import end_hopeless
from meshnode.features.adoption.migrations.created_tables import TableWaits
from meshnode.features.adoption.sync.showing.content_waits import ContentWaits
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.limits import MIB
from meshnode.store.blobs import references, waiting_rows
from meshnode.store.tables import pending_rows, row_states
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.withholding import Cause

BATCH_ROWS: Final = 2048  # the application cannot write during a checkout, so only a changeset may make one longer
BATCH_BYTES: Final = 32 * MIB  # the same limit for large values, which a checkout holds in memory
FIRST: Final = b"first"  # the changeset of the rows that must leave the file before any others enter it


class Batch(NamedTuple):
    rows: list[RowId]
    more: bool  # further rows are ready
    delayed: bool  # other rows wait for the rest of a changeset


def next_batch(workspace: Workspace, tables: TableWaits) -> Batch:
    """Take the oldest ready rows off the queue, with every row that shares a changeset with them.

    `tables` says which rows wait for a table that the file lacks.
    """
    tx = workspace.tx
    visited_changesets: set[bytes] = set()
    # A changeset waits for its missing events, and for large values that are arriving.
    incomplete = end_hopeless(workspace.context, tx)
    delayed = _connected(workspace, waiting_rows.in_transit(tx), incomplete, visited_changesets)
    if FIRST in visited_changesets:
        return Batch([], more=False, delayed=True)
    has_blobs = references.exist(tx)
    has_changesets = pending_rows.any_changeset(tx)
    # `waits` delays the rows that depend on a missing table, or on a row whose large value has not arrived.
    waits = ContentWaits(workspace, tables)
    rows: dict[RowId, None] = {}  # an ordered set
    awaiting_table = set[RowId]()  # their changeset also writes a table that the file does not have yet
    size = 0
    is_full = False
    for row in pending_rows.of_file(tx, workspace.file_no):
        if row in delayed or row in rows or row in awaiting_table or waits.delays(row):
            continue
        is_full = len(rows) >= BATCH_ROWS or size >= BATCH_BYTES
        if is_full:
            break
        group = _connected(workspace, [row], [], visited_changesets) if has_changesets else {row: None}
        if tables.delays_changeset(group) and FIRST not in pending_rows.changesets_of(tx, row):
            awaiting_table.update(group)
            continue
        taken = {each: None for each in group if not waits.delays(each)}
        size += sum(references.largest_value(tx, *each) for each in taken) if has_blobs else 0
        rows.update(taken)
    _dequeue(workspace, rows)
    stalled = _without_content(workspace) if has_blobs else ()
    ready = [row for row in rows if row[0] in workspace.tables and row not in stalled]
    return Batch(ready, more=is_full, delayed=any(table_no in workspace.tables for table_no, _ in delayed))


def _dequeue(workspace: Workspace, rows: Iterable[RowId]) -> None:
    """Take this file's rows off the queue, even in tables that it lacks now. A table that returns is queued whole."""
    sql = "SELECT table_no FROM meshnode_file_tables WHERE file_no = ?"
    bound_tables = {no for (no,) in workspace.tx.execute(sql, (workspace.file_no,))}
    pending_rows.remove(workspace.tx, [row for row in rows if row[0] in bound_tables])


def _without_content(workspace: Workspace) -> set[RowId]:
    """Return the rows that lack a large value.

    A changeset stops waiting for such a row if the download stalls. The checkout must then leave that row out.
    """
    return {
        (table_no, key)
        for table_no in workspace.tables
        for key in row_states.withheld_because(workspace.tx, table_no, Cause.NO_CONTENT, -1)  # -1: no limit
    }


def _connected(
    workspace: Workspace, rows: Iterable[RowId], changesets: Iterable[bytes], seen: set[bytes]
) -> dict[RowId, None]:
    """Return the given rows, those of the given changesets, and those of every changeset that shares one with them.

    The result is an ordered set. The changesets in `seen` are skipped, and those visited are added to it.
    """
    tx, found = workspace.tx, dict.fromkeys(rows)
    todo = [*changesets, *(each for row in found for each in pending_rows.changesets_of(tx, row))]
    while todo:
        if (changeset := todo.pop()) not in seen:
            seen.add(changeset)
            found.update(dict.fromkeys(pending_rows.rows_of(tx, changeset)))
            todo += [each for each in pending_rows.overlapping(tx, changeset) if each not in seen]
    return found
