"""Find a row's conflicts from the ancestry of its events (protocol §27.4).

A write includes the version of a cell that its author was looking at, and all that this version included. The merge
shows the last writer, so any other head with another value has lost without being seen:

| A head that                                     | Is in conflict with | About    |
|-------------------------------------------------|---------------------|----------|
| Lost to another value                           | That value          | The cell |
| Lost to a null that no event has written        | The row's insert    | The cell |
| Lost to a delete                                | The delete          | The row  |
| Won, and the delete below it is a head as well  | The delete          | The row  |

So has a head with the same number, if both have changed it (`merge/counts.py`).

A delete counts as a write to every column. An *annotation* is an event that changes no cell. It holds the claims of a
delete (as that delete's *carrier*), a *lost value*, or a decision to keep the winner, with its value. If a user types
C, but the store already has `lap`'s later B, then C is signed as a lost value: every device lists it in a conflict, and
the cell keeps B although C's event has the higher rank.

Inclusion is transitive, so the result is the same for any set of events that has the heads. That lets every device
agree, whatever it has compacted. A write without ancestry counts as including all earlier ones, and is never listed as
a loser; `engine/conflicts/without_ancestry.py` stores its conflicts instead.
"""

from collections.abc import Container, Iterable, Iterator, Mapping
from enum import Enum, auto
from itertools import islice
from operator import attrgetter
from typing import Final, NamedTuple, Protocol

import msgspec

from meshnode.model.ancestry import NOTHING, Claim, Claims, Ranges, reading_of
from meshnode.model.conflict import SITE_OF_RANK, same_value
from meshnode.model.event import Cell
from meshnode.model.hlc import CLOCK_BYTES, Rank, hlc_of_rank
from meshnode.model.tokens import parent_name

KEY_ONLY: Final = ""
"""The column of an upsert that has no other, so that it can conflict with a delete."""

_RANK: Final = attrgetter("rank")


class Kind(Enum):
    UPSERT = auto()
    DELETE = auto()
    ANNOTATION = auto()


class Shown(NamedTuple):
    """Names the write that an author saw in a cell, by the start of its rank."""

    clock: bytes


class RowCounts(Protocol):
    """Tells from a row's whole history which of its writes have changed a count."""

    def are_separate(self, one: Write, other: Write, column: str) -> bool: ...


class Write(msgspec.Struct, eq=False):
    """One event of a row, with its columns under their current names."""

    rank: Rank
    kind: Kind
    cells: Mapping[str, Cell]  # in an annotation, its lost values
    claims: Claims | None  # None if it has no ancestry
    is_logged: bool = True  # otherwise it was evicted, and its values are unknown
    carrier: Write | None = None  # the annotation from which a delete has its claims
    payload: Mapping[str, Cell] = {}  # all of the event's cells, including those that name a foreign key's parent
    counts: RowCounts | None = None  # set if the row's history can be read

    @property
    def site(self) -> bytes:
        return self.rank[SITE_OF_RANK]

    def claim(self, column: str | None) -> Claim | None:
        """Return the write's claim about a column, or else its general one. None means that it has no ancestry."""
        return None if self.claims is None else self.claims.get(column, self.claims[None])

    def is_version(self, column: str, seen: object) -> bool:
        """Return whether an author saw this write in a column. `seen` is a `Shown`, or the value of an upsert."""
        if not self.is_logged or column not in self.cells:
            return False
        if isinstance(seen, Shown):  # it may name a lost value, which its author's file has until the next checkout
            return self.rank.startswith(seen.clock)
        return self.kind is Kind.UPSERT and same_value(self.cells[column], seen)

    def is_mergeable(self, column: str) -> bool:
        """Return whether this is an edit or a write-back under a merge rule (`merge/edits.py`)."""
        return (claim := self.claim(column)) is not None and claim.parents is not None

    def is_write_back(self, column: str) -> bool:
        return (claim := self.claim(column)) is not None and claim.is_write_back

    def undoes(self, column: str) -> Ranges | None:
        """Return the writes that an inverse takes out of the value (`merge/inverses.py`), or None if it is none."""
        return None if (claim := self.claim(column)) is None else claim.undoes

    def latest_edits(self, column: str) -> tuple[bytes, ...]:
        """Return the clocks of the latest edits in a write-back, and for any other write its own."""
        claim = self.claim(column)
        return claim.parents if claim and claim.is_write_back and claim.parents else (self.rank[:CLOCK_BYTES],)

    def adds_nothing_to(self, other: Write, column: str) -> bool:
        """Return whether nothing is lost if a concurrent write is shown instead of this one."""
        if column not in self.cells:
            return True
        if self.kind is Kind.ANNOTATION and other.rank in self.included(column):  # it may be a decision to keep `other`
            return not other.is_logged or self.agrees_with(other, column)
        is_edit, other_is_edit = self.is_mergeable(column), other.is_mergeable(column)
        if is_edit and all(each in other.included(column) for each in self.latest_edits(column)):
            return True  # the other has already merged these edits
        if is_edit and other_is_edit:
            return False  # their merge rule decides, even if the values are equal
        if (is_edit or other_is_edit) and isinstance(self.cells[column], int | float):
            return False  # two equal increments both count
        return self.agrees_with(other, column) and not self.counts_beside(other, column)

    def counts_beside(self, other: Write, column: str) -> bool:
        """Return whether both have changed a count, so that neither can stand for the other (`merge/counts.py`)."""
        return self.counts is not None and self.counts.are_separate(self, other, column)

    def included(self, column: str | None) -> Ranges:
        """Return this write and all that it includes in a column."""
        return NOTHING if (claim := self.claim(column)) is None else claim.of(self.rank)

    def agrees_with(self, other: Write, column: str) -> bool:
        """Return whether both are known to give a column the same value."""
        has_values = self.is_logged and other.is_logged and column in self.cells and column in other.cells
        if not (has_values and same_value(self.cells[column], other.cells[column])):
            return False
        # Equal foreign keys can mean two rows, which got that id on different devices.
        ours, theirs = (each.payload.get(parent_name([column])) for each in (self, other))
        return ours is None or theirs is None or ours == theirs


