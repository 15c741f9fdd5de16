"""Choose the pending rows for one checkout, so that the file never shows part of a changeset.

The store has only the latest version of a row. If two changesets wrote one row, showing either shows part of the other.
So changesets that share rows form a group, which is checked out whole, or waits whole while one of them lacks events.

A change also waits if it would break a foreign key to or from a row that waits for a large value, a table or a
migration. Otherwise the file would show the child with a null reference, or hide it, as if its parent had been deleted.

A change that depends on an older version's awaited write may wait for weeks, so its whole transaction waits with it.
The rest of a catch-up does not.
"""

from collections.abc import Callable, Container, Iterable
from typing import Final, NamedTuple

from meshnode.app_files.adoption.row_identity.parents import parent_key
from meshnode.app_files.adoption.showing.created_tables import TableWaits
from meshnode.app_files.adoption.showing.old_changes import OldChanges
from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import Role
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.engine.apply.changesets import end_hopeless
from meshnode.limits import MIB
from meshnode.model.changeset import is_state
from meshnode.store.blobs import references, waiting_rows
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import pending_rows, row_states
from meshnode.store.tables.pending_rows import BATCH_ROWS, FIRST, HELD, QueueReader, RowId
from meshnode.store.tables.withholding import Cause

BATCH_BYTES: Final = 32 * MIB  # like BATCH_ROWS, for large values, which a checkout holds in memory


class Batch(NamedTuple):
    rows: list[RowId]
    more: bool  # further rows are ready
    delayed: bool  # other rows wait for the rest of a changeset


def next_batch(workspace: Workspace, tables: TableWaits, old: OldChanges, queue: QueueReader) -> Batch:
    """Take the oldest ready rows off the queue, with every row that shares a changeset with them."""
    tx = workspace.tx
    incomplete = set(end_hopeless(workspace.context, tx))
    first = pending_rows.any_row_of(tx, FIRST, workspace.tables)
    if first is not None and _Groups(tx, incomplete).take(first) is None:
        return Batch([], more=False, delayed=True)
    dependents, known = set[RowId](), -1
    while len(dependents) > known:  # a chosen row may refer to a group that was found to wait only afterwards
        known, groups = len(dependents), _Groups(tx, incomplete)
        waits = _ContentWaits(workspace, tables, old, dependents)
        rows, is_full = _choose(tx, queue.rows(tx, workspace.file_no, incomplete), groups, tables, waits)
    _dequeue(workspace, rows)
    stalled = _without_content(workspace) if references.exist(tx) else ()
    ready = [row for row in rows if row.table_no in workspace.tables and row not in stalled]
    return Batch(waits.hold_awaited(ready), more=is_full, delayed=groups.delays_any(workspace.tables))


def _choose(
    tx: Tx, queued: Iterable[RowId], groups: _Groups, tables: TableWaits, waits: _ContentWaits
) -> tuple[list[RowId], bool]:
    """Return the rows of the oldest groups that do not wait, and whether further ones are ready."""
    has_blobs = references.exist(tx)
    rows: dict[RowId, None] = {}  # an ordered set
    awaiting_table = set[RowId]()  # their changeset also writes a table that the file does not have yet
    size = 0
    for row in queued:
        if row in rows or row in awaiting_table or waits.delays(row) or (group := groups.take(row)) is None:
            continue
        if len(rows) >= BATCH_ROWS or size >= BATCH_BYTES:
            return list(rows), True
        if tables.delays_changeset(group) and FIRST not in pending_rows.changesets_of(tx, row):
            awaiting_table.update(group)
            continue
        if FIRST not in pending_rows.changesets_of(tx, row):
            waits.add_dependents(group)
        taken = {each: None for each in group if not waits.delays(each)}
        size += sum(references.largest_value(tx, *each) for each in taken) if has_blobs else 0
        rows.update(taken)
    return list(rows), False


def pages(workspace: Workspace, rows: list[RowId]) -> list[list[RowId]]:
    """Split a large batch into pages, parents first, if all its rows are new to the file. There is at least one."""
    known = (any(base_rows.stream(workspace.tx, *each)) for each in pending_rows.by_table(rows).items())
    if len(rows) <= BATCH_ROWS or any(known):
        return [rows]
    place = {table_no: at for at, table_no in enumerate(workspace.tables)}
    rows = sorted(rows, key=lambda row: place[row.table_no])
    return [rows[at : at + BATCH_ROWS] for at in range(0, len(rows), BATCH_ROWS)]


