"""First contact for a new file, which gives up its rows for the mesh's.

Each row gets a base as if it had come from the mesh, and nothing is queued for signing. The next checkout then finds
that the store has another version of the row, or none, and changes the file as it would for any other device's write.
"""

from collections.abc import Iterable
from typing import Final

from meshnode.app_files.adoption.row_identity.new_rows import mesh_key
from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.app_file import FileRow
from meshnode.app_files.sqlite.tables import Values, differing
from meshnode.store.tables import pending_rows, row_states
from meshnode.store.tables.pending_rows import BATCH_ROWS, FIRST, RowId

REPLACED: Final = "replaced"
"""The notice kind for a file whose rows were replaced by the mesh's."""

_NO_SUCH_ROW: Final = -1  # a token that no row of the store has


class Replacer:
    """Takes the rows of one table, over several transactions."""

    def __init__(self, table: BoundTable) -> None:
        self._table = table
        self._differs = False

    def read(self, workspace: Workspace, rows: Iterable[FileRow]) -> None:
        """Give each row a base. Queue those that the mesh lacks first, so that their unique values block no new row."""
        tx, table = workspace.tx, self._table
        for values in (row.values for row in rows if row.values and limits.is_valid_key(row.key)):
            key, is_equal = self._find(workspace, values)
            row = RowId(table.no, table.encode_key(key))
            base = BaseRow({**values, **key}, table.checks.claims(values), workspace.parent_claims(table, values))
            base_rows.replace(tx, row, base_rows.get(tx, row), base)
            if not is_equal:
                pending_rows.add_first(tx, row, FIRST)
                self._differs = True

    def finish(self, workspace: Workspace) -> None:
        """Queue the mesh's first rows for the transaction that removes the file's own.

        The application then never sees the table without its first rows, such as a root folder.
        """
        tx, table_no = workspace.tx, self._table.no
        # Writes that were captured earlier are given up with the rows.
        tx.execute("DELETE FROM meshnode_unsigned WHERE table_no = ?", (table_no,))
        page = row_states.page(tx, table_no, b"", BATCH_ROWS) if self._differs else []
        pending_rows.add(tx, [RowId(table_no, key) for key, _, _ in page], FIRST)

    def _find(self, workspace: Workspace, values: Values) -> tuple[Values, bool]:
        tx, table = workspace.tx, self._table
        keys = [mesh_key(workspace, table, values)]
        if table.has_own_token:  # try each stored row with this id, and fall back on a key that none has
            keys = [*table.keys_like(tx, keys[0]), {**keys[0], table.key_names[-1]: _NO_SUCH_ROW}]
        for key in keys:
            stored = store_rows.load(tx, table, table.encode_key(key))
            if stored is not None and stored.whole and not differing(values, stored.values, table.app.columns):
                return key, True
        return keys[-1], False
