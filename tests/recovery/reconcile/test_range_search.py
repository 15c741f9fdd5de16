"""The range search is exact, exchanges little, and is bounded against a lying peer (protocol §15)."""

import math
import random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.compared import SetSide, narrowed, tree_of

from meshnode.errors import ProtocolError
from meshnode.limits import COMPARE_NAMED, COMPARE_NAMES_BYTES, MIB
from meshnode.recovery.reconcile.range_search import RangeSearch
from meshnode.wire import comparison as words
from meshnode.wire.comparison import ITEM_BYTES, EventName, Range, TableTotals, Total
from meshnode.wire.range_tree import CHILDREN_BYTES, DEPTH, FANOUT, RangeTree, pack_total, subranges, unpack_totals

BYTES_EACH = 900  # per difference and per halving of the set: one tree level and one list
BYTES_FIRST = 4_000  # fixed overhead


def items(seed: int, count: int) -> list[bytes]:
    return [random.Random(f"{seed} {number}").randbytes(ITEM_BYTES) for number in range(count)]


@pytest.mark.slow
@given(st.integers(0, 2**32), st.integers(0, 400), st.integers(0, 40), st.integers(0, 40))
@settings(max_examples=12, deadline=None)
def test_the_difference_of_any_two_sets_is_found_exactly(seed: int, both: int, ours: int, theirs: int) -> None:
    every = items(seed, both + ours + theirs)
    own, other = every[: both + ours], every[:both] + every[both + ours :]
    narrowing, exchanged = narrowed(SetSide(own), SetSide(other))
    assert set(narrowing.ours.items) == set(own) - set(other)
    assert set(narrowing.theirs.items) == set(other) - set(own)
    assert set(narrowing.ours.names) == set(narrowing.ours.why) == set(narrowing.ours.items)
    assert narrowing.left_out == 0
    halvings = math.log2(len(every) + 2)
    assert exchanged.bytes <= BYTES_FIRST + BYTES_EACH * (ours + theirs) * halvings


@pytest.mark.slow
@pytest.mark.parametrize("differing", [0, 1, 30])
def test_traffic_grows_with_the_differences_not_the_sets(differing: int) -> None:
    sizes = {}
    for count in (1_000, 16_000):
        every = items(differing, count)
        _, exchanged = narrowed(SetSide(every), SetSide(every[differing:]))
        sizes[count] = exchanged.bytes
    assert sizes[16_000] <= sizes[1_000] + BYTES_EACH * differing * 4
    assert differing or sizes[16_000] < 300


def test_items_with_a_common_prefix_are_distinguished() -> None:
    same = [b"\xab\xcd" + random.Random(each).randbytes(14) for each in range(200)]
    narrowing, _ = narrowed(SetSide(same[:-1]), SetSide(same[1:]))
    assert (list(narrowing.ours.items), list(narrowing.theirs.items)) == ([same[0]], [same[-1]])


@pytest.mark.slow
def test_differences_beyond_the_limit_are_counted() -> None:
    narrowing, _ = narrowed(SetSide(items(1, 5_000)), SetSide([]))
    assert 0 < len(narrowing.ours.items) <= COMPARE_NAMED
    assert narrowing.left_out > 0


def test_the_empty_tree_equals_a_tree_built_from_no_items() -> None:
    one, other = RangeTree.empty(), tree_of([])
    ranges = [Range(0, 0, 0), *subranges(Range(0, 0, 0)), Range(0, DEPTH, FANOUT**DEPTH - 1)]
    assert [one.total(each) for each in ranges] == [other.total(each) for each in ranges]
    assert unpack_totals(one.children(Range(0, 0, 0))) == [Total(0, bytes(ITEM_BYTES))] * FANOUT


def at_ranges() -> RangeSearch:
    """Return a search that is requesting its first ranges."""
    narrowing = RangeSearch([0])
    narrowing.step()
    empty = Total(0, bytes(ITEM_BYTES))
    some = Total(1, b"x" * ITEM_BYTES)
    narrowing.take((TableTotals((empty,) * 3, 0, 0),), (TableTotals((some, empty, empty), 0, 0),))
    assert narrowing.step() is not None
    return narrowing


@pytest.mark.parametrize("answer", [(), (bytes(CHILDREN_BYTES),) * 2], ids=["too few", "too many"])
def test_a_mismatched_response_is_a_protocol_error(answer: tuple[bytes, ...]) -> None:
    with pytest.raises(ProtocolError):
        at_ranges().take((bytes(CHILDREN_BYTES),), answer)


def test_the_search_ends_even_if_every_range_differs() -> None:
    """The peer returns random sums. Search work, memory and requests all stay bounded."""
    chance = random.Random(1)

    def lie(what: str, of: tuple[Any, ...]) -> tuple[Any, ...]:
        some = Total(2**40, chance.randbytes(ITEM_BYTES))
        match what:
            case words.TABLES:
                return (TableTotals((some,) * 3, 0, 0),)
            case words.RANGES:
                one = b"".join((2**40).to_bytes(8, "big") + chance.randbytes(ITEM_BYTES) for _ in range(FANOUT))
                return tuple(one for _ in of)
            case words.ITEMS:
                return tuple(chance.randbytes(ITEM_BYTES * 64) for _ in of)
            case words.NAMES:
                return tuple(None for _ in of)
        return tuple(0 for _ in of)

    narrowing, own = RangeSearch([0]), SetSide([])
    while (step := narrowing.step()) is not None:
        narrowing.take(own.answer(step.own) if step.own.of else (), lie(*step.theirs))
        assert narrowing.steps < 2_000
    assert len(narrowing.theirs.items) <= COMPARE_NAMED
    assert narrowing.left_out > 0


def test_repeated_items_and_huge_names_use_bounded_memory() -> None:
    key, same = bytes(MIB), [random.Random(each).randbytes(ITEM_BYTES) for each in range(64)]
    some = Total(1, b"x" * ITEM_BYTES)

    def lie(what: str, of: tuple[Any, ...]) -> tuple[Any, ...]:
        match what:
            case words.TABLES:
                return (TableTotals((some,) * 3, 0, 0),)
            case words.RANGES:
                return tuple(pack_total(some) * FANOUT for _ in of)
            case words.ITEMS:
                return tuple(b"".join(same) for _ in of)
            case words.NAMES:
                return (EventName(words.EVENTS, 0, bytes(16), 1, 0, bytes(32), key, (), words.DELIVERED),)
        return tuple(words.UNEXPLAINED for _ in of)

    narrowing, own = RangeSearch([0]), SetSide([])
    while (step := narrowing.step()) is not None:
        narrowing.take(own.answer(step.own) if step.own.of else (), lie(*step.theirs))
    assert 0 < len(narrowing.theirs.items) < COMPARE_NAMES_BYTES // MIB
    assert narrowing.steps < 200
    assert narrowing.left_out > 0
