"""Record how a snapshot with a migration changed each column, so that members can compare their migrations.

A migration's values must not overwrite users' edits, so two patterns are recorded: fillers, and sweeps such as
`SET price = price * 100`.
"""

from __future__ import annotations

import math
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, Final

from msgspec.structs import replace

from meshnode.features.adoption.file.tables import AppTable, same_value
from meshnode.features.adoption.migrations.versions import AppVersion
from meshnode.features.adoption.sync import base_rows, bindings, limits
from meshnode.features.adoption.sync.base_rows import Action, BaseRow, Unsigned
from meshnode.features.adoption.sync.bindings import BoundTable
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.store.tables import file_rows
from meshnode.store.tables.definition import quote

_VERSIONS_KEPT: Final = 16
_PAGE_ROWS: Final = 256
_BLANK: Final = ("", 0, b"")


class _ColumnChange:
    """How the values of one column have changed in a snapshot."""

    def __init__(self) -> None:
        self.rows = 0
        self._factor = math.nan
        self._old_values: set[Any] = set()  # up to two

    def add(self, old: Any, new: Any) -> None:
        """Count one row's change, and check whether it has the same factor as all before it."""
        factor = _factor(old, new)
        # NaN says that the rows disagree. No factor is close to NaN, so it stays.
        agrees = self.rows == 0 or math.isclose(self._factor, factor, rel_tol=1e-14)
        self._factor = factor if agrees else math.nan
        self.rows += 1
        if len(self._old_values) < 2:
            self._old_values.add(old)

    @property
    def is_scaled(self) -> bool:
        """Whether one factor explains all changes. Any change to a single value has a factor, so it takes two."""
        return len(self._old_values) > 1 and math.isfinite(self._factor)


def record_rewrites(
    workspace: Workspace, table: BoundTable, version: AppVersion, largest_update: int, *, has_other_notes: bool
) -> bool:
    """Remember the columns that the migration to `version` changed. Return whether a sweep may hide a user's writes.

    A column is swept if one statement has updated every row, or if one factor explains all its changes.

    `largest_update` is the most rows that one statement has updated, and `has_other_notes` says whether the table had
    other writes too.
    """
    binding = bindings.read_binding(workspace.tx, table.no)
    rows = file_rows.count_shown(workspace.tx, table.no)
    changes = defaultdict[str, _ColumnChange](_ColumnChange)
    has_edits = False
    inserted = 0
    for _, base in base_rows.unsigned_rows(workspace.tx, table.no):
        if base.unsigned is not None and base.unsigned.action is Action.UPDATE:
            has_edits |= bool(base.unsigned.written)
            # These changed together with this migration. The postponed ones did with an earlier one.
            for name in set(base.unsigned.unproven).difference(base.unsigned.postponed):
                changes[name].add(base.values.get(name), base.mesh_row.get(name))
        elif not base.hidden:
            inserted += 1

    def with_version(versions: dict[str, list[bytes]], names: list[str]) -> dict[str, list[bytes]]:
        return {**versions, **{name: [*versions.get(name, []), version.id][-_VERSIONS_KEPT:] for name in sorted(names)}}

    # One changed row among several is more likely an edit than a rewrite.
    rewritten = [name for name, each in changes.items() if name not in binding.added and each.rows >= min(2, rows)]
    scaled = [name for name, each in changes.items() if each.is_scaled]
    swept = list(changes) if largest_update >= max(2, rows - inserted) else scaled
    after = replace(
        binding,
        rewritten_by=with_version(binding.rewritten_by, rewritten),
        swept_by=with_version(binding.swept_by, swept),
    )
    bindings.save(workspace.tx, table.no, workspace.file_no, after)
    # Edits, inserts and other statements are signs of a user. A common factor rules out the last of these.
    return bool(swept) and (has_edits or inserted > 0 or (has_other_notes and swept != scaled))


def _factor(old: Any, new: Any) -> float:
    """Return `new / old`, or NaN unless both are non-zero numbers."""
    are_numbers = isinstance(old, int | float) and isinstance(new, int | float)
    return new / old if are_numbers and old and new else math.nan


def find_filler(db: sqlite3.Connection, table: AppTable, name: str, known: Sequence[Any], *, is_fresh: bool) -> Any:
    """Return the value that a migration put in every row of a new column, or None if there is none.

    Unless the column `is_fresh`, users may have typed into some rows since. `known` has its fillers on other devices.
    """
    column = quote(name)
    for value in known:
        if db.execute(f"SELECT 1 FROM {table.quoted} WHERE {column} = ? LIMIT 1", (value,)).fetchall():  # noqa: S608
            return value
    counted = f"SELECT {column}, count(*) FROM {table.quoted} GROUP BY {column} COLLATE BINARY"  # noqa: S608
    found = db.execute(f"{counted} ORDER BY 2 DESC LIMIT 2").fetchall()
    if not found:
        return None
    value, count = found[0]
    runner_up = found[1][1] if len(found) > 1 else 0  # how many rows have the next commonest value
    required = table.columns[name].not_null and table.columns[name].default is None
    # The commonest value counts if it repeats. One row is enough if the migration had to supply a value.
    if count > max(runner_up, 1) or (is_fresh and required and not runner_up and not known):
        return value if limits.fits_definition(value) else None
    return next((each for each, rows in found if each in _BLANK and rows == count), None)  # in a tie, a blank one


def record_fillers(workspace: Workspace, table: BoundTable, until_ms: int) -> None:
    """Remember that the new columns were filled by `until_ms`, and whether every row has the filler.

    Rows with other changes may have been edited since, so they count only if there are no others.
    """
    binding = bindings.read_binding(workspace.tx, table.no)
    fillers = {name: value for name, value in binding.fillers.items() if name in binding.added}
    # Both are counted separately for edited and unedited rows.
    rows, filled = Counter[bool](), Counter[tuple[bool, str]]()
    for base in _shown_rows(workspace, table) if fillers else ():
        change, file_row = base.unsigned or Unsigned(Action.UPDATE), base.file_row
        if change.action is Action.UPDATE:  # an inserted or deleted row says nothing about the filler
            is_edited = not {*change.written, *change.unproven}.issubset(binding.added)
            rows[is_edited] += 1
            filled.update((is_edited, name) for name, value in fillers.items() if same_value(file_row.get(name), value))
    # Use the counts of the unedited rows if there are any. A single row cannot show that a value is a filler.
    all_edited = not rows[False]
    found = {name: (until_ms, rows.total() > 1 and filled[all_edited, name] == rows[all_edited]) for name in fillers}
    bindings.save(workspace.tx, table.no, workspace.file_no, replace(binding, filled={**binding.filled, **found}))


def _shown_rows(workspace: Workspace, table: BoundTable) -> Iterator[BaseRow]:
    after = b""
    while page := base_rows.page(workspace.tx, table.no, after, _PAGE_ROWS):
        yield from (base for _, base in page if not base.hidden)
        after = page[-1][0]
