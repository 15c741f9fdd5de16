"""Find the edits that a cell's winner lacks, so that its merge rule can apply them (profile §27.6).

Merging two heads against a common ancestor is not enough: merges get merged again, and an edit would count twice. So
writes name their *parents*. An edit names the write whose value it changed. A write-back names the latest edits in it.
Following those links from a losing head, as far as the winner's ancestry, gives each missing edit exactly once.

Any other write, such as an insert, a migration or the resolution of a conflict, sets a value rather than changing one.
Nothing is merged across it, unless both sides have set the same value, and that is not a sum which may hold an
increment.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from meshnode.merge.heads import Kind, RowHeads, Write
from meshnode.model.ancestry import PREVIOUS_WRITE, UNKNOWN_WRITE, Ranges
from meshnode.model.event import Cell
from meshnode.model.hlc import CLOCK_BYTES, hlc_of_rank


class ValueEdit(NamedTuple):
    before: Cell
    after: Cell


def common_ancestor(earlier: Iterable[Write], column: str, one: Write, other: Write) -> Write | None:
    """Return the latest value that both writes include. `earlier` has the row's writes below both, latest first."""
    in_one, in_other = one.included(column), other.included(column)
    values = (write for write in earlier if write.kind is Kind.UPSERT and column in write.cells)
    # `claims` is a write's ancestry. Without it, assume that every later write has seen this one.
    return next(
        (each for each in values if each.claims is None or (each.rank in in_one and each.rank in in_other)), None
    )


class CellHistory:
    def __init__(self, heads: RowHeads, column: str) -> None:
        """Index the logged upserts that set `column` by clock, which is how parent links name them."""
        self._column = column
        values = (each for each in heads.history(column) if each.kind is Kind.UPSERT and column in each.cells)
        self._writes = {each.rank[:CLOCK_BYTES]: each for each in values if each.is_logged}  # latest first

    def missing_edits(self, loser: Write, merged: Ranges) -> list[ValueEdit] | None:
        """Return the edits of `loser` that are not among the `merged` writes, in order, or None if they are unknown.

        Consecutive edits, such as 1 to 2 and 2 to 5, are joined into one, since only their result has to fit.
        """
        column = self._column
        # Edits can be applied only if both sides started from the same set value, their root.
        if loser.kind is not Kind.UPSERT or not self._have_same_root(loser.included(column), merged):
            return None
        parent_of = self._unmerged_edits(loser, merged)
        if parent_of is None:
            return None
        edits: list[ValueEdit] = []
        previous = None
        for edit in sorted(parent_of, key=lambda each: each.rank):
            parent = parent_of[edit]
            if parent is None:  # the cell had no value
                before = None
            elif parent is previous:
                before = edits.pop().before
            else:
                before = parent.cells[column]
            edits.append(ValueEdit(before, edit.cells[column]))
            previous = edit
        return edits

    def _unmerged_edits(self, head: Write, merged: Ranges) -> dict[Write, Write | None] | None:
        """Follow parent links from `head` back to `merged`, and map each edit on the way to the write that it changed.

        `merged` holds the writes that the result already includes. An edit of a cell that had no value maps to None.
        Returns None if a linked write is no longer in the log.
        """
        parent_of: dict[Write, Write | None] = {}
        visited, todo = {head}, [head]
        while todo:
            write = todo.pop()
            claim = write.claim(self._column)
            if write.rank in merged or claim is None or claim.parents is None:
                continue  # already merged, or it set the value instead of editing it
            # An edit needs its parent's value. A write-back only leads to further edits, so merged ones do not matter.
            links = [clock for clock in claim.parents if not (claim.is_write_back and clock in merged)]
            parents = [parent for clock in links if (parent := self._parent(write, clock))]
            if len(parents) < len(links):
                return None
            if not claim.is_write_back:
                parent_of[write] = parents[0] if parents else None
            todo += set(parents) - visited
            visited.update(parents)
        return parent_of

    def _parent(self, write: Write, clock: bytes) -> Write | None:
        """Return the write that a parent link names, or None if it is gone. It must be earlier, to rule out cycles."""
        if clock != PREVIOUS_WRITE:
            return self._writes.get(clock) if clock < write.rank[:CLOCK_BYTES] else None
        # This marker stands for the author's preceding write, in the same millisecond.
        preceding = next(
            (each for each in self._writes.values() if each.rank < write.rank and each.site == write.site), None
        )
        return (
            preceding
            if preceding and hlc_of_rank(preceding.rank).physical == hlc_of_rank(write.rank).physical
            else None
        )

    def _have_same_root(self, one: Ranges, other: Ranges) -> bool:
        """Return whether the last value that was set, rather than edited, is the same for both sides.

        `one` and `other` are the writes that each side includes. Two sides without such a value also agree.
        """
        claims = ((each, each.claim(self._column)) for each in self._writes.values())
        # A write that is not known to be an edit (UNKNOWN_WRITE) counts as setting its value. Latest first.
        roots = [each for each, claim in claims if claim is None or claim.parents in (None, (UNKNOWN_WRITE,))]
        first, second = (next((each for each in roots if each.rank in side), None) for side in (one, other))
        # Two different writes count as one root if showing either loses nothing, as with equal values.
        return first is second or (
            first is not None and second is not None and first.adds_nothing_to(second, self._column)
        )


def latest_edits(heads: Sequence[Write], column: str) -> tuple[bytes, ...]:
    """Return the parents of a write-back of these heads: their edits, without those that a later one includes."""
    sides = [(head.latest_edits(column), head.included(column)) for head in heads]

    def is_superseded(clock: bytes) -> bool:
        """Return whether some head has seen this edit, and has a later one in its place."""
        return any(clock not in latest and clock in included for latest, included in sides)

    edits = {clock for latest, _ in sides for clock in latest}
    return tuple(sorted(clock for clock in edits if not is_superseded(clock)))
