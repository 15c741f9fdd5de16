"""Take a reader's starter rows out of its file once their twins arrive.

A reader that migrates before it has a writer's rows can neither sign its own nor fold them. One that a user has edited,
or that a remaining row needs, stays like any other change on a reader.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from meshnode.app_files.adoption.row_identity import starter_lists
from meshnode.app_files.adoption.row_identity.originals import Original, mesh_form
from meshnode.app_files.adoption.row_identity.starter_lists import StarterRows
from meshnode.app_files.adoption.starters.twins import Twin, Twins
from meshnode.app_files.adoption.starters.yielding import Yielding
from meshnode.app_files.adoption.state import base_rows, file_conflicts
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import differing
from meshnode.store.tables import pending_rows, row_states
from meshnode.store.tables.adopted_files import Queue
from meshnode.store.tables.pending_rows import RowId, by_table


def unsigned_starters(workspace: Workspace) -> dict[RowId, BaseRow]:
    """Return the starter rows whose inserts this device has not been allowed to sign."""
    found = dict[RowId, BaseRow]()
    for table in workspace.tables.values() if workspace.has_queued(Queue.DEFERRED, Queue.WRITTEN) else ():
        own = starter_lists.published(workspace, table).get(workspace.context.site)
        bases = base_rows.load(workspace.tx, table.no, [each.key for each in own.originals] if own else [])
        stored = row_states.load(workspace.tx, table.no, [*bases])
        for key, base in bases.items():
            if base.unsigned and (key not in stored or base.unsigned.is_unedited_insert):
                found[RowId(table.no, key)] = base
    return found


class Withdrawal:
    """One pass over a file's `unsigned_starters`."""

    def __init__(self, workspace: Workspace, starters: StarterRows, bases: dict[RowId, BaseRow]) -> None:
        self._workspace, self._starters, self._bases = workspace, starters, bases
        self._yielding = Yielding(workspace, starters)
        self._values = {row: mesh_form(workspace, workspace.tables[row.table_no], bases[row].file_row) for row in bases}
        self._twins: dict[RowId, Twin] = {}

    def run(self) -> list[RowId]:
        """Drop the inserts of the rows that yield, and return those rows, which the checkout must decide again."""
        workspace, starters = self._workspace, self._starters
        # Children are twins only once their parents count as one row, so repeat until no more are found.
        while found := dict(self._pair()):
            self._twins.update(found)
            for row, twin in found.items():
                starters.equate(row, twin.row.key)
        rows = {each for row in self._twins for each in self._yielding_with(row) if each in self._bases}
        while needed := {row for row in rows if self._is_needed(row, rows)}:
            rows -= needed
        for row in sorted(rows):
            if row in self._twins:
                twin = self._twins[row]
                self._keep_conflicts(row, twin)
                starters.move(row, twin.row.key)
            base_rows.replace(workspace.tx, row, self._bases[row], replace(self._bases[row], unsigned=None))
            workspace.retry_deferred(row)  # which takes it off the queue
        starters.publish(workspace)
        return sorted(rows)

    def _pair(self) -> Iterator[tuple[RowId, Twin]]:
        """Yield the further rows whose twins are deleted, or have reached the file."""
        workspace, starters, tx = self._workspace, self._starters, self._workspace.tx
        taken = by_table(twin.row for twin in self._twins.values())
        for no, keys in by_table(row for row in self._bases if row not in self._twins).items():
            twins = Twins(workspace, starters, workspace.tables[no], starters.originals[no].keys() - taken.get(no, []))
            for key in keys:
                # This device lists the twin too if it has the same key, or after a checkout that was undone.
                lists_twin = key in starters.own[no].moved or len(starters.sites[RowId(no, key)]) > 1
                sites = () if lists_twin else [starters.site]
                # A reader cannot decide a partial twin's conflict, and its own row could never sync instead.
                twin = twins.take(workspace, self._originals(RowId(no, key)), sites, partial=True)
                if twin is None or pending_rows.changesets_of(tx, twin.row):
                    continue
                if not twin.stored.whole or base_rows.get(tx, twin.row):
                    yield RowId(no, key), twin

    def _originals(self, row: RowId) -> list[Original]:
        """Return how a row began on this device."""
        own = (each for each in self._starters.own[row.table_no].originals if each.key == row.key and each.digests)
        return [replace(each, digests=self._starters.resolve(each.digests)) for each in own]

    def _yielding_with(self, row: RowId) -> list[RowId]:
        """Return an untouched row and, if its twin is deleted, the starter rows that go with it."""
        if self._yielding.edited(self._workspace.tables[row.table_no], self._values[row], self._originals(row)):
            return []
        is_deleted = not self._twins[row].stored.whole
        return [row, *(self._yielding.removed_with(row, self._values[row], self._twins) if is_deleted else ())]

    def _is_needed(self, row: RowId, leaving: set[RowId]) -> bool:
        """Return whether a child that stays has a reference which the row's twin does not satisfy."""
        values, twin = self._values[row], self._twins.get(row)
        theirs = twin.stored.values if twin and twin.stored.whole else {}
        return any(
            child not in leaving and differing(values, theirs, reference.parent_columns)
            for child, reference, _ in self._yielding.children(row, values)
        )

    def _keep_conflicts(self, row: RowId, twin: Twin) -> None:
        """List, on this device, the values in which a row began differently from a live twin."""
        workspace, values, stored = self._workspace, self._values[row], twin.stored
        own = self._originals(row)
        others = [each for each in twin.originals if each not in own] or own
        _, added, conflicting = self._yielding.compare(values, own, (), twin._replace(originals=others))
        for name in (*added, *conflicting) if stored.whole else ():
            if not any(one.may_equal(other, name) for one in own for other in others):
                ours = Version.local(workspace.context.site, self._starters.born_ms(row), values.get(name))
                theirs = Version(stored.newest([name]), stored.values.get(name))
                file_conflicts.keep_value(workspace.tx, twin.row, name, ours, theirs, workspace.now_ms)
