"""Find what a user has seen of a row that the application did not write: a hidden duplicate, or one in a decision.

`engine/apply/local_changes.py` explains views. A value needs no conflict if the file shows it, if a conflict that the
user has decided lists it, or if the changes or the row that is shown instead still have it.

Suppose that row 7 is hidden as a duplicate of row 3, its *survivor*. The user deletes row 3, which deletes row 7 too.
If a new title from `lap` has just reached row 7 in the store, the user has not seen it, so it conflicts with the
delete.
"""

from collections.abc import Sequence

from meshnode.app_files.adoption.authoring.comparison import Comparison
from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden
from meshnode.app_files.adoption.state.file_conflicts import VALUE
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Values, same_value
from meshnode.engine.apply.local_changes import AllExcept, LocalChange
from meshnode.engine.conflicts.records import Conflict
from meshnode.store.tables.pending_rows import RowId


def as_user(workspace: Workspace, row: RowId, changes: Sequence[LocalChange]) -> list[LocalChange]:
    """Return a row's changes, which replace only the values that a user of the file has seen."""
    read = AllExcept(unseen_by_user(workspace, row, changes))
    return [each.marked(read=read) for each in changes]


def unseen_by_user(
    workspace: Workspace, row: RowId, changes: Sequence[LocalChange], decided: Sequence[Conflict] = ()
) -> list[str]:
    """Return the columns in which a row's changes would lose a value that the user has not seen."""
    tx, table = workspace.tx, workspace.tables[row.table_no]
    if not changes or (stored := store_rows.load(tx, table, row.key)) is None:
        return []
    base = base_rows.get(tx, row) or BaseRow({})
    unseen = Comparison(workspace, row, base, stored, workspace.now_ms).missed_by(changes)
    # The versions of the row whose values are kept or decided: the new one, a survivor's, and the conflicts' sides.
    versions: list[Values] = [dict(each.columns or {}) for each in changes]
    if base.hidden is Hidden.DUPLICATE and (survivor := store_rows.load(tx, table, base.rival or b"")):
        versions.append(survivor.values)
    listed = set()
    for each in decided:
        if each.between_events:
            listed |= {*each.cells.items(), *((each.column, side.rank) for side in each.sides)}
        else:
            sides = each.detail.first.value, each.detail.second.value
            versions += [{each.column: side} if each.column else side or {} for side in sides]
    if not _is_shown(base, decided):
        names = (name for name in table.app.columns if any(x.get(name) is not None for x in (stored.values, *versions)))
        unseen |= {name: stored.newest([name]) for name in names if name in stored.values}
    return [
        name
        for name, rank in unseen.items()
        if (name, rank) not in listed
        if not any(name in each and same_value(each[name], stored.values.get(name, ...)) for each in versions)
    ]


def _is_shown(base: BaseRow, decided: Sequence[Conflict]) -> bool:
    """Return whether the user has seen a row's base: in the file, in the conflict that hides it, or in its survivor."""
    # Only a conflict that hides the row presents its base. Any other lists just its own values.
    kinds = {each.detail.kind for each in decided if not each.between_events}
    return not base.hidden or bool(kinds - {VALUE}) or (base.hidden is Hidden.DUPLICATE and not kinds)
