"""Find the ids that SQLite may have given to new rows while a file was released.

Without triggers, deleting row 7 and inserting another row 7 looks like an edit, which would give the old row's children
to the new one. But SQLite uses an id again only without AUTOINCREMENT, and only once all larger ids are deleted too. So
the search goes down from the largest id, and ends at the first row that has *survived*: it resembles its version at the
release, or has kept a child. A mistake loses nothing, because the old row comes back with a conflict.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from meshnode.features.adoption.file import setup
from meshnode.features.adoption.file.tables import Values
from meshnode.features.adoption.session import Session
from meshnode.features.adoption.sync import limits, missed_deletes, store_rows
from meshnode.features.adoption.sync.base_rows import BaseRow
from meshnode.features.adoption.sync.bindings import BoundTable
from meshnode.features.adoption.sync.likeness import Likeness, may_identify
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.store.tables import row_states, whole_rows
from meshnode.store.tables.adopted_files import CaptureGap, Existing
from meshnode.store.tables.definition import quote

_PAGE_ROWS: Final = 64


class _Pair(NamedTuple):
    """A row of the file, and one that had its key before the release."""

    old: Values
    new: Values
    is_alike: bool
    is_distinctive: bool  # both have identifying values, without which nothing shows that they are unrelated


def find_reused(session: Session, db: sqlite3.Connection, table: BoundTable) -> set[int]:
    """Return the ids whose rows seem to be new, in a table that foreign keys refer to."""
    gap, id_column = session.state.gap, table.key_names[0]
    # EDITED marks a released file that is adopted again, and `gap` is the time that it spent without triggers.
    if session.state.existing is not Existing.EDITED or gap is None or not table.is_numbered:
        return set()
    children = [
        (child, each.columns[0])
        for child in session.tables
        for each in child.app.references
        if each.parent == table.app.name and each.target.is_key
    ]
    # The application's own AUTOINCREMENT rules out reuse. `setup.AUTOINCREMENT` is the node's, which a release removes.
    if not children or not (setup.AUTOINCREMENT in table.app.sql or setup.lacks_autoincrement(table.app)):
        return set()

    def compared(source: BoundTable, column: str, least: int) -> Iterator[_Pair]:
        """Yield `_compare` for the rows in which an integer column is at least `least`, the largest first."""
        app, name = source.app, quote(column)
        sql = f"{app.select} WHERE typeof({name}) = 'integer' AND {name} >= ? ORDER BY {name} DESC"
        rows = (app.paths.in_mesh(dict(zip(app.names, row, strict=True))) for row in db.execute(sql, (least,)))
        while page := list(islice(rows, _PAGE_ROWS)):
            yield from session.run(partial(_compare, table=source, gap=gap, rows=page))

    reused = set[int]()
    for pair in compared(table, id_column, 1):
        if pair.is_alike or not pair.is_distinctive:
            reused.discard(pair.new[id_column])  # the store may have several rows with this id
            break
        reused.add(pair.new[id_column])
    for child, column in children:
        pairs = compared(child, column, min(reused)) if reused else ()
        kept = (each.new[column] for each in pairs if each.is_alike and each.old.get(column) == each.new[column])
        survivor = next(kept, 0)
        reused = {each for each in reused if each > survivor}
    return reused


def _compare(workspace: Workspace, table: BoundTable, gap: CaptureGap, rows: list[Values]) -> list[_Pair]:
    """Pair the file's rows with those that had their keys before the release."""
    tx, pairs = workspace.tx, []
    # A value identifies a row only if no other has it, which `Likeness` judges from a sample.
    sample = store_rows.load_all(tx, table, row_states.keys_after(tx, table.no, b"", _PAGE_ROWS))
    known = {key: BaseRow(each.values) for key, each in sample.items()}
    for new in (row for row in rows if limits.is_valid_key(table.app.key_of(row))):
        for key in table.keys_like(tx, new):
            if (cells := _cells_at_release(workspace, table, gap, table.encode_key(key))) is not None:
                old = {**workspace.implied_defaults(table), **cells, **key}
                known[table.encode_key(key)] = BaseRow(old)
                pairs.append((old, new))
    likeness = Likeness(tx, table, known.items())

    def is_distinctive(old: Values, new: Values) -> bool:
        return likeness.shared(old, old) > 0 and any(may_identify(table, name, new[name]) for name in table.app.columns)

    return [_Pair(old, new, likeness.is_same_row(old, new), is_distinctive(old, new)) for old, new in pairs]


def _cells_at_release(workspace: Workspace, table: BoundTable, gap: CaptureGap, key: bytes) -> Values | None:
    """Return a row's last values from before the release, or None if no write from then is known."""
    predates = partial(missed_deletes.predates, workspace, gap)
    events = [each for each in whole_rows.history(workspace.tx, table.no, key) if predates(each.rank)]
    cells = whole_rows.undeleted(events)
    if stored := store_rows.load(workspace.tx, table, key):  # its events may have been evicted
        cells.update({name: stored.values.get(name) for name, rank in stored.state.columns.items() if predates(rank)})
    # An insert may have no cells besides its key. Only a delete has None for `columns`.
    return cells if cells or any(each.columns is not None for each in events) else None
