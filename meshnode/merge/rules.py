"""The rules by which a column may merge concurrent edits. Releases need not agree on their results."""

from contextlib import suppress
from enum import Enum
from fractions import Fraction
from typing import Final

from meshnode.limits import MERGE_CHARACTERS
from meshnode.merge.differences import UnmergeableError
from meshnode.merge.json_text import changes_number, merge_json, merge_set
from meshnode.merge.text import merge_text
from meshnode.model.blobs import LargeValue, reference_in
from meshnode.model.event import Cell, Scalar
from meshnode.model.schema_records import MergeRule


class Unmergeable(Enum):
    """The result of edits that cannot be merged. None cannot stand for it, because it is a column value."""

    CONFLICT = "conflict"


CONFLICT: Final = Unmergeable.CONFLICT
_TEXT_MERGES: Final = {MergeRule.TEXT: merge_text, MergeRule.SET: merge_set, MergeRule.JSON: merge_json}


def merge_values(rule: MergeRule, ancestor: Cell, edit: Cell, winner: Cell) -> Scalar | Unmergeable:
    """Return the result of `merged_value`, or CONFLICT."""
    try:
        return merged_value(rule, ancestor, edit, winner)
    except UnmergeableError:
        return CONFLICT


def merged_value(rule: MergeRule, ancestor: Cell, edit: Cell, winner: Cell, *, ignore_moves: bool = False) -> Scalar:
    """Apply the change from `ancestor` to `edit` to a `winner` that lacks it. A null ancestor is zero or empty.

    Raises UnmergeableError, whose message completes "The edits were not merged, because".
    `ignore_moves` is only for text, and `merge_text` explains it.
    """
    if isinstance(ancestor, LargeValue) or isinstance(edit, LargeValue) or isinstance(winner, LargeValue):
        raise UnmergeableError("a value is too large, or its content has not arrived")
    if rule is MergeRule.LATEST or edit == ancestor:
        return winner
    if winner == ancestor:
        return edit
    if rule is MergeRule.SUM:
        if edit is None and winner is None:  # both cleared the cell
            return None
        if isinstance(ancestor, str | bytes) or not (isinstance(edit, int | float) and isinstance(winner, int | float)):
            raise UnmergeableError("a value is not a number")
        return _add(ancestor or 0, edit, winner)
    if edit == winner and not (rule is MergeRule.JSON and _changes_number(ancestor, edit)):
        return winner
    if not (isinstance(ancestor, str | None) and isinstance(edit, str) and isinstance(winner, str)):
        raise UnmergeableError("a value is not text")
    texts = (ancestor or "", edit, winner)
    if any(map(reference_in, texts)):
        raise UnmergeableError("a value is an attachment")
    if max(map(len, texts)) > MERGE_CHARACTERS:
        raise UnmergeableError(f"a value has over {MERGE_CHARACTERS:,} characters")
    return merge_text(*texts, ignore_moves=True) if ignore_moves else _TEXT_MERGES[rule](*texts)


def _changes_number(ancestor: Scalar, edit: Scalar) -> bool:
    return isinstance(ancestor, str | None) and isinstance(edit, str) and changes_number(ancestor or "{}", edit)


def _add(ancestor: float, edit: float, winner: float) -> float:
    """Add the edit's increment to the winner. Raises UnmergeableError if SQLite cannot store the result."""
    if all(isinstance(each, int) for each in (ancestor, edit, winner)):
        if -(2**63) <= (total := winner + edit - ancestor) < 2**63:
            return total
    else:
        with suppress(OverflowError, ValueError):  # in decimal, so that 0.1 and 0.2 give 0.3
            return float(Fraction(str(winner)) + Fraction(str(edit)) - Fraction(str(ancestor)))
    raise UnmergeableError("the sum is too large")
