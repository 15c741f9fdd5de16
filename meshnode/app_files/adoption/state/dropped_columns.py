"""Find what a row had in the columns that a migration has replaced, so that a user can convert it by hand."""

from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Values
from meshnode.model.tokens import without_internal
from meshnode.store.blobs import large_values
from meshnode.store.tables import whole_rows
from meshnode.store.tables.pending_rows import RowId


def dropped_values(workspace: Workspace, row: RowId, column: str) -> Values:
    """Return a row's values in the dropped columns from which a migration may have computed `column`."""
    table = workspace.tables[row.table_no]
    if column not in workspace.mesh.table(table.schema, table.name).computed_by:
        return {}
    present = {*table.cells, *workspace.new_names(table), *workspace.missing_columns(table)}
    logged = without_internal(whole_rows.undeleted(whole_rows.history(workspace.tx, *row)))
    return {name: value for name, value in logged.items() if name not in present and value is not None}


def still_needed(workspace: Workspace, row: RowId, cells: Values) -> Values:
    """Return the dropped values of a row whose `cells` lack a column that was computed from them."""
    table = workspace.tables[row.table_no]
    computed = workspace.mesh.table(table.schema, table.name).computed_by
    lacking = next((name for name in computed if name in table.app.columns and name not in cells), None)
    return large_values.load_available(workspace.tx, dropped_values(workspace, row, lacking)) if lacking else {}
