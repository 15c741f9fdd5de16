"""Keep a hidden row's conflict unlisted while changes that may end it are still arriving.

Rows do not arrive in the order of their constraints. A large first sync is split into changesets and batches, a new
write can overtake a backlog, and a child can come by another route than its parent.

So no new conflict is listed while the file is *behind*: another batch is ready, or a peer is sending a backlog. An
orphan whose parent has not arrived also waits for incomplete changesets, and then for `GRACE_MS`, because the author
may still be signing the parent. So does a row that another device is about to merge (`repairing/equal_rows.py`).
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Final

from meshnode.app_files.adoption.row_identity.parents import parent_key
from meshnode.app_files.adoption.showing.affected_rows import AffectedRows
from meshnode.app_files.adoption.showing.batches import Batch
from meshnode.app_files.adoption.state import base_rows, file_conflicts, store_rows
from meshnode.app_files.adoption.state.base_rows import Hidden, Role
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import pending_rows, row_states
from meshnode.store.tables.pending_rows import RowId

GRACE_MS: Final = 10_000  # for a parent to arrive, or for a backlog to make progress


class Arrivals:
    """Tracks whether one file's changes are still arriving. Its follower sets the first two attributes."""

    def __init__(self) -> None:
        self.is_running = False  # the node runs, so that events can arrive at any time
        self.has_backlog = False  # a connected peer says that it has more to send
        self.is_behind = False
        self._is_delayed = False
        self._log_end = 0
        self._grew_ms = 0  # when the log was last seen to have grown
        self._busy_ms = 0  # when the file was last behind or waited for a changeset

    def observe(self, workspace: Workspace, batch: Batch) -> None:
        """Note the state at the start of a checkout."""
        now_ms, log_end = workspace.now_ms, workspace.context.next_position
        if log_end != self._log_end:
            self._log_end, self._grew_ms = log_end, now_ms
        # A peer that is paused or stalled may never finish its backlog.
        self.is_behind = batch.more or (self.has_backlog and 0 <= now_ms - self._grew_ms < GRACE_MS)
        self._is_delayed = batch.delayed
        if self.is_behind or batch.delayed:
            self._busy_ms = now_ms

    def list_overdue(self, workspace: Workspace) -> bool:
        """List the conflicts that need not wait any longer. Return whether others remain unlisted."""
        tx, file_no, now_ms = workspace.tx, workspace.file_no, workspace.now_ms
        if not self.is_behind:
            grace_ms = GRACE_MS if self.is_running else 0
            is_quiet = not (self._is_delayed or 0 <= now_ms - self._busy_ms < grace_ms)
            file_conflicts.list_unlisted(tx, file_no, now_ms, grace_ms if is_quiet else None)
        return file_conflicts.any_unlisted(tx, file_no)


def awaiting_rows(workspace: Workspace, affected: AffectedRows, expected: Collection[RowId]) -> set[RowId]:
    """Return the hidden rows that await a parent or an `expected` repair, and the orphans that descend from them."""
    tx, verdicts = workspace.tx, affected.verdicts
    todo = [row for row in expected if row in verdicts and verdicts[row].base.hidden is Hidden.UNIQUE]
    children = defaultdict[RowId, list[RowId]](list)
    for row, (base, missing) in verdicts.items():
        for reference in missing if base.hidden is Hidden.ORPHAN else ():
            key = parent_key(workspace, reference, base.mesh_row)
            if key is None:  # the parent cannot be looked up, but a row that was shown has had it
                if (before := affected.before[row]) is None or before.hidden:
                    todo.append(row)
            elif (parent := RowId(workspace.parent_table(reference).no, key)) in verdicts:
                children[parent].append(row)
            elif _is_outstanding(tx, parent):
                todo.append(row)
    # A reference that this device wrote has not overtaken its parent.
    todo = [row for row in todo if row in expected or not _is_own(workspace, row, verdicts[row].missing)]
    found = set[RowId]()
    while todo:
        if (row := todo.pop()) not in found:
            found.add(row)
            todo += children[row]
    return found


def end_wait(tx: Tx, row: RowId) -> None:
    """Note that a hidden row awaits no parent. Nor do its descendants then, since they stay hidden with it."""
    todo = [row]
    while todo:
        if file_conflicts.is_awaiting(tx, row := todo.pop()) and (base := base_rows.get(tx, row)):
            file_conflicts.set_awaiting(tx, row, awaits=False)
            todo += base_rows.linked_to_any(tx, row.table_no, base.claims, Role.CHILD, Role.CHILD)


def _is_own(workspace: Workspace, row: RowId, missing: Iterable[Reference]) -> bool:
    stored = store_rows.load(workspace.tx, workspace.tables[row.table_no], row.key)
    names = [name for each in missing for name in each.columns]
    return stored is not None and stored.newest(names)[SITE_OF_RANK] == workspace.context.site


def _is_outstanding(tx: Tx, parent: RowId) -> bool:
    """Return whether a row is unknown, waits for the rest of its changeset, or awaits a parent itself."""
    is_unknown = row_states.get(tx, *parent) is None
    return is_unknown or bool(pending_rows.changesets_of(tx, parent)) or file_conflicts.is_awaiting(tx, parent)
