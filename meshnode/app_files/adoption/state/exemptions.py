"""Exempt a row from an undeclared rule that the application itself has broken.

If the application gives two rows in one file the same value, the profile is wrong about them, and no device may merge,
renumber or hide either. Only that file can tell, so one of the rows is signed with a cell that exempts it.
"""

from collections.abc import Collection
from typing import Final

from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.base_rows import Action, BaseRow, Role
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Rule, Values
from meshnode.store.tables import row_states
from meshnode.store.tables.pending_rows import RowId

_MOST_COMPARED: Final = 16  # sync alone does not give this many rows one value


def to_sign(workspace: Workspace, row: RowId, base: BaseRow, *, whole: bool) -> Values:
    """Return the exemptions that a captured row gains or loses. A row that is written `whole` repeats those it has."""
    cells: Values = {}
    for rule in workspace.tables[row.table_no].app.undeclared:
        was_exempt = bool(base.values.get(rule.cell))
        claim = rule.claim_in(base.claims)  # None if the rule does not cover the row, or it is exempt already
        is_exempt = _needs_exemption(workspace, row, base, rule, claim) if claim else was_exempt
        if is_exempt != was_exempt or (whole and is_exempt):
            cells[rule.cell] = b"\x01" if is_exempt else None
    return cells


def still_valid(rules: Collection[Rule], base: BaseRow, changed: Collection[str]) -> Values:
    """Return the exemptions that survive an edit: those of the rules whose columns it has not changed."""
    written = {*changed, *(base.unsigned.written if base.unsigned else ())}
    return {rule.cell: base.values.get(rule.cell) for rule in rules if written.isdisjoint(rule.names)}


def _needs_exemption(workspace: Workspace, row: RowId, base: BaseRow, rule: Rule, claim: bytes) -> bool:
    """Return whether the application gave the encoded value `claim` to another row too, which stays under the rule."""
    tx = workspace.tx
    holders = base_rows.rows_with(tx, row.table_no, claim, Role.HOLDER, limit=_MOST_COMPARED)
    if len(holders) < 2:
        return False
    others = {RowId(row.table_no, key): each for key, each in holders if key != row.key}
    if _is_new_claim(workspace, row, base, rule):
        # The row that had the value first stays under the rule. Of several that took it together, the lowest key does.
        return any(other < row or not _is_new_claim(workspace, other, each, rule) for other, each in others.items())
    # The rule is newer than the rows. Only rows by one author, or very many, show that the application allows this.
    # Rows by different authors were brought together by sync, which is what the rule is for.
    authors = {store_rows.author(tx, other) for other in others if other < row}
    return len(others) == _MOST_COMPARED or store_rows.author(tx, row) in authors


def _is_new_claim(workspace: Workspace, row: RowId, base: BaseRow, rule: Rule) -> bool:
    """Return whether a row's unsigned change may be what gave it its value under this rule."""
    if (unsigned := base.unsigned) is None:
        return False
    if unsigned.action is Action.FOUND:  # found at adoption: the value is old if the mesh has the row, unless edited
        return row_states.get(workspace.tx, *row) is None or not {*unsigned.written}.isdisjoint(rule.names)
    return unsigned.action is not Action.UPDATE or not {*unsigned.written, *unsigned.unproven}.isdisjoint(rule.names)
