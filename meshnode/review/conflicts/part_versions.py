"""Choose one version of a parent's parts (`app_files/adoption/authoring/parts.py`).

The conflict about their list leads a group, which also has the conflicts between the versions' rows. A choice gives the
parent exactly the rows of one version, with their values, and so ends them all.
"""

from meshnode.app_files.adoption import resolution as file_resolution
from meshnode.app_files.adoption.rows import Workspace, base_of
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.conflicts.records import Conflict
from meshnode.errors import UsageError
from meshnode.model.blobs import LargeValue
from meshnode.model.hlc import Rank
from meshnode.store.tables import part_lists

_INCOMPLETE = "that version is not available as a whole: correct the rows in your application, and keep what is shown"


def changes_for(workspace: Workspace, entry: Conflict, rank: Rank) -> list[LocalChange]:
    """Return the changes that give a conflict's row the parts in the list at `rank`. Raises UsageError."""
    tx, parent = workspace.tx, base_of(workspace.tx, entry.row)
    listed = part_lists.read(tx, entry.column or "", rank)
    if listed is None or parent is None or parent.hidden:
        raise UsageError(_INCOMPLETE)
    table = next((x for x in workspace.tables.values() if (x.schema, x.name) == (listed.schema, listed.table)), None)
    if table is None or table.app.part_of is None:
        raise UsageError(_INCOMPLETE)
    wanted, provenance = listed.rows(tx), workspace.provenance(table)
    file_resolution.require_migrated(workspace, table, dict.fromkeys(table.app.columns, rank))
    if any(provenance.predates_rewrite(name, rank) for name in table.app.columns):
        raise UsageError("a migration has converted these rows since: correct them in your application")
    others = (row for row in file_resolution.shown_parts(workspace, table, parent) if row not in wanted)
    changes = [each for row in others for each in file_resolution.write_version(workspace, row, None)]
    for row in wanted:
        cells = part_lists.cells_in_version(tx, row, rank)
        if cells is None or LargeValue in map(type, cells.values()):
            raise UsageError(_INCOMPLETE)
        changes += file_resolution.write_version(workspace, row, cells, confirms=True)
    return changes
