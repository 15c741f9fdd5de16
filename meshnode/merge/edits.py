"""Find the edits that a cell's winner lacks, so that its merge rule can apply them (protocol §27.6).

Merging two heads against a common ancestor is not enough: merges get merged again, and an edit would count twice. So
writes name their *parents*. An edit names the write whose value it changed. A write-back names the latest edits in it.
Following those links from a losing head, as far as the winner's ancestry, gives each missing edit exactly once.

Two merges may put concurrently added lines in different orders. An edit of one result then seems to meet moved lines in
the other. That is no conflict if the log shows that all concurrent edits have only added lines.

Two devices can make the same inverse. Such *twins* count once, and concurrent inverses that disagree are a conflict.

Any other write, such as an insert or a migration, sets a value rather than changing one. Nothing is merged across it,
unless both sides have set the same value, and that is not a sum which may hold an increment.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from meshnode.merge.differences import UnmergeableError
from meshnode.merge.heads import Kind, RowHeads, Write
from meshnode.merge.rules import merged_value
from meshnode.merge.text import only_adds_lines
from meshnode.model.ancestry import NOTHING, PREVIOUS_WRITE, UNKNOWN_WRITE, Ranges
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Cell
from meshnode.model.hlc import CLOCK_BYTES, hlc_of_rank
from meshnode.model.schema_records import MergeRule

NOT_IN_LOG: Final = "an earlier value is no longer in the log"
FOUND_IN_FILE: Final = "one value was found in a file or a home that had been released, restored or migrated"
NO_ANCESTRY: Final = "one value was written by an old release, predates a move to another mesh, or has left the log"
_NO_COMMON_START: Final = (
    "they do not start from one value: one is an insert or a data migration, or was made before its device knew the "
    "rule or the column's name"
)
_DISAGREE: Final = "two devices undid or decided the same edit in different ways"
_EMPTY: Final[dict[MergeRule, Cell]] = {MergeRule.SUM: 0, MergeRule.TEXT: "", MergeRule.SET: "[]", MergeRule.JSON: "{}"}


class ValueEdit(NamedTuple):
    before: Cell
    after: Cell
    null_is_empty: bool = False  # an inverse may have undone the cell's first edit, so a null is no value of its own


def common_ancestor(earlier: Iterable[Write], column: str, one: Write, other: Write) -> Write | None:
    """Return the latest value that both writes include. `earlier` has the row's writes below both, latest first."""
    in_one, in_other = one.included(column), other.included(column)
    values = (write for write in earlier if write.kind is Kind.UPSERT and column in write.cells)
    # `claims` is a write's ancestry. Without it, assume that every later write has seen this one.
    return next(
        (each for each in values if each.claims is None or (each.rank in in_one and each.rank in in_other)), None
    )


