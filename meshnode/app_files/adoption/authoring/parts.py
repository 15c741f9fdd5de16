"""Treat the rows that a profile makes parts of their parent as one value.

If the application changes a part, all its siblings are signed again, and so are the parent's numbers and its list of
them (`store/tables/part_lists.py`). The later of two concurrent versions thus overwrites the rows that both have, and
brings back those that only the earlier one deleted. `repairing/lost_parts.py` removes those that only the earlier one
inserted. Every step leaves a conflict, and `review/conflicts/part_versions.py` decides those together.
"""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import Action, BaseRow, Role, Unsigned
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference, Values
from meshnode.model.tokens import part_list_name
from meshnode.store.tables import part_lists, whole_rows
from meshnode.store.tables.adopted_files import Queue
from meshnode.store.tables.affinity import Affinity
from meshnode.store.tables.pending_rows import RowId


def queue_whole_versions(workspace: Workspace) -> None:
    """Add the siblings and the parent of each captured part to the rows that await signing."""
    for table in reversed(workspace.tables.values()):  # children first, since a parent may be a part too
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
    listed = list_cell(table, {key: base.mesh_row for (_, key), base in parts.items()})
    changes = [(each, base, _signing(base, table.app.columns)) for each, base in parts.items()]
    base_rows.replace_all(workspace.tx, changes)
    current = base_rows.get(workspace.tx, row) or parent  # it may be one of its own parts
    numbers = parent_numbers(workspace, workspace.tables[row.table_no], current.mesh_row)
    base_rows.replace(workspace.tx, row, current, _signing(current, numbers, listed))
    workspace.enqueue_all((each, Queue.WRITTEN, at_ms) for each in (*parts, row))


def list_cell(table: BoundTable, parts: Mapping[bytes, Values]) -> dict[str, bytes]:
    """Return the cell in which a parent lists these rows, which are given by their encoded keys."""
    values = {key: {name: row.get(name) for name in table.app.columns} for key, row in parts.items()}
    return {part_list_name(table.app.name): part_lists.encode(table.schema, table.name, values)}


def _signing(base: BaseRow, columns: Iterable[str], lists: dict[str, bytes] | None = None) -> BaseRow:
    """Return a base whose captured change also signs these columns, and these lists of its parts."""
    unsigned = base.unsigned or Unsigned(Action.UPDATE)
    if unsigned.action is Action.UPDATE:
        # Signing a value that a migration has written or missed would pass it off as a user's.
        left_out = {*unsigned.written, *unsigned.unproven, *base.unconverted, *base.outdated}
        written = [*unsigned.written, *(name for name in columns if name not in left_out)]
        unsigned = replace(unsigned, written=written, signs_all=True)
    return replace(base, unsigned=replace(unsigned, part_lists=unsigned.part_lists | (lists or {})))


def parent_numbers(workspace: Workspace, table: BoundTable, row: Values) -> Values:
    """Return a parent's numbers. They may be totals of its parts, so they belong to each version of those."""
    others = {*table.app.related, *workspace.merge_rules(table)}
    cells = {name: row.get(name) for name in table.app.columns if name not in others}
    numeric = {name for name, each in table.app.columns.items() if each.affinity in (Affinity.INTEGER, Affinity.REAL)}
    return {name: x for name, x in cells.items() if isinstance(x, int | float) or (x is None and name in numeric)}


def has_had_other_parent(workspace: Workspace, row: RowId) -> bool:
    """Return whether a part has been moved. A version that lacks it may only have missed that, so it must stay."""
    reference = workspace.tables[row.table_no].app.part_of
    writes = (each.columns or {} for each in whole_rows.history(workspace.tx, *row))
    return reference is not None and len({claim for each in writes if (claim := reference.claim(each))}) > 1


def shown_parts(workspace: Workspace, table: BoundTable, parent: BaseRow) -> dict[RowId, BaseRow]:
    """Return the rows of a table that the file shows as parts of a parent."""
    tx, reference = workspace.tx, table.app.part_of
    if reference is None:
        return {}
    children = base_rows.linked_to_any(tx, workspace.parent_table(reference).no, parent.claims, Role.CHILD, Role.CHILD)
    bases = base_rows.load(tx, table.no, sorted({key for table_no, key in children if table_no == table.no}))
    shown = ((key, base) for key, base in bases.items() if not base.hidden)
    return {RowId(table.no, key): base for key, base in shown if reference.claim(base.file_row) in parent.claims}
