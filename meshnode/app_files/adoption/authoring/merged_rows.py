"""Carry the values of a row that a `merge` rule hides into the row that stands for it.

Two devices may each add a tag "work". If the profile merges tags by name, files show one row and hide the other.

The hidden row stays in the store, so references to it and late edits of it still lead somewhere. Each of its values is
carried over by its author, and until then the row has an open conflict.

| The hidden row's value                    | Is                                            |
|-------------------------------------------|-----------------------------------------------|
| One that the shown row has, or has had    | Left where it is                              |
| A successor of the shown row's, or alone  | Written                                       |
| In a column with a merge rule             | Merged, from the value that both began with   |
| Anything else                             | In conflict with it, and the later write wins |

The columns of a `together` group count as one value. What a row has had counts only since its last delete.

The author marks each value that it has *handled*, with a digest in the hidden row's `MERGED` cell, because compaction
may remove the other evidence.
"""

from collections.abc import Collection
from functools import cached_property
from itertools import accumulate
from operator import or_
from typing import Any, Final

from meshnode.app_files.adoption.authoring.comparison import Comparison
from meshnode.app_files.adoption.state import base_rows, file_conflicts, references, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.initial_values import group_of, is_initial
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.views import FileView
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import MERGED, AppTable, Values, differing, same_value
from meshnode.codec.digest import blake3_256
from meshnode.codec.encoders import msgpack_encoder
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import may_write
from meshnode.merge.rules import CONFLICT, merge_values
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import Rank
from meshnode.model.schema_records import MergeRule
from meshnode.model.tokens import without_internal
from meshnode.store.tables import token_keys, whole_rows
from meshnode.store.tables.pending_rows import RowId

_DIGEST_BYTES: Final = 8
_encode = msgpack_encoder(enc_hook=repr)


class _Side:
    """The hidden or the shown row."""

    def __init__(self, workspace: Workspace, row: RowId, base: BaseRow, stored: StoreRow) -> None:
        self.row, self.base, self.stored = row, base, stored
        self._tx, self._defaults = workspace.tx, workspace.implied_defaults(workspace.tables[row.table_no])
        self._table = workspace.tables[row.table_no]
        self._initial = self._table.stated_defaults

    @cached_property
    def events(self) -> list[Event]:
        return whole_rows.history(self._tx, *self.row)

    @cached_property
    def _writes(self) -> list[Values]:
        """The writes since the last delete. Earlier ones may be those of an unrelated row that had the same key."""
        start = max((at for at, each in enumerate(self.events) if each.columns is None), default=0)
        return [dict(each.columns) for each in self.events[start:] if each.columns]

    def history(self, name: str) -> list[Any]:
        """Return the logged values of a cell, starting with the one that it was inserted with."""
        first, *later = self._writes or [self.base.mesh_row]
        # An edit soon after the insert is signed with it, so the log may lack the profile's default.
        initial = [self._initial[name]] if name in self._initial else []
        return [*initial, first.get(name, self._defaults.get(name)), *(each[name] for each in later if name in each)]

    def first_amount(self, name: str) -> Any:
        """Return the value that a sum began with. A restored row goes on counting, so a delete does not reset it."""
        first = next((each.columns for each in self.events if each.columns), self.base.mesh_row)
        return self._initial.get(name, first.get(name, self._defaults.get(name)))

    def has_had(self, name: str, value: Any) -> bool:
        return any(same_value(value, each) for each in self.history(name))

    def was_cleared(self, name: str) -> bool:
        """Return whether a cell is null or has its default, and had another value before."""
        if name in self._initial:  # a column in the profile's `defaults`, where any other value beats the default
            return False
        value = self.base.mesh_row.get(name)
        is_empty = value is None or same_value(value, self._defaults.get(name))
        return is_empty and not all(same_value(value, each) for each in self.history(name))

    def has_had_version(self, other: _Side, group: list[str]) -> bool:
        """Return whether some columns have had the other row's values, all at once."""
        if not self._has_had_parents(other.base.mesh_row, group):
            return False
        if len(group) == 1:
            return self.has_had(group[0], other.base.mesh_row.get(group[0]))
        if is_initial(self._table, other.base.mesh_row, group[0]):  # every row starts with the defaults
            return True
        first, *later = self._writes or [self.base.mesh_row]
        versions = accumulate(later, or_, initial={**self._defaults, **first})  # the row after each write
        return any(not differing(each, other.base.mesh_row, group) for each in versions)

    def _has_had_parents(self, row: Values, group: list[str]) -> bool:
        """Return whether some columns have referred to the same rows as in `row`. Two parents may have had one id."""
        within = (each for each in self._table.app.references if not set(group).isdisjoint(each.columns))
        return all(
            self.has_had(each.cell, row[each.cell]) for each in within if references.decode(each, row) is not None
        )


