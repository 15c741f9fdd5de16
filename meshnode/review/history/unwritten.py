"""Choose the value for a cell that had no event at the time to which a row is reverted."""

from functools import cached_property
from typing import TYPE_CHECKING

from msgspec.structs import replace

from meshnode.api.views.common import Values
from meshnode.model.conflict import same_value
from meshnode.review.history.table_history import PastRow, TableHistory
from meshnode.store.tables import pending_rows, whole_rows
from meshnode.store.tables.definition import unwritten_values
from meshnode.tables.definitions.mesh_schema import MeshSchema, MeshTable

if TYPE_CHECKING:
    from meshnode.app_files.adoption.rows import Binding


class UnwrittenCells:
    """An event cannot make a cell unwritten again, so a revert writes the value that SQL showed for it."""

    def __init__(self, history: TableHistory) -> None:
        self._history = history
        self._file_columns = [column for each in history.definitions if each.file for column in each.columns]
        self._names_by_file = [each.column_names for each in history.definitions if each.file]

    def renamed(self, values: Values) -> Values:
        """Map each renamed column to the value that the row has under a former name.

        If `title` became `name`, then `{"title": "x"}` gives `{"name": "x"}`.
        """
        found = {}
        for name, former in self._renames.items():
            earlier, seen = former, {name}
            while earlier not in values and earlier in self._renames and earlier not in seen:  # renamed repeatedly
                seen.add(earlier)
                earlier = self._renames[earlier]
            if earlier in values:
                found[name] = values[earlier]
        return found

    def with_missed_edits(self, past: PastRow) -> PastRow:
        """Return a row in which each edit under a column's former name has replaced a migration's outdated copy."""
        renames = [pair for pair in self._known_renames.items() if past.values.keys() >= set(pair)]
        if not renames:
            return past
        values, ranks, certain = dict(past.values), dict(past.state.columns), past.certain
        events = whole_rows.history(self._history.tx, self._history.table.no, past.key_bytes)
        names = {name: [name] for pair in renames for name in pair}  # each column's own and former names
        # A column that was renamed twice passes the edit on, so start with the oldest copy.
        for name, former in sorted(renames, key=lambda pair: ranks[pair[0]]):
            names[name] += names[former]
            if same_value(values[name], values[former]):
                continue
            written = (each.columns or {} for each in events if each.rank <= ranks[former])
            originals = [cells[each] for cells in written for each in names[former] if each in cells]
            if self._mesh_table.is_outdated_copy(ranks[name], values[name], [*originals, values[former]]):
                values[name], ranks[name] = values[former], ranks[former]
            elif ranks[name] < ranks[former] and self._mesh_table.came_with_migration(ranks[name]):
                certain = False  # the value that it may have copied has left the log
        return past._replace(state=replace(past.state, columns=ranks), values=values, certain=certain)

    def successors(self, column: str) -> list[str] | None:
        """Return the names that a column was renamed to: [] if the file still has it, and None if it was dropped."""
        binding = self._binding
        if binding is None or column in binding.columns or column not in binding.once_dropped:
            return []
        names = list(self.renamed({column: None}))
        return None if set(names).isdisjoint(binding.columns) else names

    def may_be_renamed(self, values: Values) -> bool:
        """Return whether the row has a column that some member's file lacks, and that this device saw no migration of.

        That member may have renamed it, and this device cannot tell to what.
        """
        lost = {name for name in values for names in self._names_by_file if name not in names}
        return bool(lost - {*self._renames.values(), *(self._binding.once_dropped if self._binding else ())})

    def clears_migrated(self, past: PastRow, cells: Values) -> bool:
        """Return whether a default would replace a value that a migration computed, and will not compute again."""
        defaulted = cells.keys() - past.values.keys() - self.renamed(past.values).keys()
        if not (defaulted and self._file_columns):
            return False
        for event in self._history.events(past.key_bytes):
            written = self._history.cells(event) or {}
            differs = any(not same_value(written[name], cells[name]) for name in defaulted & written.keys())
            if differs and self._mesh_table.came_with_migration(event.rank):
                return True
        return False

    def shown(self, values: Values) -> Values:
        """Return what each column shows if it is unwritten. A NOT NULL column without a default is left out."""
        return {**self._defaults, **self.renamed(values)}

    @cached_property
    def _mesh_table(self) -> MeshTable:
        entry = self._history.rows.entry
        return MeshSchema(self._history.tx).table(entry.schema, entry.name)

    @cached_property
    def _binding(self) -> Binding | None:
        """The record of the table's present and former columns in its adopted file, or None if it is not adopted."""
        tx, number = self._history.tx, self._history.table.no
        if number not in pending_rows.adopted_tables(tx):
            return None
        from meshnode.app_files.adoption.rows import read_binding  # slow to load, and rarely needed

        return read_binding(tx, number)

    @cached_property
    def _renames(self) -> dict[str, str]:
        """The former name of each renamed column, by its new name."""
        return {} if self._binding is None else self._binding.once_renamed | self._binding.renamed

    @cached_property
    def _known_renames(self) -> dict[str, str]:
        """`_renames` and those that members report, except where a file has both names for different columns."""
        if self._binding is None:
            return {}
        renames, files = dict(self._mesh_table.renames()) | self._renames, self._names_by_file
        return {name: former for name, former in renames.items() if not any({name, former} <= each for each in files)}

    @cached_property
    def _defaults(self) -> Values:
        """The value that each column shows until it is written. NOT NULL columns that have none are left out."""
        table = self._history.table
        defaults = unwritten_values(self._history.tx, table.columns.values())
        for each in self._file_columns:
            # A filler is the value that a migration gave every existing row, so it overrides the default.
            # Otherwise an unwritten cell normally means null, because older nodes left nulls out of an insert. That
            # cannot be so under NOT NULL, or in a table with a token in its key, which those nodes never wrote.
            uses_default = each.filler is None and (each.not_null or table.has_token)
            value = each.default if uses_default else each.filler
            if value is None and each.not_null:
                defaults.pop(each.name, None)
            else:
                defaults[each.name] = value
        return defaults
