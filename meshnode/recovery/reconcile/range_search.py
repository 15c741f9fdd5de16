"""Narrow the differences between two sides down to items, then identify and explain them (protocol §15). Pure.

The initiator calls `step` until it returns None, sends one query to its store and the other to the peer, and passes
both answers to `take`. Differing ranges are subdivided until they are small, so traffic grows with the number of
differences and the logarithm of the set size. An answer that does not fit its query raises ProtocolError.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

import msgspec

from meshnode.errors import ProtocolError
from meshnode.limits import COMPARE_NAMED, COMPARE_NAMES_BYTES, COMPARED_BYTES, COMPARED_ITEMS, COMPARED_RANGES
from meshnode.wire import comparison
from meshnode.wire.comparison import ITEM_BYTES, Name, Range, TableTotals, name_bytes
from meshnode.wire.range_tree import DEPTH, subranges, unpack_totals

LISTED: Final = 32  # a range with up to this many items on both sides together is listed, not subdivided


class Query(NamedTuple):
    """A query. An empty one needs no answer."""

    what: str
    of: tuple[Any, ...] = ()


class SearchStep(NamedTuple):
    own: Query
    theirs: Query


class OneSidedItems(msgspec.Struct):
    """The items that only one side has, their identities, and why the other side lacks them."""

    items: dict[bytes, None] = {}
    names: dict[bytes, Name | None] = {}
    why: dict[bytes, int] = {}
    names_bytes: int = 0


class RangeSearch:
    """The initiator's state for one comparison.

    `ours` and `theirs` collect the items that only that side has. `_unnamed`, `_unexplained` and `_to_resend` are pairs
    of queues: our items, then the peer's. Either side may answer only a prefix of a query; the rest stays queued.
    """

    def __init__(self, tables: Sequence[int]) -> None:
        self.own_totals: tuple[TableTotals, ...] = ()
        self.their_totals: tuple[TableTotals, ...] = ()
        self.ours = OneSidedItems()
        self.theirs = OneSidedItems()
        self.left_out = 0  # differing ranges and items beyond the search limits
        self.steps = 0
        self._tables: tuple[int, ...] | None = tuple(tables)  # None once their totals are compared
        self._to_split: deque[Range] = deque()  # differing ranges to subdivide
        self._to_list: deque[tuple[Range, int]] = deque()  # small ranges to list, with the expected size in bytes
        self._listed = 0
        self._unnamed: tuple[deque[bytes], deque[bytes]] = (deque(), deque())
        self._unexplained: tuple[deque[bytes], deque[bytes]] = (deque(), deque())
        self._to_resend: tuple[list[bytes], list[bytes]] = ([], [])
        self._asked: SearchStep | None = None

    # --- Queries.

    def step(self) -> SearchStep | None:
        self._asked = self._next_step()
        self.steps += self._asked is not None
        return self._asked

    def _next_step(self) -> SearchStep | None:
        """Return the next queries for both sides, or None at the end.

        The search narrows from table totals to ranges to single items. It then asks what those are, why the other side
        lacks them and, for a repair, to send them again.
        """
        if self._tables is not None:
            return _ask_both(comparison.TABLES, self._tables)
        if self._to_split:
            return _ask_both(comparison.RANGES, islice(self._to_split, COMPARED_RANGES))
        if self._to_list:
            return _ask_both(comparison.ITEMS, _prefix_that_fits(self._to_list))
        if any(self._unnamed):
            return SearchStep(
                *(Query(comparison.NAMES, tuple(islice(each, COMPARED_RANGES))) for each in self._unnamed)
            )
        if any(self._unexplained):
            ours, theirs = self._unexplained
            return SearchStep(
                Query(comparison.WHY, _names_that_fit(self.theirs, theirs)),
                Query(comparison.WHY, _names_that_fit(self.ours, ours)),
            )
        if any(self._to_resend):
            return SearchStep(*(Query(comparison.AGAIN, tuple(each[:COMPARED_RANGES])) for each in self._to_resend))
        return None

    def request_resend(self, ours: Iterable[bytes], theirs: Iterable[bytes]) -> None:
        self._to_resend[0].extend(ours)
        self._to_resend[1].extend(theirs)

    # --- Answers.

    def take(self, own: tuple[Any, ...], theirs_untrusted: tuple[Any, ...]) -> None:
        """Process both answers to the last step. Only the shape of the peer's entries has been validated."""
        assert self._asked is not None
        asked, self._asked = self._asked, None
        _check_length_untrusted(asked.theirs, theirs_untrusted)
        match asked.own.what:
            case comparison.TABLES:
                self._compare_tables(own, theirs_untrusted)
            case comparison.RANGES:
                self._compare_ranges(own, theirs_untrusted)
            case comparison.ITEMS:
                self._compare_items(own, theirs_untrusted)
            case comparison.NAMES:
                our_unnamed, their_unnamed = self._unnamed
                self.left_out += _store_names(self.ours, asked.own, our_unnamed, own)
                self.left_out += _store_names(self.theirs, asked.theirs, their_unnamed, theirs_untrusted)
                self._queue_why_queries()
            case comparison.WHY:  # each side explains why it lacks the other's items
                our_unexplained, their_unexplained = self._unexplained
                for code in theirs_untrusted:
                    self.ours.why[our_unexplained.popleft()] = code
                for code in own:
                    self.theirs.why[their_unexplained.popleft()] = code
            case comparison.AGAIN:
                for queued, query in zip(self._to_resend, asked, strict=True):
                    del queued[: len(query.of)]

    def _compare_tables(self, own: tuple[TableTotals, ...], theirs: tuple[TableTotals, ...]) -> None:
        self._tables, self.own_totals, self.their_totals = None, own, theirs
        differing = {
            set_no
            for here, there in zip(own, theirs, strict=True)
            for set_no in comparison.SETS
            if here.sets[set_no] != there.sets[set_no]
        }
        self._to_split.extend(Range(each, 0, 0) for each in sorted(differing))

    def _compare_ranges(self, own: tuple[bytes, ...], theirs: tuple[bytes, ...]) -> None:
        """Compare the totals of subranges. One that differs is listed if it is small, and otherwise split again."""
        for ours, response in zip(own, theirs, strict=False):
            children = subranges(self._to_split.popleft())
            for child, here, there in zip(children, unpack_totals(ours), unpack_totals(response), strict=True):
                if here == there:
                    continue
                if self._listed + len(self._to_split) >= COMPARE_NAMED:  # too many to examine, so only count them
                    self.left_out += max(abs(here.size - there.size), 1)
                elif child.depth == DEPTH or here.size + there.size <= LISTED:
                    size_bytes = min(max(here.size, there.size), COMPARED_ITEMS) * ITEM_BYTES
                    self._to_list.append((child, size_bytes))
                    self._listed += 1
                else:
                    self._to_split.append(child)

    def _compare_items(self, own: tuple[bytes, ...], theirs: tuple[bytes, ...]) -> None:
        for ours, response in zip(own, theirs, strict=False):
            self._to_list.popleft()
            here, there = _split_items(ours), _split_items(response)
            self._queue_for_naming(self.ours, 0, [each for each in here if each not in there])
            self._queue_for_naming(self.theirs, 1, [each for each in there if each not in here])

    def _queue_for_naming(self, side: OneSidedItems, which: int, items: Sequence[bytes]) -> None:
        """Queue one side's extra items to be identified, up to the limit. `which` is 0 for us and 1 for the peer."""
        items = [each for each in items if each not in side.items]  # a faulty peer may list an item in two ranges
        room = max(COMPARE_NAMED - len(side.items), 0)
        self.left_out += len(items[room:])
        side.items.update(dict.fromkeys(items[:room]))
        self._unnamed[which].extend(items[:room])

    def _queue_why_queries(self) -> None:
        """Queue the `why` queries once every item is identified.

        An item without a name has changed or gone since the scan, and is skipped.
        """
        if any(self._unnamed):
            return
        for side, waiting in zip((self.ours, self.theirs), self._unexplained, strict=True):
            waiting.extend(each for each in side.items if side.names.get(each) is not None)


