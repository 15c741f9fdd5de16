"""The operation that shows a table together with its mismatches."""

from __future__ import annotations

from meshnode.api.views.common import TableDetails, parse_table
from meshnode.errors import NotFoundError
from meshnode.features.mismatches.report import find_mismatches
from meshnode.features.replication.mesh import Mesh
from meshnode.features.replication.peer_status import MeshSnapshot
from meshnode.runtime import row_queries
from meshnode.store.sqlite.id_maps import TableNumbers
from meshnode.store.tables import file_rows, removed_tables


class TableDetailService:
    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh

    async def show_table(self, table: str) -> TableDetails:
        schema, name = parse_table(table)
        return await self._mesh.read(lambda mesh: _details(mesh, schema, name))


def _details(mesh: MeshSnapshot, schema: str, name: str) -> TableDetails:
    """Describe a table, even one that was removed or that only other members have. Raises NotFoundError otherwise."""
    entry = TableNumbers().named(mesh.tx, schema, name)
    # The adopted tables whose file has been compared with the mesh, so that the rows in the file can be counted.
    in_files = file_rows.countable_tables(mesh.tx)
    details = TableDetails(
        table=entry.text,
        definition=row_queries.table_view(mesh.tx, entry, in_files=in_files) if entry.registered else None,
        removed=removed_tables.former_class(mesh.tx, entry.no) is not None,
        mismatches=[each for each in find_mismatches(mesh) if each.table == entry.text],
    )
    if not (details.definition or details.removed or details.mismatches):
        raise NotFoundError(f"table {entry.text!r} is not registered: `meshnode table list` shows the tables")
    return details
