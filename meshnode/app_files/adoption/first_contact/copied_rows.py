"""Find the partners of a copy's rows in a table with tokens, where several rows may have had one key.

A row of the file and a row of the store with its key are one row if:

1. They are equal, or the store's has had all of the file's values, or the file has the note of its insert.
2. No insert is noted, no other row has ever had that key, and the store's is older than the file's last checkout.

The second test needs a record of every insert. It holds only for a row from before adoption if the file lacked its
triggers, or if the store has lost writes whose notes are cleared (`lost_writes`).

Any other row is new. In arguments, `own` is the file's row with its foreign keys as the mesh has them.
"""

from collections.abc import Iterator, Sequence
from typing import Any

from meshnode.app_files.adoption.first_contact import partners
from meshnode.app_files.adoption.row_identity.new_rows import insert_token, mesh_key
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.app_file import Note
from meshnode.app_files.sqlite.id_blocks import LAST_ID
from meshnode.app_files.sqlite.tables import Values, differing, same_value
from meshnode.model.event import Event
from meshnode.store.tables import whole_rows
from meshnode.store.tables.adopted_files import Existing, FileState
from meshnode.store.tables.token_keys import born_ms


class CopiedRows:
    """Gives the rows of one table their keys in the mesh, for a `Matcher`. `new_ids` has unused ids."""

    def __init__(
        self, table: BoundTable, state: FileState, synced_ms: int, new_ids: Iterator[int], *, has_lost_writes: bool
    ) -> None:
        lacked_triggers = state.pristine or (state.gap is not None and table.app.name in state.gap.tables)
        self.has_all_notes = state.existing is Existing.COPY and not (lacked_triggers or has_lost_writes)
        self._may_be_separate = state.existing is Existing.ASK
        self._table = table
        self._synced_ms = synced_ms
        self._new_ids = new_ids
        self._last_id = -LAST_ID - 2  # the last dense id that was given out

    def partner(
        self, workspace: Workspace, keys: Sequence[Values], values: Values, own: Values, note: Note | None
    ) -> Values | None:
        """Return which of `keys`, the store's rows with the same key in a file, is the row `values`, or None."""
        table = self._table
        unmatched = list(partners.with_key(workspace, table, values))
        if self._may_be_separate:  # then an earlier version proves nothing, as two new databases begin alike
            unmatched = [(key, row) for key, row in unmatched if not row.whole or partners.is_equal(table, own, row)]
        noted = self.noted_partner(keys, note and note._replace(inserted_ms=_inserted_ms(note)))
        if any(key == noted for key, _ in unmatched):
            return noted
        equal = (key for key, row in unmatched if partners.is_equal(table, own, row))
        once_equal = (key for key, row in unmatched if not unknown_values(workspace, table, own, row))
        return next(equal, None) or next(once_equal, None)

    def noted_partner(self, keys: Sequence[Values], note: Note | None) -> Values | None:
        """Return which of `keys` the file has or had, going only by its note."""
        table = self._table
        births = [born_ms(key[table.key_names[-1]]) for key in keys]
        if note and note.inserted_ms:
            return keys[births.index(note.inserted_ms)] if note.inserted_ms in births else None
        if len(keys) != 1 or self._may_be_separate:
            return None
        # Where each device counts keys such as invoice numbers, two may have used one before they adopted the table.
        is_counted = table.app.renumbers_key and not table.is_numbered
        is_same = births[0] <= self._synced_ms if self.has_all_notes else not (births[0] or is_counted)
        return keys[0] if is_same else None

    def new_key(
        self, workspace: Workspace, values: Values, own: Values, note: Note | None, *, is_taken: bool
    ) -> Values:
        """Return the key of a row without a partner. A checkout settles any clash that a new id does not avoid."""
        table = self._table
        key, inserted_ms = mesh_key(workspace, table, values), _inserted_ms(note)
        if is_taken:  # in a clash, the mesh's row must be the older one
            inserted_ms = inserted_ms or workspace.now_ms
        if inserted_ms:
            token = insert_token(workspace, key, inserted_ms)
        else:
            token = partners.hashed_token(workspace, table, values, own)
        if table.is_numbered:
            key = {name: self._new_id(workspace, row_id, is_taken=is_taken) for name, row_id in key.items()}
        return {**key, table.key_names[-1]: token}

    def _new_id(self, workspace: Workspace, row_id: int, *, is_taken: bool) -> int:
        """Return the id for a row that the mesh lacks: its own if that is free, or else an unused one.

        Rows arrive in id order. Where ids are consecutive, later rows move up too, so that the order stays.
        """
        table = self._table
        if table.has_blocks:
            return next(self._new_ids) if is_taken else row_id
        ids = range(max(row_id, self._last_id + 1), LAST_ID + 1)
        self._last_id = next(
            (each for each in ids if not table.keys_like(workspace.tx, {table.key_names[0]: each})), row_id
        )
        return self._last_id


def _inserted_ms(note: Note | None) -> int | None:
    """Return when the row that has a key now was inserted, if that is noted."""
    if note is None or note.inserted_ms is None:
        return None
    # If the key was deleted since, its first insert was another row's.
    return note.written_ms if (note.deleted_ms or 0) > note.inserted_ms else note.inserted_ms


def unknown_values(workspace: Workspace, table: BoundTable, own: Values, stored: StoreRow) -> list[str]:
    """Return the columns in which sync would overwrite a value that the store's row is not known to have had."""
    overwritten = list(table.app.columns)
    if stored.whole:  # a column that the mesh has never filled takes the file's value
        # An insert omits its nulls, so an unwritten column counts as filled if an author of the row has it.
        filled = {*stored.state.columns, *workspace.provenance(table).left_null(stored.state, overwritten)}
        changed = differing(own, stored.values, [name for name in overwritten if name in filled])
        overwritten = differing(own, {**table.checks.defaults, **stored.values}, changed)
    else:
        overwritten = [name for name in overwritten if not _is_unset(table, name, own[name])]
    # A value that no event can carry never syncs, so the mesh cannot have had it.
    overwritten = [name for name in overwritten if not limits.value_problem(own[name])]
    if not overwritten:
        return []
    # A row that was found at adoption has a hash of its values at that time for a token, which outlasts compaction.
    if table.has_own_token and stored.values[table.key_names[-1]] == partners.hashed_token(workspace, table, own, own):
        return []
    events = whole_rows.history(workspace.tx, table.no, table.encode_key(stored.values))
    return [name for name in overwritten if not has_had(events, name, own[name])]


def has_had(events: Sequence[Event], column: str, value: Any) -> bool:
    """Return whether a cell has ever had a value. An insert leaves its nulls out."""
    payloads = [event.columns for event in events if event.columns is not None]
    if value is None and payloads and column not in payloads[0]:
        return True
    return any(column in payload and same_value(payload[column], value) for payload in payloads)


def _is_unset(table: BoundTable, column: str, value: Any) -> bool:
    """Return whether a value is null or the column's default."""
    return value is None or same_value(value, table.checks.defaults.get(column))
