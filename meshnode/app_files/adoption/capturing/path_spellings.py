"""Keep a path absolute if the mesh has it so, although it lies under this device's root.

An absolute path's author had another root or none. The file's copy reads as a relative path, which must not pass for an
edit or for another row. Only setting or changing the root makes such paths relative in the mesh.
"""

from collections.abc import Iterator, Sequence

from meshnode.app_files.adoption.capturing.capture import Capture
from meshnode.app_files.adoption.row_identity import key_changes
from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.app_file import FileRow, KeyChange, Note
from meshnode.app_files.sqlite.tables import Values


def as_in_base(workspace: Workspace, table: BoundTable, row: FileRow) -> FileRow:
    """Return a row of the file, with its unchanged paths spelled as they were when it was last synced."""
    if not table.app.paths:
        return row
    claims = (table.app.uniques[0].claim(table.app.key_of(key)) for key in _key_spellings(table, row))
    found = (base_rows.holder(workspace.tx, table.no, claim) for claim in claims)
    return _respell(workspace, table, row, (each[1].file_row for each in found if each))


def as_in_store(workspace: Workspace, table: BoundTable, row: FileRow) -> FileRow:
    """Return a row of a new or restored file, with its unchanged paths spelled as the store has them."""
    if not table.app.paths:
        return row
    keys = _key_spellings(table, row)
    if table.token is not None:  # the stored key has an extra column, so several rows may match
        keys = [each for key in keys for each in table.keys_like(workspace.tx, key)]
    found = (store_rows.load(workspace.tx, table, table.encode_key(key)) for key in keys)
    return _respell(workspace, table, row, (each.values for each in found if each and each.whole))


def make_relative(workspace: Workspace, table: BoundTable, rows: Sequence[FileRow]) -> None:
    """Capture the absolute paths that a new root covers as edits, or as key changes."""
    capture, now_ms = Capture(workspace, table), workspace.now_ms
    for row in rows:
        old = as_in_base(workspace, table, row)
        if old.key != row.key:  # the path is in the key: delete the absolute one, and insert the relative one
            capture.read([FileRow(old.key, None, Note(now_ms)), row])
            key_changes.record(workspace, table, [KeyChange(row.key, [old.key], was_taken=False)])
        elif old != row:
            capture.read([row])


def _key_spellings(table: BoundTable, row: FileRow) -> list[Values]:
    app = table.app
    return app.paths.spellings(app.named(row.key), app.key_names) if limits.is_valid_key(row.key) else []


def _respell(workspace: Workspace, table: BoundTable, row: FileRow, versions: Iterator[Values]) -> FileRow:
    """Spell a row's paths as the first of its synced `versions` does, or else as its parents do.

    Under the root /music, the file's /music/a.mp3 reads as <music>/a.mp3. If the mesh has the absolute path instead,
    that spelling is kept.
    """
    app, path_columns = table.app, table.app.paths.roots.keys()
    read = row.values or app.named(row.key)  # a deleted row has only its key
    spellings = []  # later ones take precedence
    for reference in app.references:
        if path_columns & reference.columns and (parent := workspace.shown_parent(reference, read)):
            parent_values = map(parent.file_row.get, reference.parent_columns)
            spellings.append(dict(zip(reference.columns, parent_values, strict=True)))
    spellings.append(next(versions, {}))
    values = dict(read)
    for spelling in spellings:
        normalized = app.paths.as_read(spelling)
        for name in path_columns & read & normalized.keys():
            if normalized[name] == read[name]:
                values[name] = spelling[name]
    return FileRow(app.key_of(values), row.values and values, row.note)