def shared_cells(table: AppTable, duplicate: BaseRow, written: Values) -> Values:
    """Return the part of a write to a shown row that its hidden duplicate needs, in order to remain a duplicate."""
    if not duplicate.merged:  # without a `merge` rule, the two must stay equal in every column
        return written
    # Under a rule, only the unique (`claimed`) columns count. So do two kinds of internal cell: those that identify
    # these columns' parent rows, and those that exempt the row from a unique rule of the profile.
    parents = (each.cell for each in table.references if not table.claimed.isdisjoint(each.columns))
    names = {*table.claimed, *parents, *(each.cell for each in table.undeclared)}
    return {name: value for name, value in written.items() if name in names}


def find(workspace: Workspace, row: RowId, base: BaseRow) -> RowMerge | None:
    """Return a hidden row together with the one that stands for it, if it may have values to carry over."""
    table = workspace.tables[row.table_no]
    if not base.merged or base.rival is None:  # no `merge` rule hides it
        return None
    rival = base_rows.get(workspace.tx, RowId(table.no, base.rival))
    has_sums = MergeRule.SUM in workspace.merge_rules(table).values()  # equal sums must still be added up
    if rival is None or not (has_sums or differing(base.file_row, rival.file_row, table.app.columns)):
        return None
    stored = store_rows.load_all(workspace.tx, table, [row.key, base.rival])
    if len(stored) < 2 or not all(each.whole for each in stored.values()):  # one is not signed yet, or has been deleted
        return None
    shown = _Side(workspace, RowId(table.no, base.rival), rival, stored[base.rival])
    return RowMerge(workspace, _Side(workspace, row, base, stored[row.key]), shown)


def list_equal_sums(workspace: Workspace, row: RowId, base: BaseRow) -> list[LocalChange]:
    """Return the changes that record a conflict for each sum that our hidden row and the shown one both began with.

    If two devices each add a song with `plays = 1`, the merged row has 1, although that may have been two plays. The
    same goes for a total that a trigger keeps.
    """
    tx, table, site = workspace.tx, workspace.tables[row.table_no], workspace.context.site
    sums = [name for name, rule in workspace.merge_rules(table).items() if rule is MergeRule.SUM]
    totals = workspace.amounts_in_totals(table, base.mesh_row)
    if not (sums or totals) or base.rival is None or store_rows.author(tx, row) != site:
        return []
    if table.token and not token_keys.born_ms(base.values[table.token]):  # it predates adoption, and may be a copy
        return []
    rival = base_rows.get(tx, RowId(table.no, base.rival))
    stored = store_rows.load_all(tx, table, [row.key, base.rival])
    if rival is None or len(stored) < 2 or not all(each.whole for each in stored.values()):
        return []
    hidden = _Side(workspace, row, base, stored[row.key])
    shown = _Side(workspace, RowId(table.no, base.rival), rival, stored[base.rival])
    # Without a `merge` rule nothing is carried over, so later increments count once too.
    counted_once = {name: hidden.first_amount(name) if base.merged else base.mesh_row.get(name) for name in sums}
    defaults = {**table.checks.defaults, **table.stated_defaults}
    names = [
        name
        for name, value in counted_once.items()
        if value and value != defaults.get(name) and (not base.merged or value == shown.first_amount(name))
    ]
    view = FileView(workspace, shown.row, shown.stored, [])
    names += (name for name in totals if base.mesh_row[name] == rival.mesh_row.get(name))
    for name in names:
        ours, theirs = (Version(each.stored.newest([name]), each.base.mesh_row.get(name)) for each in (hidden, shown))
        view.add_conflict(name, ours, theirs, names)
        if base.merged and name in sums:  # the events alone may agree, as with a value from before adoption
            file_conflicts.keep_value(tx, shown.row, name, ours, theirs, workspace.now_ms)
    return view.changes()