def _dequeue(workspace: Workspace, rows: Iterable[RowId]) -> None:
    """Take this file's rows off the queue, even in tables that it lacks now. A table that returns is queued whole."""
    sql = "SELECT table_no FROM meshnode_file_tables WHERE file_no = ?"
    bound_tables = {no for (no,) in workspace.tx.execute(sql, (workspace.file_no,))}
    pending_rows.remove(workspace.tx, [row for row in rows if row.table_no in bound_tables])


def _without_content(workspace: Workspace) -> set[RowId]:
    """Return the rows that lack a large value.

    A changeset stops waiting for such a row if the download stalls. The checkout must then leave that row out.
    """
    return {
        RowId(table_no, key)
        for table_no in workspace.tables
        for key in row_states.withheld_because(workspace.tx, table_no, Cause.NO_CONTENT, -1)  # -1: no limit
    }


def _joins_rows(changeset: bytes) -> bool:
    return not changeset.startswith(HELD)


def _is_transaction(changeset: bytes) -> bool:
    return _joins_rows(changeset) and not is_state(changeset)


class _Groups:
    """Finds the groups of one checkout. It loads no row of a changeset that is known to wait."""

    def __init__(self, tx: Tx, incomplete: set[bytes], counts: Callable[[bytes], bool] = _joins_rows) -> None:
        self._tx = tx
        self._counts = counts  # the other changesets are ignored
        self._has_changesets = pending_rows.any_changeset(tx)
        self._in_transit = set(waiting_rows.in_transit(tx))
        self._delayed = incomplete.union(waiting_rows.changesets_in_transit(tx) if self._in_transit else ())
        self._taken: set[bytes] = set()

    def take(self, row: RowId) -> dict[RowId, None] | None:
        """Return a row's group as an ordered set, or None if it waits for events or a large value."""
        todo = [each for each in self._changesets_of(row) if each not in self._taken]
        found, group = set(todo), {row: None}
        is_delayed = row in self._in_transit or not self._delayed.isdisjoint(todo)
        while todo and not is_delayed:
            group.update(dict.fromkeys(pending_rows.rows_of(self._tx, changeset := todo.pop())))
            overlapping = filter(self._counts, pending_rows.overlapping(self._tx, changeset))
            others = [each for each in overlapping if each not in found]
            is_delayed = not self._delayed.isdisjoint(others)
            found.update(others)
            todo += others
        (self._delayed if is_delayed else self._taken).update(found)
        return None if is_delayed else group

    def delays_any(self, tables: Container[int]) -> bool:
        """Return whether a row of these tables is known to wait."""
        in_changesets = (pending_rows.any_row_of(self._tx, each, tables) for each in self._delayed)
        return any(table_no in tables for table_no, _ in self._in_transit) or any(in_changesets)

    def _changesets_of(self, row: RowId) -> list[bytes]:
        return [*filter(self._counts, pending_rows.changesets_of(self._tx, row))] if self._has_changesets else []


# --- Rows that depend on a waiting row


