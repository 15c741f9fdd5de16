"""Refuse a choice that would hide or merge rows of an adopted file.

A choice may not hide or merge a row that the application sees. Nor may the row that it writes, or any row that it
merges, give way to such a row. The user can change that row in the application, and then choose again.

A clash between two rows that the application does not see is let through, because nobody could end it beforehand. It
becomes a conflict, as it would have without the delete that hid them, and the card says so.
"""

from collections.abc import Container, Iterator, Mapping
from typing import Final

from meshnode.app_files.adoption import resolution as file_resolution
from meshnode.app_files.adoption.resolution import PlannedRow
from meshnode.app_files.adoption.rows import BaseRow, Hidden, Workspace, base_of
from meshnode.errors import UsageError
from meshnode.model.formatting import key_text
from meshnode.model.tokens import without_internal
from meshnode.review.conflicts.causes import Causes
from meshnode.store.tables import queries
from meshnode.store.tables.pending_rows import RowId

_CLASHES: Final = (Hidden.UNIQUE, Hidden.SAME_ID, Hidden.DUPLICATE)


class SideEffects:
    """The rows that a plan would newly hide or merge. `kept` has the hidden rows that the user has chosen to keep."""

    def __init__(
        self, workspace: Workspace, causes: Causes, planned: Mapping[RowId, PlannedRow], kept: Container[RowId]
    ) -> None:
        self._workspace, self._causes = workspace, causes
        self._planned, self._kept = planned, kept
        self._changes = file_resolution.forecast(workspace, planned)
        self._lost = {row: new for row, (old, new) in self._changes.items() if new and _is_lost(old, new)}

    def check(self, duplicates: Container[RowId], *, is_swap: bool, is_own_value: bool) -> None:
        """Raise UsageError if the rule refuses the plan.

        `duplicates` are the picked rows that were merged when their conflict arose, and so may be merged again.
        In a *swap*, the user shows a hidden row instead of its rivals, which the plan writes in order to hide them.
        """
        clashes = {row: base for row, base in self._lost.items() if base.hidden in _CLASHES}
        for row, base in clashes.items():
            gives_way = is_swap and row in self._planned and base.hidden is Hidden.UNIQUE
            rejoins = base.hidden is Hidden.DUPLICATE and row in duplicates and _rival(row, base) in duplicates
            if not (gives_way or rejoins) and self._is_refused(row, base, is_own_value=is_own_value):
                raise UsageError(self._clash_text(row, base, is_own_value=is_own_value))
        for row in (row for row, base in self._lost.items() if base.hidden is Hidden.ORPHAN and not is_swap):
            # A returning row may be hidden only because its parent is in one of the clashes that are let through.
            if self._is_visible(row) or (self._is_wanted(row) and not clashes):
                raise UsageError(self._orphan_text(row))

    def sentences(self, mentioned: Container[RowId]) -> Iterator[str]:
        """Say what a plan that has passed `check` does to other rows. Hiding the `mentioned` ones goes unsaid."""
        phrase, phrases = self._causes.phrase, self._causes.phrases
        if hidden := [row for row in self._lost if self._is_visible(row) and row not in mentioned]:
            yield f"Also hides {phrases(hidden)}."
        clashes = {row: base for row, base in self._lost.items() if base.rival and not self._is_visible(row)}
        for row, base in sorted(clashes.items())[:1]:
            more = f" So it goes with {len(clashes) - 1:,} more." if len(clashes) > 1 else ""
            yield f"Then {phrase(row)} {self._fate(row, base)} {phrase(_rival(row, base))}.{more}"
        if cleared := [row for row, (old, new) in self._changes.items() if new and _loses_reference(old, new)]:
            yield f"Also clears the reference to a deleted or hidden row in {phrases(cleared)}."

    def _is_refused(self, row: RowId, base: BaseRow, *, is_own_value: bool) -> bool:
        if self._is_visible(row):
            return True
        if self._gets_number(row, base) and not is_own_value:
            return False
        return self._is_visible(_rival(row, base)) and (self._is_wanted(row) or base.hidden is Hidden.DUPLICATE)

    def _gets_number(self, row: RowId, base: BaseRow) -> bool:
        """Return whether a clash is over an id or a number that can be changed, so that both rows are kept."""
        if base.hidden is not Hidden.UNIQUE:
            return base.hidden is Hidden.SAME_ID
        return bool(file_resolution.next_free_number(self._workspace, self._workspace.tables[row.table_no], base))

    def _is_visible(self, row: RowId) -> bool:
        """Return whether the application sees a row now, itself or merged into another."""
        base = self._changes[row].old if row in self._changes else base_of(self._workspace.tx, row)
        return base is not None and base.hidden in (Hidden.NO, Hidden.DUPLICATE)

    def _is_wanted(self, row: RowId) -> bool:
        return row in self._planned or row in self._kept

    def _clash_text(self, row: RowId, base: BaseRow, *, is_own_value: bool) -> str:
        rival = _rival(row, base)
        is_bystander = row not in self._planned and (self._is_visible(row) or rival in self._planned)
        own, other = (rival, row) if is_bystander else (row, rival)
        if is_own_value and base.hidden is Hidden.UNIQUE:
            return f"{self._causes.phrase(other)} has this value already: choose another"
        if base.hidden is Hidden.DUPLICATE:
            problem = f"this choice would merge {self._named(own)} with {self._named(other)}"
        else:
            problem = f"this choice would hide {self._named(row)}, because {self._named(rival)} has its unique value"
        if self._is_visible(other):
            return f"{problem}: change or delete {self._named(other)} in your application first, or choose otherwise"
        return f"{problem}: resolve the conflict that hides {self._named(other)} first, or choose otherwise"

    def _orphan_text(self, row: RowId) -> str:
        problem = f"this choice would leave {self._named(row)} without"
        if self._is_wanted(row):
            return f"{problem} {self._missing_parent(row)}: bring that back first, or choose otherwise"
        return (
            f"{problem} the row that it belongs to: move or delete it in your application first, or decide the whole "
            "card if that includes it"
        )

    def _missing_parent(self, row: RowId) -> str:
        parents = self._causes.family.parents(row, self._lost[row].values)
        missing = (parent for _, parent in parents if parent not in self._planned and self._causes.is_missing(parent))
        return next((f"{self._named(each)}, which is deleted or hidden" for each in missing), "the row it refers to")

    def _fate(self, row: RowId, base: BaseRow) -> str:
        if base.hidden is Hidden.DUPLICATE:
            return "is merged with"
        if self._gets_number(row, base):
            return "needs another number, because its own is taken by"
        return "stays hidden, in a conflict over a unique value with"

    def _named(self, row: RowId) -> str:
        """Name a row together with its key, since two rows that clash often have one name."""
        phrase, key = self._causes.phrase(row), key_text(without_internal(queries.key_of(row.key)))
        return phrase if key in phrase or not self._causes.labels.shows_keys else f"{phrase} ({key})"


def _is_lost(old: BaseRow | None, new: BaseRow) -> bool:
    """Return whether a row is hidden or merged in a way in which it was not before."""
    if new.hidden not in (*_CLASHES, Hidden.ORPHAN):
        return False
    return old is None or (old.hidden, old.rival) != (new.hidden, new.rival)


def _loses_reference(old: BaseRow | None, new: BaseRow) -> bool:
    """Return whether ON DELETE SET NULL newly clears a foreign key of a shown row."""
    cleared = (name for name, value in new.mapped.items() if value is None)
    return not new.hidden and any(old is None or old.mapped.get(name, name) is not None for name in cleared)


def _rival(row: RowId, base: BaseRow) -> RowId:
    return RowId(row.table_no, base.rival or b"")
