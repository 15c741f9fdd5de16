"""The rules by which a column may merge concurrent edits. Releases need not agree on their results."""

from __future__ import annotations

from enum import Enum
from fractions import Fraction
from typing import Final

from meshnode.limits import MERGE_CHARACTERS
from meshnode.merge.differences import UnmergeableError
from meshnode.merge.json_text import merge_json, merge_set
from meshnode.merge.text import merge_text
from meshnode.model.blobs import reference_in
from meshnode.model.event import Scalar
from meshnode.model.schema_records import MergeRule


class Unmergeable(Enum):
    """The result of edits that cannot be merged. None cannot stand for it, because it is a column value."""

    CONFLICT = "conflict"


CONFLICT: Final = Unmergeable.CONFLICT
_TEXT_MERGES: Final = {MergeRule.TEXT: merge_text, MergeRule.SET: merge_set, MergeRule.JSON: merge_json}


def merge_values(rule: MergeRule, ancestor: Scalar, edit: Scalar, winner: Scalar) -> Scalar | Unmergeable:
    """Apply the change from `ancestor` to `edit` to a `winner` that lacks it. A null ancestor is zero or empty."""
    if rule is MergeRule.LATEST or edit == ancestor:
        return winner
    if winner == ancestor:
        return edit
    if rule is MergeRule.SUM and isinstance(edit, int | float) and isinstance(winner, int | float):
        return CONFLICT if isinstance(ancestor, str | bytes) else _add(ancestor or 0, edit, winner)
    if rule is MergeRule.SUM:  # one side is not a number; they agree only if both cleared the cell
        return None if edit is None and winner is None else CONFLICT
    if edit == winner:
        return winner
    if not (isinstance(ancestor, str | None) and isinstance(edit, str) and isinstance(winner, str)):
        return CONFLICT
    texts = (ancestor or "", edit, winner)
    if any(map(reference_in, texts)):  # the description of an attachment
        return CONFLICT
    try:
        return CONFLICT if max(map(len, texts)) > MERGE_CHARACTERS else _TEXT_MERGES[rule](*texts)
    except UnmergeableError:
        return CONFLICT


def _add(ancestor: float, edit: float, winner: float) -> float | Unmergeable:
    """Add the edit's increment to the winner. A result that SQLite cannot store is a conflict."""
    if all(isinstance(each, int) for each in (ancestor, edit, winner)):
        total = winner + edit - ancestor
        return total if -(2**63) <= total < 2**63 else CONFLICT
    try:  # in decimal, so that 0.1 and 0.2 give 0.3
        return float(Fraction(str(winner)) + Fraction(str(edit)) - Fraction(str(ancestor)))
    except (OverflowError, ValueError):
        return CONFLICT
