"""A conflict in a cell with a merge rule: why the rule did not merge it, and what choosing a side writes."""

from functools import partial

from meshnode.engine.apply.local_writes import may_write
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.engine.core.context import Context
from meshnode.errors import UsageError
from meshnode.limits import INLINE_MERGE_CHARACTERS
from meshnode.merge.differences import UnmergeableError
from meshnode.merge.edits import FOUND_IN_FILE, NO_ANCESTRY
from meshnode.merge.heads import Kind, RowHeads, Write
from meshnode.merge.inverses import Inverse, InvertibleCell
from meshnode.model.ancestry import NOTHING
from meshnode.model.blobs import LargeValue
from meshnode.model.conflict import Side
from meshnode.model.event import Cell
from meshnode.model.schema_records import MergeRule
from meshnode.review.conflicts.causes import Causes
from meshnode.review.conflicts.conflict_queries import open_row
from meshnode.review.conflicts.rows_behind import RowsBehind
from meshnode.store.blobs import large_values
from meshnode.store.sqlite.database import Tx


def why_unmerged(tx: Tx, entry: Conflict) -> str:
    """Try a conflict's merge again, and return why it fails. Return "" if it is decided, or no rule applies."""
    if not entry.is_undecided or (found := _load(tx, entry)) is None:
        return ""
    cell, heads, winner = found
    if not entry.between_events:
        return FOUND_IN_FILE
    ranks = {side.rank for side in entry.sides}
    loser = next((each for each in heads.heads(cell.column) if each.rank in ranks and each is not winner), None)
    if loser is None or winner.claims is None:
        return NO_ANCESTRY
    sides = loser.included(cell.column), winner.included(cell.column)
    if cell.rule is MergeRule.SUM and RowsBehind(tx).are_shared(entry.table_no, heads.history(cell.column), *sides):
        return "both devices changed the same row behind this total"
    try:
        cell.with_edits(winner.cells[cell.column], loser, winner.included(cell.column))
    except UnmergeableError as error:
        return str(error)
    return "the result breaks a constraint or a quota, or this device may not write it"


def decide(context: Context, causes: Causes, entry: Conflict, value: Cell, side: Side | None) -> Inverse | None:
    """Return the inverse that chooses a `side` with this value, or else the value as it is. Raises UsageError.

    Return None if no rule applies to the cell, so that the value is simply written.
    """
    tx = causes.tx
    is_shared = entry.derived or entry.detail.doubts_total  # another device may make the same decision
    found = _load(tx, entry) if is_shared and may_write(context) else None
    if found is None or found[2].claims is None:
        return None
    cell, heads, winner = found
    # A decision ends all open conflicts about its cell.
    others = (
        each for each in conflict_store.derived(tx, *entry.row) if each.column == cell.column and not each.is_dismissed
    )
    ranks = {each.rank for each in entry.sides} | {side.rank for each in others for side in each.sides}
    sides = {each.rank: each for each in reversed(heads.history(cell.column)) if each.rank in ranks}
    # A preview runs on the writer thread, which merging a long value would hold up.
    is_slow = not causes.thorough and any(_is_long(each.cells.get(cell.column)) for each in (winner, *sides.values()))
    if side is None or side.rank not in sides or is_slow:
        return Inverse(value, NOTHING)
    try:
        inverse = cell.preferring(sides[side.rank], list(sides.values()), winner)
    except UnmergeableError as error:
        raise UsageError(
            f"{cell.column} has been edited since, and that version cannot take those edits, because "
            f"{error}: keep the later version, or write a value of your own"
        ) from error
    return Inverse(value, inverse.undoes) if isinstance(inverse.value, LargeValue) else inverse


def _is_long(value: Cell) -> bool:
    return isinstance(value, LargeValue) or (isinstance(value, str) and len(value) > INLINE_MERGE_CHARACTERS)


def _load(tx: Tx, entry: Conflict) -> tuple[InvertibleCell, RowHeads, Write] | None:
    """Return the history, heads and winner of a conflict's cell, or None if it has no rule or no value."""
    column, row = entry.column, entry.column and open_row(tx, entry.row)
    if not (column and row and column in row[1].merged_columns):
        return None
    _, table, state, reader = row
    heads = reader.of_history(entry.row.key, state)
    if (winner := heads.winner(column)) is None or winner.kind is not Kind.UPSERT:
        return None
    return InvertibleCell(heads, column, table.merge_rules[column], partial(large_values.load, tx)), heads, winner