class _ContentWaits:
    """Finds the queued rows that stay as they are during one checkout."""

    def __init__(self, workspace: Workspace, tables: TableWaits, old: OldChanges, dependents: set[RowId]) -> None:
        self._workspace = workspace
        self._table_waits, self._old = tables, old
        # A catch-up's rows are linked by their transactions only once its history has arrived.
        self._groups = _Groups(workspace.tx, set(), _joins_rows if old.conversions.awaits_history else _is_transaction)
        self._dependents = dependents  # the transactions with a row that depends on an old change
        self._authors: dict[RowId, frozenset[bytes]] = {}  # of each examined row's awaited writes, if it has any
        self._unreadable: set[RowId] = set()  # those of them that have nothing else to show
        self._examined: set[RowId] = set()
        self._known: dict[RowId, bool] = {}
        children = [table for table in workspace.tables.values() if table.app.references]
        parents = [workspace.parent_table(each) for table in children for each in table.app.references]
        self._tables = {table.no for table in (*children, *parents)}
        self._waiting = {RowId(no, key) for no in self._tables for key in waiting_rows.keys(workspace.tx, no)}

    def delays(self, row: RowId) -> bool:
        """Return whether a row waits for a table or a migration, or depends on a waiting row, even indirectly."""
        if self._waits(row):
            return True
        any_may_wait = self._waiting or self._table_waits.any_missing or self._old.may_exist
        if not any_may_wait or row.table_no not in self._tables:
            return False
        # Search depth first for a prerequisite that waits. `_known` keeps the answers of earlier searches.
        reached_from: dict[RowId, RowId | None] = {row: None}
        todo = [] if row in self._known else [row]
        while todo:
            current = todo.pop()
            for other in self._prerequisites(current):
                if other in self._waiting or self._known.get(other) or self._waits(other) or self._is_absent(other):
                    self._mark_path(current, reached_from)
                    return True
                if other not in reached_from and other not in self._known:
                    reached_from[other] = current
                    todo.append(other)
        for each in reached_from:
            self._known.setdefault(each, False)
        return self._known[row]

    def add_dependents(self, group: Iterable[RowId]) -> None:
        """Make the transactions of these rows wait whole, if they may depend on an old change."""
        for row in group if self._old.may_exist else ():
            if row not in self._dependents and self.delays(row) and (self._authors or self._old.blocked):
                self._dependents.update(self._transactions_of(row))

    def hold_awaited(self, chosen: list[RowId]) -> list[RowId]:
        """Hold the chosen rows that have awaited writes. Return all that have anything else to show."""
        for row in filter(self._authors.__contains__, chosen):
            pending_rows.hold(self._workspace.tx, row, self._authors[row])
        return [row for row in chosen if row not in self._unreadable]

    def _waits(self, row: RowId) -> bool:
        old = self._old
        if old.may_exist and row not in old.blocked and row not in self._examined:
            self._examine(row)
        return row in old.blocked or row in self._dependents or self._table_waits.delays(row)

    def _examine(self, row: RowId) -> None:
        """Find out whether a row has awaited writes, and whether they block its other changes."""
        self._examined.add(row)
        if row.table_no not in self._old.conversions.unsettled:
            return
        stored, authors, blocks = self._old.load(self._workspace, row)
        if not authors:
            return
        self._authors[row] = authors
        if blocks and FIRST not in pending_rows.changesets_of(self._workspace.tx, row):
            self._old.block(self._transactions_of(row), authors)
            self._dependents.add(row)  # so that the rows which were chosen before it are chosen again
        elif stored is None:
            self._unreadable.add(row)

    def _transactions_of(self, row: RowId) -> Iterable[RowId]:
        return self._groups.take(row) or [row]

    def _is_absent(self, row: RowId) -> bool:
        """Return whether an examined row stays out of the file, because its insert is awaited."""
        return row in self._unreadable and not self._is_shown(row)

    def _mark_path(self, row: RowId | None, reached_from: dict[RowId, RowId | None]) -> None:
        while row is not None:
            self._known[row] = True
            row = reached_from[row]

    def _prerequisites(self, row: RowId) -> list[RowId]:
        """Return the rows that must change first: a live row's new parents, or the children of a deleted one."""
        workspace, tx, table = self._workspace, self._workspace.tx, self._workspace.tables[row.table_no]
        stored = self._old.load(workspace, row).row
        if stored is None:
            return []  # a forgotten row is removed at once, and a held one stays as it is
        if stored.whole:
            keys = ((each, parent_key(workspace, each, stored.values)) for each in table.app.references)
            parents = (RowId(workspace.parent_table(reference).no, key) for reference, key in keys if key is not None)
            return [each for each in parents if not self._is_shown(each)]
        base = base_rows.get(tx, row)
        claims = base.claims if base is not None and not base.hidden else []
        children = (child for claim in claims for child in base_rows.linked(tx, row.table_no, claim, Role.CHILD))
        return [each for each in children if each.table_no in workspace.tables and self._is_shown(each)]

    def _is_shown(self, row: RowId) -> bool:
        base = base_rows.get(self._workspace.tx, row)
        return base is not None and not base.hidden
