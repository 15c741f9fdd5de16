"""Choose the ids that a separate database's numbered rows get in the mesh, before any of them is signed.

Starter rows and equal rows take the keys of the mesh's. If the mesh has used the id of any other row, they all move by
one offset, so that they keep their order.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from meshnode.app_files.adoption.first_contact import dangling, former_births, partners
from meshnode.app_files.adoption.row_identity.new_rows import content_token
from meshnode.app_files.adoption.starters.capturing import NewRows
from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.app_file import FileRow, Note
from meshnode.app_files.sqlite.id_blocks import LAST_ID, IdBlocks
from meshnode.app_files.sqlite.tables import Values
from meshnode.store.tables import token_keys
from meshnode.store.tables.pending_rows import RowId


class PairedIds:
    """A first pass over one table, in several transactions. The results are final after `finish`.

    `root_id` means the same row on both sides. `largest` is the id above which the file numbers its next row.
    """

    def __init__(
        self, table: BoundTable, starters: NewRows | None, root_id: Any, largest: int, blocks: IdBlocks
    ) -> None:
        self.twins: dict[int, tuple[RowId, BaseRow]] = {}  # of the starter rows, by their ids in the file
        self.tokens: dict[int, int] = {}  # of the mesh's equal rows, by id
        self.offset = 0  # for all other rows
        self._table = table
        self._starters = starters
        self._root_id = root_id
        self._largest = largest
        self._blocks = blocks
        self._births: dict[int, int] | None = None  # see `former_births`
        self._ids: set[int] = set()
        self._taken: dict[bytes, int] = {}  # the present keys of those equal rows, with their ids in the file
        self._children = defaultdict[Any, list[int]](list)  # the equal rows that refer to each row of this table

    def read(self, workspace: Workspace, rows: Iterable[FileRow]) -> None:
        """Find the twins and the equal rows in a page."""
        rows = list(rows)
        if self._starters:
            self._starters.survey(workspace, rows)
        for (row_id,), values, note in rows:
            if values is None:
                continue
            self._ids.add(row_id)
            if self._starters and (twin := self._starters.take_twin(workspace, values)):
                self.twins[row_id] = twin
                base_rows.replace(workspace.tx, twin[0], None, twin[1])  # its children find their twins through it
            else:
                self._find_equal(workspace, values, note)

    def finish(self, workspace: Workspace) -> None:
        """Choose the offset."""
        for row, _ in self.twins.values():
            if row.key in self._taken:  # a twin is the more certain match
                del self.tokens[self._taken[row.key]]
        remaining = self._with_descendants(self._ids - self.tokens.keys() - self.twins.keys())
        self.tokens = {row_id: token for row_id, token in self.tokens.items() if row_id not in remaining}
        if workspace.bindings[self._table.no].replaced_ms:
            return  # the rows of other tables have synced with these ids, so a clash is left to a checkout
        referred = dangling.ids_in_mesh(workspace, self._table) if remaining else set()
        if any(each in referred or self._tokens_with_id(workspace, each) for each in remaining):
            largest_used = token_keys.largest_id_ever(workspace.tx, self._table.no, self._table.key_names[0])
            self.offset = self._offset(min(remaining), max(remaining), max([largest_used, *referred]))

    def _find_equal(self, workspace: Workspace, values: Values, note: Note | None) -> None:
        """Look for a row with this id that is equal, began equal, or is the root."""
        table, own = self._table, workspace.in_mesh(self._table, values)
        id_column, token_column = table.key_names
        row_id = values[id_column]
        for token in self._tokens_with_id(workspace, row_id):
            key = {id_column: row_id, token_column: token}
            if (found := partners.load_unmatched(workspace, table, key)) is None:
                continue
            stored, current = found
            is_root = row_id == self._root_id and stored.whole
            # A row that was found at adoption has a hash of its values at that time for a token.
            is_equal = token == content_token(own) or partners.is_equal(table, own, stored)
            is_same = is_root or (is_equal and not self._were_inserted_apart(workspace, key, own, note))
            if is_same and self._taken.setdefault(table.encode_key(current.values), row_id) == row_id:
                self.tokens[row_id] = token
                self._record_parents(row_id, values)
                return

    def _were_inserted_apart(self, workspace: Workspace, key: Values, own: Values, note: Note | None) -> bool:
        """Return whether a row and the store's row `key` are from two users' inserts, such as two equal sales."""
        table = self._table
        inserted_ms = self.inserted_ms(workspace, own, note)
        # The store's row may predate adoption, or both may come from one former mesh.
        if not inserted_ms or token_keys.born_ms(key[table.key_names[-1]]) in (0, inserted_ms):
            return False
        defined = workspace.mesh.table(table.schema, table.name)
        return not former_births.is_seeded(workspace.tx, defined, table.no, table.encode_key(key))

    def inserted_ms(self, workspace: Workspace, own: Values, note: Note | None) -> int | None:
        """Return when a row was inserted, or None if it predates adoption."""
        if self._births is None:
            self._births = former_births.load(workspace.tx, self._table.no)
        listed_ms = self._starters.inserted_ms(own) if self._starters else None
        return self._births.get(own[self._table.key_names[0]]) or (note and note.inserted_ms) or listed_ms

    def _record_parents(self, row_id: int, values: Values) -> None:
        for reference in self._table.app.references:
            if reference.parent == self._table.app.name and reference.target.is_key:
                self._children[reference.parent_values(values)[0]].append(row_id)

    def _with_descendants(self, ids: set[int]) -> set[int]:
        """Add the rows that only seem equal, because their parent in this table is not the mesh's row with its id."""
        new = ids
        while new := {child for parent in new for child in self._children.pop(parent, ())}:
            ids |= new
        return ids

    def _tokens_with_id(self, workspace: Workspace, row_id: int) -> list[int]:
        rows = token_keys.rows_with_id(workspace.tx, self._table.no, self._table.key_names[0], row_id)
        return [token for token, _ in rows]

    def _offset(self, first: int, last: int, largest_in_mesh: int) -> int:
        """Return what to add to the ids from `first` to `last`. Without room it is 0, and each clash is a conflict."""
        start = max(largest_in_mesh + 1, first)
        if self._table.has_blocks:
            # The application may still be using the current block, so take the next one.
            start = self._blocks.next_block(max(largest_in_mesh, self._largest) + 1)
            if last - first >= self._blocks.size:  # the ids reach into other devices' blocks, so skip those in use
                start = self._blocks.next_block(start)
        offset = start - first
        return offset if last + offset <= LAST_ID else 0
