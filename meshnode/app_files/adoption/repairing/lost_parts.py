"""Find the rows by which a parent's parts differ from the later of two concurrent versions (`authoring/parts.py`).

Any writer deletes a row that only the earlier version has, so that no file shows both. Its author may meanwhile have
signed a still later version, which has the row too. That author brings it back.
"""

from collections.abc import Iterable, Iterator, Mapping

from meshnode.app_files.adoption.authoring.parts import has_had_other_parent
from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.engine.conflicts import conflict_store
from meshnode.merge.heads import Kind
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import CLOCK_BYTES, Rank
from meshnode.store.tables import part_lists, row_states
from meshnode.store.tables.pending_rows import RowId


class LostParts:
    """Examines the contested parents among some rows, and those of the parts that the file had `before`."""

    def __init__(self, workspace: Workspace, rows: Iterable[RowId], before: Mapping[RowId, BaseRow | None]) -> None:
        self.extra: list[RowId] = []
        self.missing: list[RowId] = []
        self._workspace = workspace
        for parent in dict.fromkeys(each for row in rows for each in self._parents(row, before.get(row))):
            for conflict in conflict_store.watched(workspace.tx, *parent):
                if conflict.column in workspace.tables[parent.table_no].app.part_lists:
                    self._compare(parent, conflict.column, [each.rank for each in conflict.sides])

    def _parents(self, row: RowId, base: BaseRow | None) -> Iterator[RowId]:
        table = self._workspace.tables[row.table_no].app
        if table.part_lists:
            yield row
        if table.part_of and base:
            parent_no = self._workspace.parent_table(table.part_of).no
            if found := base_rows.holder(self._workspace.tx, parent_no, table.part_of.claim(base.file_row)):
                yield RowId(parent_no, found[0])

    def _compare(self, parent: RowId, column: str, versions: Iterable[Rank]) -> None:
        tx, tables = self._workspace.tx, self._workspace.tables
        base, state = base_rows.get(tx, parent), row_states.get(tx, *parent)
        winner = state and state.columns.get(column)
        # The store may have only the start of the winner's changeset, whereas a checkout takes all of it.
        if not (base and winner and base.clocks.get(column) == winner[:CLOCK_BYTES]):
            return
        if (listed := part_lists.read(tx, column, winner)) is None:
            return
        wanted = [row for row in listed.rows(tx) if row.table_no in tables]
        for loser in versions:
            others = (row for row in part_lists.rows_in(tx, column, loser) if row.key not in listed.keys)
            self.extra += [row for row in others if row.table_no in tables and self._is_left_by(row, loser)]
        if winner[SITE_OF_RANK] == self._workspace.context.site:
            self.missing += [row for row in wanted if self._is_deleted_unseen(row, winner)]

    def _is_left_by(self, row: RowId, version: Rank) -> bool:
        """Return whether a version has inserted a row, and nobody has written it since."""
        state = row_states.get(self._workspace.tx, *row)
        is_unchanged = state and state.exists and state.upsert and part_lists.is_in_version(state.upsert, version)
        return bool(is_unchanged) and not has_had_other_parent(self._workspace, row)

    def _is_deleted_unseen(self, row: RowId, version: Rank) -> bool:
        """Return whether a row was deleted by a device that had not seen a version's write to it."""
        stored = store_rows.load(self._workspace.tx, self._workspace.tables[row.table_no], row.key)
        if stored is None or stored.whole or (heads := self._workspace.heads(row, stored.state)) is None:
            return False
        writes = (each for name in heads.columns for each in heads.heads(name) if each.kind is Kind.UPSERT)
        return any(part_lists.is_in_version(each.rank, version) for each in writes)
