"""Treat the rows that a profile makes parts of their parent as one value.

If the application changes a part, all its siblings are signed again, and so is their list in the parent
(`store/tables/part_lists.py`). The later of two concurrent versions thus overwrites the rows that both have, and brings
back those that only the earlier one deleted. `repairing/lost_parts.py` removes those that only the earlier one
inserted. Every step leaves a conflict, and `review/conflicts/part_versions.py` decides those together.
"""

from msgspec.structs import replace

from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import Action, BaseRow, Role, Unsigned
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference
from meshnode.model.tokens import part_list_name
from meshnode.store.tables import part_lists
from meshnode.store.tables.adopted_files import Queue
from meshnode.store.tables.pending_rows import RowId


def queue_whole_versions(workspace: Workspace) -> None:
    """Add the siblings and the parent of each captured part to the rows that await signing."""
    for table in workspace.tables.values():
        if (reference := table.app.part_of) is None:
            continue
        parent_no = workspace.parent_table(reference).no
        for claim, at_ms in _changed_parents(workspace, table, reference).items():
            if found := base_rows.holder(workspace.tx, parent_no, claim):
                _queue_version(workspace, table, RowId(parent_no, found[0]), found[1], at_ms)


def _changed_parents(workspace: Workspace, table: BoundTable, reference: Reference) -> dict[bytes, int]:
    """Return the claim of each parent whose parts a user has changed, with the time of the last change."""
    sql = (
        "SELECT at_ms, row FROM meshnode_unsigned CROSS JOIN meshnode_base USING (table_no, key)"
        " WHERE table_no = ? AND queue = ?"
    )
    parents = dict[bytes, int]()
    for at_ms, packed in workspace.tx.execute(sql, (table.no, Queue.WRITTEN.value)):
        base = base_rows.read(workspace.tx, packed)
        if base.unsigned and (base.unsigned.written or not base.unsigned.unproven):  # otherwise a migration has
            for claim in filter(None, map(reference.claim, (base.values, base.file_row))):  # it may have moved
                parents[claim] = max(at_ms, parents.get(claim, 0))
    return parents


def _queue_version(workspace: Workspace, table: BoundTable, row: RowId, parent: BaseRow, at_ms: int) -> None:
    parts = shown_parts(workspace, table, parent)
    values = {key: {name: base.mesh_row.get(name) for name in table.app.columns} for (_, key), base in parts.items()}
    listed = {part_list_name(table.app.name): part_lists.encode(table.schema, table.name, values)}
    earlier = parent.unsigned or Unsigned(Action.UPDATE)
    changes = [(each, base, replace(base, unsigned=_in_full(table, base))) for each, base in parts.items()]
    base_rows.replace_all(workspace.tx, changes)
    if (current := base_rows.get(workspace.tx, row)) is not None:  # it may be one of its own parts
        unsigned = replace(current.unsigned or earlier, part_lists=earlier.part_lists | listed)
        base_rows.replace(workspace.tx, row, current, replace(current, unsigned=unsigned))
    workspace.enqueue_all((each, Queue.WRITTEN, at_ms) for each in (*parts, row))


def _in_full(table: BoundTable, base: BaseRow) -> Unsigned:
    """Return a part's captured change, extended to every cell."""
    unsigned = base.unsigned or Unsigned(Action.UPDATE)
    if unsigned.action is not Action.UPDATE:
        return unsigned
    # Signing a value that a migration has written or missed would pass it off as a user's.
    left_out = {*unsigned.unproven, *base.unconverted, *base.outdated}.difference(unsigned.written)
    return replace(unsigned, written=[name for name in table.app.columns if name not in left_out], signs_all=True)


def shown_parts(workspace: Workspace, table: BoundTable, parent: BaseRow) -> dict[RowId, BaseRow]:
    """Return the rows of a table that the file shows as parts of a parent."""
    tx, reference = workspace.tx, table.app.part_of
    if reference is None:
        return {}
    children = base_rows.linked_to_any(tx, workspace.parent_table(reference).no, parent.claims, Role.CHILD, Role.CHILD)
    bases = base_rows.load(tx, table.no, sorted({key for table_no, key in children if table_no == table.no}))
    shown = ((key, base) for key, base in bases.items() if not base.hidden)
    return {RowId(table.no, key): base for key, base in shown if reference.claim(base.file_row) in parent.claims}
