"""Tell a row that has taken a deleted row's key from an edited one, where notes cannot.

A released file and a rebuilt table have no notes, and a migration may delete a row only to insert it again. So a row
stays the same unless its values say otherwise. The columns that a migration has rewritten say nothing.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from msgspec.structs import replace

from meshnode.features.adoption.row_identity.likeness import Likeness
from meshnode.features.adoption.state.base_rows import Action, BaseRow
from meshnode.features.adoption.state.bindings import BoundTable
from meshnode.features.adoption.state.workspace import Workspace
from meshnode.features.app_files.tables import Values, differing


class UnwatchedRows:
    """Compares the given base `rows` of one table with what the file has under their keys now."""

    def __init__(
        self, workspace: Workspace, table: BoundTable, rows: Iterable[tuple[bytes, BaseRow]], rewritten: Collection[str]
    ) -> None:
        self._workspace, self._table = workspace, table
        binding = workspace.bindings[table.no]
        self._renamed = {name: former for name, former in binding.renamed.items() if name in binding.added}
        self._ignored = {*rewritten, *binding.added}.difference(self._renamed)
        self._likeness = Likeness(workspace.tx, table, ((key, self._with_renames(base)) for key, base in rows))

    def may_be_same_row(self, base: BaseRow, values: Values) -> bool:
        """Judge a row by its own values, or else by whether its parents are the same rows."""
        old, table = self._with_renames(base).file_row, self._table
        unchanged = [each for each in table.app.references if not differing(old, values, each.columns)]
        # An equal foreign key proves nothing, because the new row may be a sibling, or the parent's id reused too.
        blank = dict.fromkeys(self._ignored.union(*(each.columns for each in unchanged)).difference(table.key_names))
        if self._likeness.shared(old | blank, old | blank):
            return self._likeness.is_same_row(old | blank, values | blank)
        parents = (self._workspace.shown_parent(each, values) for each in unchanged)
        return not any(each and each.unsigned and each.unsigned.action is Action.INSERT for each in parents)

    def _with_renames(self, base: BaseRow) -> BaseRow:
        carried = {name: base.file_row.get(former) for name, former in self._renamed.items()}
        return replace(base, kept=carried | base.kept)
