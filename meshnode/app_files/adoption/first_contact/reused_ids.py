"""Tell a new row from a rewritten one when a file has lost its base.

A note says that the application inserted row 7, and the store has an older row 7. The insert may have
rewritten that row, as REPLACE does. But the file may also have deleted or never shown it, and references to it must
then not lead to the new row. So if the values are unrelated both rows stay, and a conflict offers to delete the older.

A file that was ahead of its store may also have inserted row 7 in events that are lost, and no longer has that note.
"""

from __future__ import annotations

from meshnode.app_files.adoption.first_contact import missed_deletes
from meshnode.app_files.adoption.row_identity import key_changes
from meshnode.app_files.adoption.row_identity.likeness import Likeness, may_identify
from meshnode.app_files.adoption.state import store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.app_file import Note
from meshnode.app_files.sqlite.tables import Values, differing
from meshnode.store.log import event_log
from meshnode.store.tables import token_keys


def may_be_new(
    workspace: Workspace, table: BoundTable, key: Values, note: Note, *, synced_ms: int, was_ahead: bool
) -> bool:
    """Return whether an insert may have created a new row, rather than rewritten the store's row `key`."""
    born_ms = token_keys.born_ms(key[table.key_names[-1]])  # when the store's row was inserted
    if note.inserted_ms == born_ms or (note.inserted_ms is None and not was_ahead):
        return False  # the insert created the store's row, or there was none
    events = [event for _, event in event_log.of_row(workspace.tx, table.no, table.encode_key(key))]
    # The id was not free if the file had the row. It did if a device found the row (`born_ms` is 0) before the file's
    # last checkout, or if an event or an earlier note shows that this device wrote it.
    was_found = born_ms == 0 and not (events and 0 < synced_ms < events[0].hlc.physical)
    may_be_unseen = not was_found and all(each.site != workspace.context.site for each in events)
    if note.inserted_ms is None:
        return may_be_unseen
    if note.deleted_ms is not None and note.deleted_ms <= note.inserted_ms:
        return True  # the application deleted the id first
    if events and events[-1].columns is None:
        return True  # the store's row is deleted
    return may_be_unseen and note.first_ms == note.inserted_ms


def keep_if_unlike(workspace: Workspace, table: BoundTable, key: Values, inserted: Values, note: Note) -> bool:
    """Return whether the values show an inserted row to be unrelated to `key`, and if so record the conflict."""
    stored = store_rows.load(workspace.tx, table, table.encode_key(key))
    stored = key_changes.load_renumbered(workspace, table, stored) or stored
    # Without a distinctive value, such as a text, nothing shows that the rows are unrelated. Without a noted insert it
    # takes two, because an edit often replaces one.
    distinctive = sum(may_identify(table, name, inserted[name]) for name in table.app.columns)
    if stored is None or distinctive < (1 if note.inserted_ms else 2):
        return False
    if _are_alike(workspace, table, stored.values, inserted):
        return False
    if stored.whole:  # there is no delete to offer if it is deleted already
        missed_deletes.add_conflict(workspace, table, stored, note.written_ms)
    return True


def _are_alike(workspace: Workspace, table: BoundTable, old: Values, new: Values) -> bool:
    """Return whether `new` is a version of `old`. One equal text among several unrelated ones may be chance."""
    likeness = Likeness(workspace.tx, table, [(table.encode_key(old), BaseRow(old))])
    replaced = [name for name in differing(old, new, table.app.columns) if may_identify(table, name, old.get(name))]
    is_mostly_new = len(replaced) > likeness.shared(old, new) and likeness.is_in_doubt(old, new)
    return likeness.is_same_row(old, new) and not is_mostly_new
