"""Keep what only the file has before a checkout overwrites or deletes it.

| Only the file has                          | It is                                                             |
|--------------------------------------------|-------------------------------------------------------------------|
| A write that left no note                  | Captured, and the checkout is planned again                       |
| A value that no event can carry            | Kept as a conflict                                                |
| The local columns of a row that is hidden  | Kept in its base, for when it is shown again                      |
| An oversized value, which capture skipped  | Read first, unless it stays in place                              |
| Those of a row that may have another key   | Kept as a conflict                                                |
| Those of a row whose key is inserted again | Left to the new row, like its local children (`edits.py`)         |
"""

import sqlite3
from collections.abc import Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from meshnode.app_files.adoption.state import base_rows, file_conflicts, store_rows
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file, limits, writer
from meshnode.app_files.sqlite.app_file import FileRow
from meshnode.app_files.sqlite.tables import Values, differing
from meshnode.app_files.sqlite.writer import Edit
from meshnode.store.sqlite.oversized import OVERSIZED
from meshnode.store.sqlite.stored_bases import all_loaded
from meshnode.store.tables.queries import presentable


def unnoted_writes(db: sqlite3.Connection, edits: Sequence[Edit]) -> Iterator[tuple[int, FileRow]]:
    """Yield the table number and content of each row that the edits would write, and that is not as they expect.

    Incremental blob I/O fires no trigger, and a connection can turn triggers off. A missing row has nothing to lose.
    """
    expected: dict[tuple[int, tuple[object, ...]], tuple[Edit, Values | None]] = {}
    tables = {edit.row.table_no: edit.table for edit in edits}
    with_rows = {table_no for table_no, table in tables.items() if app_file.has_rows(db, table)}
    for edit in (each for each in edits if each.row.table_no in with_rows):
        if edit.after:
            expected.setdefault((edit.row.table_no, edit.table.key_of(edit.after)), (edit, None))
        if edit.before:
            expected[edit.row.table_no, edit.table.key_of(edit.before)] = edit, edit.before
    for (table_no, key), (edit, before) in expected.items():
        table = edit.table
        if (found := app_file.read_row(db, table, key)) is None:
            continue
        # The base may have a path in its absolute form, which reading converts.
        if before is None or differing(found, table.paths.as_read(before), table.columns):
            yield table_no, FileRow(table.key_of(found), found)


def with_oversized(db: sqlite3.Connection, edit: Edit) -> Edit:
    """Return an edit with the content of its row's oversized values, unless it leaves them in place."""
    before, after = edit.before or {}, edit.after or {}
    if OVERSIZED not in before.values() and OVERSIZED not in after.values():
        return edit
    # Even a base that has the content may be outdated, since capture does not tell two such values apart.
    names = [name for name in edit.table.columns if before.get(name) == OVERSIZED]
    if names and _leaves_in_place(db, edit, names):
        return edit
    found = writer.read_local(db, edit.in_file(), names) if names else {}
    content = {name: found.get(name) for name in names}
    kept = {name: content.get(name) for name, each in after.items() if name in content and each == OVERSIZED}
    gone = {name: None for name, each in after.items() if each is OVERSIZED}  # the application has removed the row
    return edit._replace(before=edit.before and before | content, after=edit.after and after | gone | kept)


def _leaves_in_place(db: sqlite3.Connection, edit: Edit, names: list[str]) -> bool:
    """Return whether an edit is certain to be an UPDATE of other columns."""
    table = edit.table
    if not (edit.before and edit.after) or edit.moves:
        return False
    # To free a unique value, a row may be deleted and inserted again, even if only its parent's key changes.
    unique = table.claimed.union(table.key_names)
    if any(unique.intersection(each.columns) for each in table.references):
        return False
    changed = differing(edit.before, edit.after, table.names)
    return unique.union(names).isdisjoint(changed) and bool(app_file.read_row(db, table, table.key_of(edit.before)))


def keep(session: Session, db: sqlite3.Connection, edits: Sequence[Edit]) -> None:
    """Save in the store the values that these edits take out of the file, and that the mesh does not have."""
    found = []
    for edit in (each for each in edits if each.before):
        table, before = edit.table, edit.before or {}
        replaced = differing(before, edit.after, table.columns) if edit.after else table.columns
        unsyncable = [name for name in replaced if limits.value_problem(before.get(name), name, len(edit.row.key))]
        may_return = table.local and not (edit.after or edit.deleted)
        local = writer.read_local(db, edit.in_file(), table.local) if may_return else {}
        if unsyncable or local:
            found.append((edit._replace(before=all_loaded(before)), unsyncable, local))
    if found:
        session.run(partial(_save, found))


def _save(found: list[tuple[Edit, list[str], Values]], workspace: Workspace) -> None:
    tx, now_ms = workspace.tx, workspace.now_ms
    for edit, unsyncable, local in found:
        row, cells = edit.row, (edit.before or {}) | local
        before = {name: presentable(each) for name, each in cells.items()}
        if base := base_rows.get(tx, row):  # if it is hidden, it is shown again with these
            content = {name: cells[name] for name in unsyncable if base.kept.get(name) == OVERSIZED}
            if local or content:
                base_rows.replace(tx, row, base, replace(base, local=local or base.local, kept=base.kept | content))
        stored = store_rows.load(tx, workspace.tables[row.table_no], row.key)
        if stored is None:  # a forgotten row must leave no trace
            continue
        ours = partial(Version.local, workspace.context.site, now_ms)
        if stored.state.exists:
            for name in unsyncable:
                theirs = Version(stored.newest([name]), stored.values.get(name))
                file_conflicts.keep_value(tx, row, name, ours(before[name]), theirs, now_ms)
        elif unsyncable or (edit.may_have_moved and differing(local, edit.table.blanks, local)):
            delete = Version(stored.state.tombstone or stored.latest, None)
            file_conflicts.keep_value(tx, row, None, ours(before), delete, now_ms)
