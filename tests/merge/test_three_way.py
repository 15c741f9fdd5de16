"""Three-way merges keep both edits or report a conflict."""

import json
import os
import random
from collections import Counter

import pytest

from meshnode.merge.rules import CONFLICT, merge_values
from meshnode.model.schema_records import MergeRule

EXAMPLES = {
    "text": [
        ("one\ntwo\n", "ONE\ntwo\n", "one\nTWO\n", "ONE\nTWO\n"),
        ("a", "a\nb", "a\nc", "a\nc\nb"),
        ("a", "a\r\nb", "a\r\nc", "a\r\nc\r\nb"),
        ("a\n", "a\n\nb\n", "a\n\nc\n", "a\n\nc\n\nb\n"),
        (None, "b", "c", "c\nb"),
        ("meet Ann at noon", "meet Bob at noon", "meet Ann at six", "meet Bob at six"),
        ("buy", "buy milk", "buy eggs", "buy eggs milk"),
        ("[ ] milk\n", "[x] milk\n", "[ ] eggs\n[ ] milk\n", "[ ] eggs\n[x] milk\n"),
        ("[ ] milk\n", "[x] milk\n", "[ ] eggs\n", CONFLICT),
        ("pay them 100", "pay them 150", "pay them 200", CONFLICT),
        ("pay them 1.00", "pay them 2.00", "pay them 1.50", CONFLICT),
        ("a\nb\nc", "a\nc", "a\nb too\nc", CONFLICT),
        ("x\nx\nx\n", "x\nx\n", "y\nx\nx\n", CONFLICT),
        ("m\na\nb\nc\nd\n", "a\nb\nm\nc\nd\n", "a\nb\nc\nd\nm\n", CONFLICT),
        ("a\n", "a\nb\n", "A\nb\n", CONFLICT),
        ("a", None, "b", CONFLICT),
        (b"a", b"b", b"c", CONFLICT),
    ],
    "sum": [
        (10, 13, 12, 15),
        (10, 11, 11, 12),
        (None, 0.1, 0.2, 0.3),
        (0, 2**62, 2**62, CONFLICT),
        (0, 1e308, 1e308, CONFLICT),
        (1, None, 2, CONFLICT),
        ("1", "2", "2", CONFLICT),
    ],
    "set": [
        ('["old"]', '["old","work"]', '["family"]', '["family","work"]'),
        (None, "[1]", "[true]", "[true,1]"),
        ("[]", '[{"a":1,"b":2}]', '[ {"b":2,"a":1} ]', '[ {"b":2,"a":1} ]'),
        ("[1]", "[1,1]", "[1,2]", CONFLICT),
        ("[]", "{}", "[1]", CONFLICT),
        ("[]", "[NaN]", "[1]", CONFLICT),
        ("[]", '["\\ud800"]', "[1]", CONFLICT),
        ("[]", "[" * 50_000, "[1]", CONFLICT),
    ],
    "json": [
        ("{}", '{"a":{"x":1.10}}', '{"a":{"y":1e999}}', '{"a":{"y":1e999,"x":1.10}}'),
        ('{"a":1}', "{}", '{"a":1,"b":null}', '{"b":null}'),
        ('{"a":{"x":1}}', "{}", '{"a":{"x":2}}', CONFLICT),
        ('{"a":[]}', '{"a":[1]}', '{"a":[2]}', CONFLICT),
        ("{}", '{"a":1,"a":2}', '{"b":1}', CONFLICT),
    ],
    "latest": [(1, 2, 1, 1)],
}


def merge(rule, *values):
    return merge_values(MergeRule(rule), *values)


@pytest.fixture
def rng():
    return random.Random(os.environ.get("MESHNODE_SEED", "1"))


@pytest.mark.parametrize("rule", EXAMPLES)
def test_examples(rule):
    for ancestor, edit, winner, expected in EXAMPLES[rule]:
        assert merge(rule, ancestor, edit, winner) == expected, (ancestor, edit, winner)
        assert (merge(rule, ancestor, winner, edit) is CONFLICT) == (expected is CONFLICT)


def edited(rng, items, side):
    items = list(items)
    for number in range(rng.randint(1, 3)):
        at = rng.randint(0, len(items))
        items[at : at + rng.randint(0, 1)] = [f"{side}{number}"] * rng.randint(0, 1)
    return items


@pytest.mark.parametrize("separator", ["\n", "\r\n", "\n\n", " "])
def test_no_line_or_word_is_lost_doubled_or_reordered(rng, separator):
    merges = 0
    for _ in range(300):
        old = [f"o{number}" for number in range(rng.randint(4, 15))]
        one, other = edited(rng, old, "a"), edited(rng, old, "b")
        if (text := merge("text", *map(separator.join, (old, one, other)))) is not CONFLICT:
            merged, merges = text.split(), merges + 1
            assert sorted(merged) == sorted({*one} & {*other} | {*one, *other} - {*old})
            for side in (one, other):
                assert [each for each in merged if each in side] == [each for each in side if each in merged]
    assert merges > 150


def test_repeated_lines_are_deleted_no_more_and_no_less_than_the_sides_did(rng):
    merges = 0
    for _ in range(1000):
        old = rng.choices("xyz", k=10)
        versions = (old, edited(rng, old, "a"), edited(rng, old, "b"))
        if (text := merge("text", *map("\n".join, versions))) is not CONFLICT:
            (before, one, other, merged), merges = map(Counter, (*versions, text.split())), merges + 1
            for line in before | one | other | merged:
                both = one[line] + other[line] - before[line]
                assert both <= merged[line] <= max(both, min(one[line], other[line]))
    assert merges > 400


def test_sets_and_objects_get_the_changes_of_both_sides(rng):
    for _ in range(300):
        old, one, other = versions = [rng.sample("abcdef", rng.randint(0, 6)) for _ in range(3)]
        expected = sorted({*one} & {*other} | {*one, *other} - {*old})
        assert sorted(json.loads(merge("set", *map(json.dumps, versions)))) == expected
        objects = (json.dumps({"inner": dict.fromkeys(each, 1)}) for each in versions)
        assert json.loads(merge("json", *objects)) == {"inner": dict.fromkeys(expected, 1)}


def test_sums_are_exact_in_any_order(rng):
    start, *edits = (rng.randint(-(2**55), 2**55) for _ in range(30))
    total = start
    for edit in rng.sample(edits, len(edits)):
        total = merge("sum", start, edit, total)
    assert total == start + sum(edit - start for edit in edits)


def test_a_megabyte_merges_unless_comparing_it_would_take_quadratic_time():
    body = "".join(f"{number % 200:049}\n" for number in range(20_000))
    assert merge("text", body, f"a\n{body}", f"{body}b\n") == f"a\n{body}b\n"
    assert merge("text", body, f"a\n{body}c\n", f"{body}b\n") is CONFLICT