def delete_remainder(workspace: Workspace, row: RowId) -> dict[RowId, list[LocalChange]]:
    """Return the change that deletes a row again, if only this device's write to `MERGED` has outlived its delete.

    That happens if another device deletes the row while this one marks its values as handled. The change is
    keyed by its row, and the result is empty in any other case.
    """
    table = workspace.tables[row.table_no]
    if not (table.app.merges and may_write(workspace.context)):
        return {}
    stored = store_rows.load(workspace.tx, table, row.key)
    if stored is None or stored.whole or stored.state.columns.keys() != {MERGED}:
        return {}
    return {row: [table.change(stored.values, None)]} if stored.latest[SITE_OF_RANK] == workspace.context.site else {}


class RowMerge:
    """A hidden row, and the shown row that it is merged into.

    A hidden value is *superseded* if the shown row once had it, and has been edited since.
    """

    def __init__(self, workspace: Workspace, hidden: _Side, shown: _Side) -> None:
        self._workspace, self._hidden, self._shown = workspace, hidden, shown
        self._table = workspace.tables[hidden.row.table_no]
        self._rules = workspace.merge_rules(self._table)

    @cached_property
    def waiting(self) -> list[str]:
        """The columns whose hidden value has yet to reach the shown row, and which so keep the conflict open."""
        names = (name for name in self._unhandled if self._rules.get(name) is not MergeRule.LATEST)
        return [name for name in names if not self._is_superseded(name)]

    @cached_property
    def own_columns(self) -> list[str]:
        return [name for name in self._unhandled if self._author(name) == self._workspace.context.site]

    @property
    def is_ready(self) -> bool:
        """Whether the file has the store's latest version of both rows."""
        return not any(
            each.base.unsigned or differing(each.base.values, each.stored.values, each.stored.values)
            for each in (self._hidden, self._shown)
        )

    def carry_over(self) -> dict[RowId, list[LocalChange]]:
        """Return the changes, by row, that copy this device's values to the shown row and mark them as handled."""
        hidden, shown, table = self._hidden, self._shown, self._table
        names = self._with_groups([name for name in self.own_columns if not self._is_superseded(name)])
        results = {name: self._combined(name) for name in names}
        clashes = [name for name in names if results[name] is CONFLICT]
        cells = {name: each for name, each in results.items() if each is not CONFLICT}
        # The later write wins a conflict, except in a unique column, where a third row may have the value.
        winners = (name for name in clashes if self._hidden_is_later(name) and name not in table.app.claimed)
        cells.update({name: hidden.base.mesh_row.get(name) for name in winners})
        # The combined row would be invalid, so keep only conflicts.
        if table.checks.problem({**shown.base.file_row, **cells}):
            cells, clashes = {}, names
        writes = self._write({name: cells[name] for name in differing(cells, shown.base.mesh_row, cells)})
        writes = [each.marked(read=shown.stored.values) for each in writes]
        # Signing as if the file had not shown the conflicting values makes every device list the conflicts.
        view = FileView(self._workspace, shown.row, shown.stored, writes)
        for name in clashes:
            ours = Version(hidden.stored.newest([name]), hidden.base.file_row.get(name))
            view.add_conflict(name, ours, Version(shown.stored.newest([name]), shown.base.file_row.get(name)), clashes)
        edited = [name for name in cells if name not in clashes]
        return {shown.row: view.changes(edited), hidden.row: [self._mark_handled(self.own_columns, cells)]}

    def choose(self, *, hidden: bool) -> list[LocalChange]:
        """Return the changes for a user's choice: copy the waiting values if `hidden`, and mark them as handled."""
        cells = {name: self._hidden.base.mesh_row.get(name) for name in self._with_groups(self.waiting) if hidden}
        return [*self._write(cells), self._mark_handled(self.waiting, cells)] if self.waiting else []

    def delete(self) -> list[LocalChange]:
        """Return the changes that delete the hidden row. Values that the shown one lacked become a conflict."""
        workspace, hidden = self._workspace, self._hidden
        # Sign the delete as if it had not seen the waiting values, so that it conflicts with them.
        comparison = Comparison(workspace, hidden.row, hidden.base, hidden.stored, workspace.now_ms)
        waiting = {name: hidden.stored.newest([name]) for name in self.waiting}
        view = comparison.view([self._table.change(hidden.base.values, None)], unshown=waiting)
        if self.waiting:
            theirs = Version(hidden.stored.newest(self.waiting), without_internal(hidden.stored.values))
            view.add_conflict(None, Version.local(workspace.context.site, workspace.now_ms, None), theirs)
        return view.changes()

    @cached_property
    def _marks(self) -> dict[bytes, Rank]:
        """The digest of each handled value, with the rank of its latest mark."""
        stored = self._hidden.stored
        cells = [(each.rank, (each.columns or {}).get(MERGED)) for each in self._hidden.events]
        cells.append((stored.newest([MERGED]), stored.values.get(MERGED)))
        marks = ((rank, cell) for rank, cell in cells if type(cell) is bytes)
        return {
            cell[at : at + _DIGEST_BYTES]: rank for rank, cell in marks for at in range(0, len(cell), _DIGEST_BYTES)
        }

    def _is_handled(self, name: str) -> bool:
        """Return whether the hidden row's value is marked. One that is written again needs a new mark."""
        stored = self._hidden.stored
        mark = self._marks.get(_digest(name, stored.values.get(name)))
        return mark is not None and mark >= stored.newest([name])

    @cached_property
    def _unhandled(self) -> list[str]:
        """The columns in which the hidden row may add something to the shown one, and which are not handled yet."""
        hidden, columns = self._hidden, self._table.app.columns
        changed = differing(hidden.base.file_row, self._shown.base.file_row, columns)
        names = []
        for name in (each for each in columns if each in hidden.stored.values):
            value = hidden.stored.values[name]
            if self._is_sum(name):  # any amount that it has added counts, even if the two rows are equal
                if value != (self._ancestor(name) or 0):
                    names.append(name)
            elif name in changed and not self._is_obsolete(name, value) and not self._is_handled(name):
                names.append(name)
        return names

    def _is_obsolete(self, name: str, value: Any) -> bool:
        """Return whether the hidden row's value can be ignored without marking it as handled."""
        if self._rules.get(name) is MergeRule.LATEST and len(self._group(name)) == 1:  # only the later write counts
            return name in self._shown.stored.values and not self._hidden_is_later(name)
        if self._workspace.cuts(self._table):  # the members' logs may differ, so only a mark convinces them all
            return False
        return same_value(value, self._shown.history(name)[0]) and self._is_superseded(name)

    def _group(self, name: str) -> list[str]:
        return group_of(self._table, name)

    def _with_groups(self, names: list[str]) -> list[str]:
        """Add the other columns of their groups in which the two rows differ."""
        grouped = [each for name in names for each in self._group(name)]
        return list(dict.fromkeys([*names, *differing(self._hidden.base.file_row, self._shown.base.file_row, grouped)]))

    def _author(self, name: str) -> bytes:
        """Return the site whose task it is to carry over a column of the hidden row."""
        if self._is_sum(name):  # it holds the edits of several devices, and must be added only once
            return store_rows.author(self._workspace.tx, self._hidden.row)
        return self._hidden.stored.newest(self._group(name))[SITE_OF_RANK]

    def _is_sum(self, name: str) -> bool:
        return self._rules.get(name) is MergeRule.SUM and isinstance(self._hidden.stored.values.get(name), int | float)

    def _hidden_is_later(self, name: str) -> bool:
        return self._hidden.stored.newest(self._group(name)) > self._shown.stored.newest(self._group(name))

    def _is_superseded(self, name: str) -> bool:
        """Return whether the shown row once had the hidden row's value, so that its present one replaces it."""
        hidden, shown, group = self._hidden, self._shown, self._group(name)
        if self._is_sum(name) or not shown.has_had_version(hidden, group):
            return False
        # A later write that changes the value back, or clears it, still counts.
        return not (self._hidden_is_later(name) and (hidden.has_had_version(shown, group) or hidden.was_cleared(name)))

    def _ancestor(self, name: str) -> Any:
        """Return the starting point for a three-way merge: the hidden row's last value that the shown one includes."""
        hidden, shown = self._hidden, self._shown
        if self._is_sum(name):  # rows that began with the same amount count it once
            amount = hidden.first_amount(name)
            return amount if same_value(amount, shown.first_amount(name)) else None
        history = reversed(hidden.history(name))
        known = (each for each in history if _digest(name, each) in self._marks or shown.has_had(name, each))
        return next(known, None)

    def _combined(self, name: str) -> Any:
        """Return the value that the shown row should get in a column, or CONFLICT if the user must choose."""
        hidden, shown = self._hidden, self._shown
        hidden_value, shown_value = hidden.base.mesh_row.get(name), shown.base.mesh_row.get(name)
        if len(group := self._group(name)) > 1:  # a group never merges, but replaces a version that it came from
            return hidden_value if hidden.has_had_version(shown, group) else CONFLICT
        rule = self._rules.get(name)
        if rule is MergeRule.LATEST or name not in shown.stored.values:
            # With `latest`, an earlier hidden value has been filtered out before. Otherwise it is the only value.
            return hidden_value
        if not self._is_sum(name) and hidden.has_had_version(shown, group) and not shown.was_cleared(name):
            return hidden_value  # it is an edit of the shown value
        return CONFLICT if rule is None else merge_values(rule, self._ancestor(name), hidden_value, shown_value)

    def _write(self, cells: Values) -> list[LocalChange]:
        """Return the writes to the shown row, with the cells' groups and the cells that name their parents."""
        table, hidden_row = self._table, self._hidden.base.mesh_row
        cells = {**{each: self._shown.base.mesh_row.get(each) for name in cells for each in self._group(name)}, **cells}
        parents = {each.cell: hidden_row.get(each.cell) for each in table.app.references if cells.keys() & each.columns}
        parts = limits.payloads({**cells, **parents}, len(self._shown.row.key)) if cells else ()
        return [table.change(self._shown.stored.values, part) for part in parts]

    def _mark_handled(self, names: Collection[str], written: Values) -> LocalChange:
        """Return the write to the hidden row that marks its values in `names` as dealt with.

        A sum is reset to its starting value instead, because late edits may add to it. `written` has the cells that the
        shown row has taken. Unique ones are written here too, so that the hidden row stays the later of the two.
        """
        values = self._hidden.stored.values
        marked = (name for name in self._table.app.columns if name in names or self._is_handled(name))
        handled = b"".join(_digest(name, values.get(name)) for name in marked)
        sums = {name: self._ancestor(name) or 0 for name in names if self._is_sum(name)}
        claimed = {name: values[name] for name in written if name in self._table.app.claimed}
        return self._table.change(values, {**claimed, **sums, MERGED: handled}, read=values).marked(edits=[*sums])


def _digest(name: str, value: Any) -> bytes:
    return blake3_256(_encode([name, value]))[:_DIGEST_BYTES]
