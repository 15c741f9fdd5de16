"""Record how a snapshot with a migration changed each column, so that members can compare their migrations.

A migration's values must not overwrite users' edits, and an unmigrated edit must not overwrite a converted value. So
the fillers of new columns are recorded, and the columns that were rewritten, as by `SET price = price * 100`.
"""

from __future__ import annotations

import sqlite3
from collections import Counter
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


def record_rewrites(workspace: Workspace, table: BoundTable, version: AppVersion) -> None:
    """Remember the columns whose values the migration to `version` has changed."""
    binding, changed = bindings.read_binding(workspace.tx, table.no), Counter[str]()
    for _, base in base_rows.unsigned_rows(workspace.tx, table.no):
        if base.unsigned is not None and base.unsigned.action is Action.UPDATE:
            # The postponed columns changed with an earlier migration.
            changed.update(set(base.unsigned.unproven).difference(base.unsigned.postponed, binding.added))
    least = file_rows.count_shown(workspace.tx, table.no, 2)  # one changed row among several is more likely an edit
    rewritten_by = dict(binding.rewritten_by)
    for name in sorted(name for name, rows in changed.items() if rows >= least):
        rewritten_by[name] = [*rewritten_by.get(name, []), version.id][-_VERSIONS_KEPT:]
    bindings.save(workspace.tx, table.no, workspace.file_no, replace(binding, rewritten_by=rewritten_by))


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