class CellHistory:
    def __init__(self, heads: RowHeads, column: str, rule: MergeRule, load: Callable[[Cell], Cell]) -> None:
        """Index the logged values of `column` by clock, as parent links name them. `load` reads large ones."""
        self.column, self.rule, self.load = column, rule, load
        # A decision to keep the winner is an annotation, and an inverse that changes nothing.
        values = (each for each in heads.history(column) if each.kind is Kind.UPSERT or each.undoes(column) is not None)
        self.writes = {each.rank[:CLOCK_BYTES]: each for each in values if each.is_logged and column in each.cells}
        self.inverses = [each for each in self.writes.values() if each.undoes(column) is not None]  # both latest first

    def apply(self, edits: Iterable[ValueEdit], value: Cell, *, ignore_moves: bool = False) -> Cell:
        """Apply edits to a value that lacks them. Raises UnmergeableError."""
        for edit in edits:
            before, after, value = map(self.load, (edit.before, edit.after, value))
            if edit.null_is_empty and before not in (after, value):
                after, value = (_EMPTY[self.rule] if each is None else each for each in (after, value))
            value = merged_value(self.rule, before, after, value, ignore_moves=ignore_moves)
        return value

    def with_edits(self, value: Cell, loser: Write, merged: Ranges) -> Cell:
        """Apply the edits of `loser` that are not among the `merged` writes to a value. Raises UnmergeableError."""
        if loser.rank[:CLOCK_BYTES] not in self.writes:
            raise UnmergeableError(FOUND_IN_FILE)
        included = loser.included(self.column)
        # Edits can be applied only if both sides started from the same set value, their root.
        if not self.have_same_root(included, merged):
            raise UnmergeableError(_NO_COMMON_START)
        edits, is_complete = self.unmerged_writes(loser, merged)
        if not is_complete:
            raise UnmergeableError(_NO_COMMON_START if any(map(self.is_root, edits)) else NOT_IN_LOG)
        repeated = self._repeated_inverses(included, merged)
        missing = [each for each in edits if self.links(each) is not None and each not in repeated]
        try:
            return self.apply(self.joined(missing), value)
        except UnmergeableError:
            if self.rule is not MergeRule.TEXT or not self._have_only_added_lines(missing, merged | included):
                raise
            return self.apply(self.joined(missing), value, ignore_moves=True)

    def _have_only_added_lines(self, edits: Sequence[Write], among: Ranges) -> bool:
        """Return whether the edits only add lines, as does each write `among` these that one of them had not seen."""

        def is_unseen(clock: bytes) -> bool:
            return clock in among and any(clock not in each.included(self.column) for each in edits)

        unseen = [each for each in self.writes.values() if is_unseen(each.rank)]
        parents = (clock for each in unseen for clock in self.links(each) or ())
        if any(map(self.is_root, unseen)) or any(clock not in self.writes and is_unseen(clock) for clock in parents):
            return False
        by_users = [*edits, *(each for each in unseen if not each.is_write_back(self.column))]
        texts = ((self.load(x.before) or "", self.load(x.after)) for each in by_users for x in self.joined([each]))
        with suppress(UnmergeableError):  # a value is missing, so the first attempt's reason stands
            return all(type(old) is str and type(new) is str and only_adds_lines(old, new) for old, new in texts)
        return False

    def joined(self, edits: Iterable[Write]) -> list[ValueEdit]:
        """Return what these edits did, oldest first. Raises UnmergeableError if the parent of one is gone.

        Consecutive edits, such as 1 to 2 and 2 to 5, are joined into one, since only their result has to fit.
        """
        joined: list[ValueEdit] = []
        previous, is_emptied = None, any(each.cells[self.column] is None for each in self.inverses)
        for edit in sorted(edits, key=lambda each: each.rank):
            links = self.links(edit)
            if not links:  # the cell had no value
                before = None
            elif (parent := self.writes.get(links[0])) is None:
                raise UnmergeableError(NOT_IN_LOG)
            else:
                before = joined.pop().before if parent is previous else parent.cells[self.column]
            joined.append(ValueEdit(before, edit.cells[self.column], is_emptied))
            previous = edit
        return joined

    def unmerged_writes(self, head: Write, merged: Ranges) -> tuple[list[Write], bool]:
        """Follow parent links from `head` back to the `merged` writes, and return the edits and roots on the way.

        Also return whether the log has every write that a link names.
        """
        found, is_complete = [], True
        visited, todo = {head}, [head]
        while todo:
            if (write := todo.pop()).rank in merged:
                continue
            links = self.links(write) or []
            if write.is_write_back(self.column):  # it only leads to further edits, so merged ones do not matter
                links = [clock for clock in links if clock not in merged]
            else:  # the further parents of a decision are in its value already
                links = links[:1]
                found.append(write)
            parents = {self.writes[clock] for clock in links if clock in self.writes}
            is_complete &= all(clock in self.writes for clock in links)
            todo += parents - visited
            visited |= parents
        return found, is_complete

    def links(self, write: Write) -> list[bytes] | None:
        """Return the clocks of a write's parents, or None if it set its value. UNKNOWN_WRITE is never in the log."""
        if (claim := write.claim(self.column)) is None or claim.parents is None:
            return None
        return [self._parent(write, clock) for clock in claim.parents]

    def is_root(self, write: Write) -> bool:
        """Return whether a write set its value, or is not known to be an edit."""
        return (claim := write.claim(self.column)) is None or claim.parents in (None, (UNKNOWN_WRITE,))

    def is_decision(self, write: Write) -> bool:
        return (claim := write.claim(self.column)) is not None and claim.undoes is not None and claim.is_deliberate

    def are_twins(self, one: Write, other: Write) -> bool:
        """Return whether two inverses are the same undo or decision, made on two devices."""
        if not self._are_concurrent(one, other) or self.is_decision(one) != self.is_decision(other):
            return False
        if self.is_decision(one):
            return one.agrees_with(other, self.column)
        return one.undoes(self.column) == other.undoes(self.column)

    def _repeated_inverses(self, included: Ranges, merged: Ranges) -> set[Write]:
        """Return the inverses that only `included` has, and of which a twin is applied. Raises UnmergeableError."""
        applied, repeated = [each for each in self.inverses if each.rank in merged], set()
        # An older release undoes an edit by setting the earlier value, which makes a root.
        rivals = [*applied, *(each for each in self.writes.values() if self.is_root(each) and each.rank in merged)]
        for inverse in (each for each in reversed(self.inverses) if each.rank in included and each.rank not in merged):
            if any(self.are_twins(inverse, each) for each in applied):
                repeated.add(inverse)
            elif any(self._disagree(inverse, each) for each in rivals):
                raise UnmergeableError(_DISAGREE)
            applied.append(inverse)
        return repeated

    def _disagree(self, inverse: Write, other: Write) -> bool:
        """Return whether a concurrent inverse or root concerns the same conflict or edit as an inverse."""
        if not self._are_concurrent(inverse, other):
            return False
        subject = other.included(self.column) if self.is_root(other) else self._subject(other)
        return (self.is_decision(inverse) and self.is_decision(other)) or self._subject(inverse).overlaps(subject)

    def _subject(self, inverse: Write) -> Ranges:
        """Return the writes that an inverse undoes, and those that it restores by undoing another inverse."""
        subject = NOTHING
        for each in self.inverses:
            if each is inverse or each.rank in subject:
                subject |= each.undoes(self.column) or NOTHING
        return subject

    def _are_concurrent(self, one: Write, other: Write) -> bool:
        return one.rank not in other.included(self.column) and other.rank not in one.included(self.column)

    def _parent(self, write: Write, clock: bytes) -> bytes:
        """Return the clock that a parent link stands for. It must be earlier than the write, to rule out cycles."""
        if clock != PREVIOUS_WRITE:
            return clock if clock < write.rank[:CLOCK_BYTES] else UNKNOWN_WRITE
        # This marker stands for the author's preceding write, in the same millisecond.
        earlier = (each for each in self.writes if each < write.rank[:CLOCK_BYTES] and each[SITE_OF_RANK] == write.site)
        preceding = next(earlier, UNKNOWN_WRITE)
        return preceding if hlc_of_rank(preceding).physical == hlc_of_rank(write.rank).physical else UNKNOWN_WRITE

    def have_same_root(self, one: Ranges, other: Ranges) -> bool:
        """Return whether the last value that was set, rather than edited, is the same for both sides.

        `one` and `other` are the writes that each side includes. Two sides without such a value also agree.
        """
        roots = list(filter(self.is_root, self.writes.values()))
        first, second = (next((each for each in roots if each.rank in side), None) for side in (one, other))
        # Two different writes count as one root if showing either loses nothing, as with equal values.
        return first is second or (
            first is not None and second is not None and first.adds_nothing_to(second, self.column)
        )


def latest_edits(heads: Sequence[Write], column: str) -> tuple[bytes, ...]:
    """Return the parents of a write-back of these heads: their edits, without those that a later one includes."""
    sides = [(head.latest_edits(column), head.included(column)) for head in heads]

    def is_superseded(clock: bytes) -> bool:
        """Return whether some head has seen this edit, and has a later one in its place."""
        return any(clock not in latest and clock in included for latest, included in sides)

    edits = {clock for latest, _ in sides for clock in latest}
    return tuple(sorted(clock for clock in edits if not is_superseded(clock)))
