"""A conflict in a cell with a merge rule: why the rule did not merge it, and what choosing a side writes."""

from __future__ import annotations

from functools import partial

from meshnode.engine.apply.local_writes import may_write
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.conflict_store import Conflict
from meshnode.engine.core.ancestry_periods import periods, writes_ancestry
from meshnode.engine.core.context import Context
from meshnode.errors import UsageError
from meshnode.features.conflicts.causes import Entry
from meshnode.merge.differences import UnmergeableError
from meshnode.merge.edits import FOUND_IN_FILE, NO_ANCESTRY
from meshnode.merge.heads import Kind, RowHeads, Write
from meshnode.merge.inverses import Inverse, InvertibleCell
from meshnode.model.ancestry import NOTHING
from meshnode.model.blobs import LargeValue
from meshnode.model.conflict import Side
from meshnode.model.event import Cell
from meshnode.store.blobs import large_values
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_states
from meshnode.store.tables.row_heads import HeadReader


def why_unmerged(context: Context, tx: Tx, entry: Entry) -> str:
    """Try a conflict's merge again, and return why it fails. Return "" if no rule applies to its cell."""
    if (found := _load(context, tx, entry)) is None:
        return ""
    cell, heads, winner = found
    if not isinstance(entry.record, Conflict):
        return FOUND_IN_FILE
    ranks = {side.rank for side in entry.sides}
    loser = next((each for each in heads.heads(cell.column) if each.rank in ranks and each is not winner), None)
    if loser is None or winner.claims is None:
        return NO_ANCESTRY
    try:
        value = winner.cells[cell.column]
        for edit in cell.missing_edits(loser, winner.included(cell.column)):
            value = edit.applied_to(value, cell.rule, cell.load)
    except UnmergeableError as error:
        return str(error) or "they overlap"
    return "the result breaks a constraint or a quota" if may_write(context) else "this device may not write the result"


def decide(context: Context, tx: Tx, entry: Entry, value: Cell, side: Side | None) -> Inverse | None:
    """Return the inverse that chooses a `side` with this value, or else the value as it is. Raises UsageError.

    Return None if no rule applies to the cell, so that the value is simply written.
    """
    is_derived = isinstance(entry.record, Conflict) and entry.record.derived
    found = _load(context, tx, entry) if is_derived and may_write(context) and writes_ancestry(context, tx) else None
    if found is None or found[2].claims is None:
        return None
    cell, heads, winner = found
    if side is None:
        return Inverse(value, NOTHING)
    # A decision ends all open conflicts about its cell.
    others = (
        each for each in conflict_store.derived(tx, *entry.row) if each.column == cell.column and not each.is_dismissed
    )
    ranks = {each.rank for each in entry.sides} | {side.rank for each in others for side in (each.ours, each.theirs)}
    sides = {each.rank: each for each in reversed(heads.history(cell.column)) if each.rank in ranks}
    if side.rank not in sides:
        return Inverse(value, NOTHING)
    try:
        inverse = cell.preferring(sides[side.rank], list(sides.values()), winner)
    except UnmergeableError as error:
        raise UsageError(
            f"{cell.column} has been edited since, and that version cannot take those edits, because "
            f"{str(error) or 'they overlap'}: keep the later version, or write a value of your own"
        ) from error
    return Inverse(value, inverse.undoes) if isinstance(inverse.value, LargeValue) else inverse


def _load(context: Context, tx: Tx, entry: Entry) -> tuple[InvertibleCell, RowHeads, Write] | None:
    """Return the history, heads and winner of a conflict's cell, or None if it has no rule or no value."""
    table = context.destination(tx, context.tables.numbered(tx, entry.row[0]))
    state, column = row_states.get(tx, *entry.row), entry.column
    if table is None or state is None or column is None or column not in table.merged_columns:
        return None
    heads = HeadReader(tx, context.sites, table, periods(context, tx)).of_history(entry.row[1], state)
    if (winner := heads.winner(column)) is None or winner.kind is not Kind.UPSERT:
        return None
    return InvertibleCell(heads, column, table.merge_rules[column], partial(large_values.load, tx)), heads, winner