class Clash(NamedTuple):
    """A conflict between `heads` and `rival`, the write that is listed as the other side.

    If `column` is None, `rival` is a delete and `heads` are one author's writes to the row.
    """

    column: str | None
    heads: dict[str, Write]  # by column
    rival: Write

    @property
    def rank(self) -> Rank:
        """The event that identifies the conflict. The rival may change while it is open."""
        return max(each.rank for each in self.heads.values())


class RowHeads:
    """The heads of each column of one row. The column None stands for those that no event names."""

    def __init__(self, writes: Iterable[Write]) -> None:
        self.writes = sorted(writes, key=_RANK, reverse=True)
        self._deletes = [each for each in self.writes if each.kind is Kind.DELETE]
        self._by_column: dict[str, list[Write]] = {}
        self._heads: dict[str | None, list[Write]] = {}
        for write in self.writes:
            # A write belongs to each column that it sets or has a claim about. A claim under None names no column.
            for column in dict.fromkeys([*write.cells, *(write.claims or ())]):
                if column is not None:
                    self._by_column.setdefault(column, []).append(write)
        if self._deletes:  # a delete belongs to the history of every column
            _attach_carriers(reversed(self.writes))
            for each in self._by_column.values():
                each[:] = sorted([*each, *self._deletes], key=_RANK, reverse=True)

    @property
    def columns(self) -> Iterable[str]:
        return self._by_column

    def history(self, column: str | None) -> list[Write]:
        """Return the writes that concern a column, latest first."""
        return self._deletes if column is None else self._by_column.get(column, self._deletes)

    def winner(self, column: str | None) -> Write | None:
        """Return the upsert whose value the cell has, or the delete that has cleared it."""
        return next((each for each in self.history(column) if _can_win(each, column)), None)

    def has_lost_to_upsert(self, column: str, rank: Rank) -> bool:
        """Return whether the cell would show another value than this write's even without the row's deletes."""
        upserts = (each for each in self.history(column) if each.kind is Kind.UPSERT and column in each.cells)
        last, write = next(upserts, None), next((each for each in self.writes if each.rank == rank), None)
        if last is None or write is None or last is write:
            return False
        return last.rank not in write.included(column) and not write.agrees_with(last, column)

    def has_separate_insert(self, site: bytes) -> bool:
        """Return whether a site seems to have inserted its own row under this key, and not edited another's."""
        upserts = [each for each in self.writes if each.kind is not Kind.DELETE and each.cells]
        own = [each for each in upserts if each.site == site]
        for write in own:
            for name in write.cells:
                has_seen_other = any(each.site != site and each.rank in write.included(name) for each in upserts)
                was_seen = any(write.rank in each.included(name) for each in self._deletes)
                if has_seen_other or was_seen:  # then both were writing to one row
                    return False
        # An edit of an unset column includes nothing either, but it shares no column with the row's first write.
        return bool(own) and not own[-1].cells.keys().isdisjoint(upserts[-1].cells)

    def heads(self, column: str | None) -> list[Write]:
        """Return the writes to a column that no other includes, latest first."""
        if column not in self._heads:
            self._heads[column] = list(self._find_heads(column))
        return self._heads[column]

    def _find_heads(self, column: str | None) -> Iterator[Write]:
        """Go from the latest write to the earliest, and yield those that no later one includes."""
        history, included = self.history(column), NOTHING
        for write in history:
            if write.rank not in included:
                yield write
            elif write.kind is Kind.DELETE and write.carrier is None and write.claims is not None:
                # Its carrier may have been compacted. The claim that it has without one covers all of its author's
                # earlier writes in that period (protocol §27.2), which may be too much.
                continue
            if write.claims is None or write is history[-1]:
                return  # a write without ancestry includes all earlier ones
            included |= write.included(column)

    def clashes(self, columns: Container[str]) -> list[Clash]:
        """Return the conflicts about these columns, or about the row's existence."""
        cell_clashes: list[Clash] = []
        against_delete: dict[Write, list[str]] = {}  # the columns in which each write conflicts with a delete
        # KEY_ONLY is the placeholder column of an upsert without cells, which can still conflict with a delete.
        for column in sorted(each for each in self.columns if each in columns or each == KEY_ONLY):
            winner = self.winner(column)
            if winner is None:
                cell_clashes += self._clashes_with_null(column)
                continue
            for loser in self._losers(column, winner):
                if winner.kind is Kind.UPSERT:
                    cell_clashes.append(Clash(column, {column: loser}, self._opposing_write(column, loser, winner)))
                else:  # even a null counts, since the row may live on under another key
                    against_delete.setdefault(loser, []).append(column)
            if winner.kind is Kind.UPSERT and self._is_delete_unseen(column):
                against_delete.setdefault(winner, []).append(column)
        return cell_clashes + [Clash(None, heads, self._opposing_delete(heads)) for heads in _by_author(against_delete)]

    def _clashes_with_null(self, column: str) -> Iterator[Clash]:
        """Yield the conflicts of a cell that no event has written, because an insert omits its nulls.

        Only a value that is marked as having lost to that null counts. Any other has arrived before its winner.
        """
        upserts = [each for each in reversed(self.writes) if each.kind is Kind.UPSERT]
        claims = (each.claim(column) for each in self.heads(column))
        if not upserts or not any(claim and claim.is_deliberate for claim in claims):  # `is_deliberate` is that mark
            return
        # Treat each upsert as a write of null. Users choose a side by its author, so prefer another author's.
        nulls = [Write(each.rank, Kind.UPSERT, {column: None}, each.claims) for each in upserts]
        for loser in self._losers(column, nulls[0]):
            yield Clash(column, {column: loser}, next((each for each in nulls if each.site != loser.site), nulls[0]))

    def revived_by_write_backs(self) -> list[str]:
        """Return a deleted row's cells if it exists only because edits from before the delete were merged after it.

        No user wrote the row after the delete, so the caller deletes it again.
        """
        if not self._deletes:
            return []
        tombstone = self._deletes[0].rank
        later = (each for each in self.writes if each.rank > tombstone and each.kind is Kind.UPSERT)
        edits = [(column, max(each.latest_edits(column))) for each in later for column in each.cells]
        return [column for column, _ in edits] if all(clock < tombstone for _, clock in edits) else []

    def needed(self, clashes: Iterable[Clash]) -> set[Rank]:
        """Return the events from which the same heads and conflicts follow, whatever arrives later."""
        writes = [each for column in (None, *self.columns) for each in (*self.heads(column), self.winner(column))]
        writes += [each.rival for each in clashes]  # the side listed against the heads
        kept = set(filter(None, writes))
        writes += [each for column in self.columns for each in self._indirect_successors(column, kept)]
        writes += [each.carrier for each in writes if each is not None]
        return {each.rank for each in writes if each is not None and each.claims is not None}

    def _indirect_successors(self, column: str, kept: Container[Write]) -> Iterator[Write]:
        """Yield the replaced writes without which one that is `kept` would be a head of the column again.

        There are some only after a fork (protocol §27.7): a write then includes a lost one by the same author, but not
        the writes that the lost one had replaced.
        """
        history, heads = self.history(column), self.heads(column)
        for write in (each for each in history if each in kept and each not in heads):
            if not any(each.claims is None or write.rank in each.included(column) for each in heads):
                successors = (each for each in history if each is not write and write.rank in each.included(column))
                yield from islice(successors, 1)

    def _losers(self, column: str, winner: Write) -> list[Write]:
        """Return the heads whose values are not shown. Of several that are alike, return only the earliest."""
        losers: list[Write] = []
        for head in reversed(self.heads(column)):
            if column == KEY_ONLY and head.kind is Kind.UPSERT and head.payload:
                continue  # it has only internal cells, so no value is lost, and compaction may drop it
            # A loser needs ancestry and a value, so a delete is never one.
            is_candidate = head is not winner and head.claims is not None and column in head.cells
            if is_candidate and not any(head.adds_nothing_to(each, column) for each in (winner, *losers)):
                losers.append(head)
        return losers

    def _opposing_write(self, column: str, loser: Write, winner: Write) -> Write:
        """Return the write to list against a loser: the winner or, if one author wrote both, another's in between.

        Users choose a side by its author, so the two sides should have different ones.
        """
        later = (each for each in self.history(column) if each.rank > loser.rank and _can_win(each, column))
        other = next((each for each in later if each.site != loser.site), winner)
        return winner if other.kind is Kind.DELETE or other.agrees_with(loser, column) else other

    def _opposing_delete(self, heads: Mapping[str, Write]) -> Write:
        """Return the delete to list against these writes: another author's if there is one, or else the latest."""
        column, write = next(iter(heads.items()))
        by_others = (each for each in self.heads(column) if each.kind is Kind.DELETE and each.site != write.site)
        return next(by_others, self._deletes[0])

    def _is_delete_unseen(self, column: str) -> bool:
        """Return whether the row has a delete that no write to this column includes.

        Normally only the last delete counts. But bringing a row back begins with a delete too, so an earlier one also
        counts in two cases:

        - A user chose it over the row (`is_deliberate`).
        - A later delete includes it in its general claim (under None), but not in this column. A repair that brings
          back a deleted parent does this to keep the conflict listed.
        """
        return any(
            each is self._deletes[0] or each.claims[None].is_deliberate or each not in self.heads(None)
            for each in self._deletes
            if each.claims is not None and each in self.heads(column)
        )


