"""Identify the rows of a separate database (`Existing.MERGE`), whose ids mean nothing in the mesh.

A UNIQUE value identifies no row. Two rows that share one are a clash like any other, which a checkout decides.
"""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from meshnode.app_files.adoption.first_contact import dangling, partners
from meshnode.app_files.adoption.first_contact.dangling import MissingIds
from meshnode.app_files.adoption.first_contact.paired_ids import PairedIds
from meshnode.app_files.adoption.row_identity.new_rows import content_token, insert_token, mesh_key
from meshnode.app_files.adoption.starters.capturing import NewRows
from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.app_file import FileRow, Key, Note
from meshnode.app_files.sqlite.tables import Values, differing
from meshnode.store.tables import row_states
from meshnode.store.tables.pending_rows import RowId


class Pairing:
    """Gives the rows of one table their keys in the mesh, for a `Matcher`.

    `starters` is given if some may be starter rows. A numbered table has `ids`, which has read it already.
    """

    def __init__(self, table: BoundTable, starters: NewRows | None, ids: PairedIds | None, missing: MissingIds) -> None:
        self.moved_twins: set[Any] = set()  # the keys of the starter rows whose twins have others
        self._table = table
        self._starters = starters
        self._ids = ids
        self._missing = missing
        self._to_park: dict[RowId, Values] = {}
        self._store_is_empty = False

    def survey(self, workspace: Workspace, rows: Sequence[FileRow]) -> None:
        """Prepare for a page of rows."""
        self._store_is_empty = not row_states.keys_after(workspace.tx, self._table.no, b"", 1)
        if self._starters and not self._ids:
            self._starters.survey(workspace, rows)

    def take_twin(self, workspace: Workspace, values: Values) -> tuple[RowId, BaseRow] | None:
        """Return the place and base of a starter row that the mesh has too."""
        table = self._table
        if self._ids:
            twin = self._ids.twins.get(values[table.key_names[0]])
        else:
            twin = self._starters.take_twin(workspace, values) if self._starters else None
        if twin and len(table.app.key) == 1 and table.key_names[0] in twin[1].mapped:
            self.moved_twins.update(table.app.key_of(values))
        return twin

    def identify(self, workspace: Workspace, values: Values, own: Values, note: Note | None) -> Values:
        """Return the replicated key of any other row. `own` is the row with its foreign keys as the mesh has them."""
        if self._ids:
            return self._identify_by_id(workspace, self._ids, own, note)
        parked = dangling.parked_cells(self._missing, values)
        if self._table.has_own_token:
            return self._identify_by_key(workspace, values | parked, own | parked, note)
        return mesh_key(workspace, self._table, values | parked)

    def record(self, workspace: Workspace, values: Values, row: RowId) -> None:
        """Record the key that a row has got in the mesh."""
        if self._starters:
            self._starters.add(workspace, values, row)
        if parked := dangling.parked_cells(self._missing, values):
            self._to_park[row] = parked

    def former_starter_row(self, workspace: Workspace, file_key: Key) -> tuple[RowId, Values] | None:
        """Return the starter row that had a key which the application has deleted, with its untouched cells."""
        return self._starters.former_row(workspace, file_key) if self._starters and self._table.token else None

    def finish(self, workspace: Workspace) -> None:
        """Park the dangling references outside the key, except where the mesh's own row has the same one."""
        tx, table = workspace.tx, self._table
        for row, parked in self._to_park.items():
            base, stored = base_rows.get(tx, row), store_rows.load(tx, table, row.key)
            assert base is not None
            names = differing(base.file_row, stored.values if stored else {}, parked.keys() & table.app.columns)
            kept = base.kept | {name: parked[name] for name in names}
            mapped = base.mapped | {name: base.file_row[name] for name in names}
            base_rows.replace(tx, row, base, replace(base, kept=kept, mapped=mapped))

    def _identify_by_id(self, workspace: Workspace, ids: PairedIds, own: Values, note: Note | None) -> Values:
        id_column, token_column = self._table.key_names
        row_id = own[id_column]
        if row_id in ids.tokens:
            return {id_column: row_id, token_column: ids.tokens[row_id]}
        inserted_ms = ids.inserted_ms(workspace, own, note)
        token = self._new_token(workspace, {id_column: row_id}, content_token(own), inserted_ms)
        return {id_column: row_id + ids.offset, token_column: token}

    def _identify_by_key(self, workspace: Workspace, values: Values, own: Values, note: Note | None) -> Values:
        """Return the key of a row whose key the application chooses. One that devices count names only an equal row."""
        table = self._table
        known = [*partners.with_key(workspace, table, values)]
        for key, stored in known:
            if partners.is_equal(table, own, stored):
                return key
        if known and not table.app.renumbers_key:
            return max(known, key=lambda each: each[1].whole)[0]
        key, hashed = mesh_key(workspace, table, values), partners.hashed_token(workspace, table, values, own)
        return {**key, table.key_names[-1]: self._new_token(workspace, key, hashed, note and note.inserted_ms)}

    def _new_token(self, workspace: Workspace, key: Values, hashed: int, inserted_ms: int | None) -> int:
        """Return a token from the time of a row's insert, or else `hashed`, which equal rows get on every device."""
        if self._table.app.rules and not self._store_is_empty:
            inserted_ms = workspace.now_ms  # in a clash, the mesh's row must be the older one
        return insert_token(workspace, key, inserted_ms) if inserted_ms else hashed