def _ask_both(what: str, of: Iterable[Any]) -> SearchStep:
    asked = Query(what, tuple(of))
    return SearchStep(asked, asked)


def _prefix_that_fits[T](sized: Iterable[tuple[T, int]]) -> tuple[T, ...]:
    """Return as many entries as fit in one frame, and at least one. Each comes with its size in bytes."""
    chosen: list[T] = []
    total = 0
    for entry, size in islice(sized, COMPARED_RANGES):
        total += size
        if chosen and total > COMPARED_BYTES:
            break
        chosen.append(entry)
    return tuple(chosen)


def _names_that_fit(side: OneSidedItems, items: Iterable[bytes]) -> tuple[Name, ...]:
    names = (side.names[item] for item in items)
    return _prefix_that_fits((name, name_bytes(name)) for name in names if name is not None)


def _split_items(packed: bytes) -> dict[bytes, None]:
    return dict.fromkeys(packed[at : at + ITEM_BYTES] for at in range(0, len(packed), ITEM_BYTES))


def _store_names(side: OneSidedItems, asked: Query, waiting: deque[bytes], names: Sequence[Name | None]) -> int:
    """Store the answers to a NAMES query and take their items off `waiting`.

    Items beyond the memory limit are removed from `side`. Return their number.
    """
    left_out = 0
    for item, name in zip(asked.of, names, strict=False):
        waiting.popleft()
        size = 0 if name is None else name_bytes(name)
        if side.names_bytes + size > COMPARE_NAMES_BYTES:
            del side.items[item]
            left_out += 1
            continue
        side.names_bytes += size
        side.names[item] = name
    return left_out


def _check_length_untrusted(asked: Query, response: Sequence[Any]) -> None:
    """Check that the answer covers a non-empty prefix of the query, or all of it for `tables`."""
    most = len(asked.of)
    if asked.what == comparison.AGAIN:  # answered by a single count
        most = min(most, 1)
    least = most if asked.what == comparison.TABLES else min(most, 1)
    if not least <= len(response) <= most:
        raise ProtocolError(f"{len(response)} answers to {most} questions for {asked.what}")