def _can_win(write: Write, column: str | None) -> bool:
    """Return whether a write can be a cell's winner, which an annotation cannot."""
    return write.kind is Kind.DELETE or (write.kind is Kind.UPSERT and column in write.cells)


def _attach_carriers(oldest_first: Iterable[Write]) -> None:
    """Give each delete the claims of its author's last annotation, if that is from the same millisecond."""
    annotations: dict[tuple[bytes, int], Write] = {}
    for write in oldest_first:
        moment = write.site, hlc_of_rank(write.rank).physical
        if write.kind is Kind.ANNOTATION:
            annotations[moment] = write
        carrier = annotations.get(moment) if write.kind is Kind.DELETE else None
        if carrier is None or not carrier.claims:
            continue
        claims = dict(carrier.claims)
        # The carrier's cells are lost values. The delete must not include them, or their conflicts would vanish.
        # With `own_after`, it includes only those of its author's writes that follow the carrier.
        for name in carrier.cells:
            claims[name] = msgspec.structs.replace(claims.get(name, claims[None]), own_after=reading_of(carrier.rank))
        write.carrier = carrier
        write.claims = claims


def _by_author(cells: Mapping[Write, list[str]]) -> Iterator[dict[str, Write]]:
    """Join each author's cells into a version of the row. It takes several if the author has two heads in a cell."""
    versions: dict[bytes, list[dict[str, Write]]] = {}
    for write in sorted(cells, key=_RANK, reverse=True):
        author_versions = versions.setdefault(write.site, [{}])
        if not author_versions[-1].keys().isdisjoint(cells[write]):
            author_versions.append({})
        author_versions[-1].update(dict.fromkeys(cells[write], write))
    for author_versions in versions.values():
        yield from author_versions
