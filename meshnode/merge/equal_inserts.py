"""Find the conflicts that exist only because two devices inserted equal rows (protocol §27.10).

Suppose that `desk` and `lap` both download an episode with `heard = 0`, and `desk` then sets `heard = 1`. That edit is
concurrent with `lap`'s insert, but has replaced an equal one. So `lap`'s value is *outdated*, whichever clock is later.

A device ends the conflict by writing the edit's value again, as a write-back. That is outdated in turn if the edit has
been replaced meanwhile.
"""

from collections.abc import Container
from typing import NamedTuple

from meshnode.merge.edits import latest_edits
from meshnode.merge.heads import Clash, Kind, RowHeads, Write


class Outdated(NamedTuple):
    write: Write
    edit: Write  # the other side, which wins
    original: Write  # the equal insert that `edit` has replaced, or else `write`


def may_be_outdated(heads: RowHeads, clash: Clash) -> bool:
    """Return whether to read a row's whole history for `find_outdated`. This needs only its heads."""
    column = clash.column or ""
    return any(each.is_write_back(column) or _is_apart(each, other, column) for each, other in _pairs(heads, clash))


def find_outdated(history: RowHeads, clash: Clash, columns: Container[str]) -> Outdated | None:
    """Return the outdated side of a conflict, or None. Rows are compared in `columns`."""
    column = clash.column or ""
    for write, edit in _pairs(history, clash):
        # A conflict also stands for the other heads with its values, and one of those may be a user's edit.
        alike = (each for each in history.heads(column) if each.adds_nothing_to(write, column))
        dropped = [write, *(each for each in alike if not each.adds_nothing_to(edit, column))]
        originals = [_original(history, each, edit, column, columns) for each in dropped]
        if originals[0] and all(originals):
            return Outdated(write, edit, originals[0])
    return None


def repeated_edits(history: RowHeads, edit: Write, column: str) -> tuple[bytes, ...]:
    """Return the parents of an edit's write-back. It includes equal edits too, so it must stand for them."""
    return latest_edits([edit, *(each for each in history.heads(column) if each.agrees_with(edit, column))], column)


def _original(history: RowHeads, write: Write, edit: Write, column: str, columns: Container[str]) -> Write | None:
    """Return `Outdated.original` if an edit makes a write outdated, and otherwise None."""
    if write.counts_beside(edit, column):
        return None
    if write.is_write_back(column) and (write.adds_nothing_to(edit, column) or write.agrees_with(edit, column)):
        return write
    if not (_is_apart(write, edit, column) and _is_insert(history, write, columns)):
        return None
    replaced = (each for each in history.history(column) if each is not edit and each.rank in edit.included(column))
    return next((each for each in replaced if _is_insert(history, each, columns)), None)


def _pairs(heads: RowHeads, clash: Clash) -> list[tuple[Write, Write]]:
    """Return the winner and loser of a conflict about a cell in both orders, if their values and ancestry are known."""
    winner = heads.winner(clash.column) if clash.column else None
    if clash.column is None or winner is None or winner.kind is not Kind.UPSERT or winner.claims is None:
        return []
    return [(winner, clash.heads[clash.column]), (clash.heads[clash.column], winner)]


def _is_apart(write: Write, edit: Write, column: str) -> bool:
    """Return whether a write follows no other device's, and an edit follows none by that write's author."""
    return _claims_nothing(write) and not edit.included(column).last_of(write.site)


def _claims_nothing(write: Write) -> bool:
    is_upsert = write.kind is Kind.UPSERT and write.claims is not None
    return is_upsert and not any(claim.others.bounds for claim in (write.claims or {}).values())


def _is_insert(history: RowHeads, write: Write, columns: Container[str]) -> bool:
    """Return whether a write is its author's first in a row that was never deleted, and equals the very first."""
    if not _claims_nothing(write) or history.history(None):
        return False
    if any(each.site == write.site and each.rank < write.rank for each in history.writes):
        return False
    first = history.writes[-1]
    # An insert may leave out its nulls.
    names = {name for each in (first, write) for name, value in each.cells.items() if value is not None}
    return all(write.agrees_with(first, name) for name in names if name in columns)
