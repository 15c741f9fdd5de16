"""Three-way merges keep both edits or report a conflict."""

import json
import os
import random
from collections import Counter

import pytest
from support.edited_notes import STYLES, Author, mistake

from meshnode.merge.rules import CONFLICT, merge_values
from meshnode.merge.text import merge_text
from meshnode.model.schema_records import MergeRule

EXAMPLES = {
    "text": [
        ("one\ntwo\n", "ONE\ntwo\n", "one\nTWO\n", "ONE\nTWO\n"),
        ("a", "a\nb", "a\nc", "a\nc\nb"),
        ("a", "a\r\nb", "a\r\nc", "a\r\nc\r\nb"),
        ("a\n", "a\n\nb\n", "a\n\nc\n", "a\n\nc\n\nb\n"),
        (None, "b", "c", "c\nb"),
        ("meet Ann at noon", "meet Bob at noon", "meet Ann at six", "meet Bob at six"),
        ("buy", "buy milk", "buy eggs", CONFLICT),
        ("[ ] milk\n", "[x] milk\n", "[ ] eggs\n[ ] milk\n", "[ ] eggs\n[x] milk\n"),
        ("[ ] milk\n", "[x] milk\n", "[ ] eggs\n", CONFLICT),
        ("pay them 100", "pay them 150", "pay them 200", CONFLICT),
        ("pay them 1.00", "pay them 2.00", "pay them 1.50", CONFLICT),
        ("a\nb\nc", "a\nc", "a\nb too\nc", CONFLICT),
        ("x\nx\nx\n", "x\nx\n", "y\nx\nx\n", CONFLICT),
        ("m\na\nb\nc\nd\n", "a\nb\nm\nc\nd\n", "a\nb\nc\nd\nm\n", CONFLICT),
        ("a\n", "a\nb\n", "A\nb\n", "A\nb\n"),
        ("Transfer EUR today", "Transfer 100 EUR today", "Transfer 250 EUR today", CONFLICT),
        (
            "1. [ ] Call Ann\n2. [ ] Call Bob",
            "1. [x] Call Ann\n2. [ ] Call Bob",
            "1. [ ] Call Bob\n2. [ ] Call Ann",
            "1. [ ] Call Bob\n2. [x] Call Ann",
        ),
        ("- [ ] Call the dentist", "- [x] Call the dentist", "- [ ] Call the plumber", CONFLICT),
        ("- [ ] milk", "- [x] milk", "- [ ] oat milk", "- [x] oat milk"),
        ("1. a\n2. b", "1. c\n2. a\n3. b", "1. a\n2. b\n3. d", "1. c\n2. a\n3. b\n4. d"),
        ("# A\na\n\n# B\nb\n", "# A\na\nc\n\n# B\nb\n", "# B\nb\n\n# A\na\n", "# B\nb\n\n# A\na\nc\n"),
        ("# A\na\n\n# B\nb\n", "# A\na\n\n# B\nb\nc\n", "# A\na\n", CONFLICT),
        (
            "Mon\n- [ ] gym\nTue\n- [ ] gym",
            "Mon\n- [x] gym\nTue\n- [ ] gym",
            "Tue\n- [ ] gym\nMon\n- [ ] gym",
            "Tue\n- [ ] gym\nMon\n- [x] gym",
        ),
        ("- a\n- b", "- a\n  - step\n- b", "- a\n- c\n- b", "- a\n  - step\n- c\n- b"),
        ("- a", "- a\n- b", "# Title\n- a", "# Title\n- a\n- b"),
        ("[ ] a\n[ ] b\n", "[ ] a\n[x] b\n[ ] c\n", "[ ] a\n[x] b\n", "[ ] a\n[x] b\n[ ] c\n"),
        ("milk\nbread\n", "milk\r\nbread\r\ntea\r\n", "oat milk\nbread\n", "oat milk\r\nbread\r\ntea\r\n"),
        (
            "We met at noon today.",
            "We met at six today.\n\nMore.",
            "They met at noon today.",
            "They met at six today.\n\nMore.",
        ),
        (
            "今天天气很好。晚上回家吃饭。",
            "今天天气不错。晚上回家吃饭。",
            "今天天气很好。晚上出去吃饭。",
            "今天天气不错。晚上出去吃饭。",
        ),
        ("我们一共付一百五十元。", "我们一共付二百五十元。", "我们一共付一百八十元。", CONFLICT),
        ("* Mon\n** a", "* Mon\n** a\n** b", "* Mon\n** a\n* Tue\n** c", "* Mon\n** a\n** b\n* Tue\n** c"),
        ("* TODO a", "* DONE a\nwhy", "* TODO a\n* TODO b", "* DONE a\nwhy\n* TODO b"),
        ("# A\n* TODO a", "# A\n* TODO a\n* b", "# A\n* TODO a\n# B\n* c", "# A\n* TODO a\n* b\n# B\n* c"),
        ("Mon:\na", "Mon:\na\nb", "Mon:\na\nTue:\nc", "Mon:\na\nb\nTue:\nc"),
        ("月\n・卵", "月\n・卵\n・米", "月\n・卵\n火\n・茶", "月\n・卵\n・米\n火\n・茶"),
        ("Mon\na", "Mon\na\nb", "Mon\na\nc\n\nTue\nd", "Mon\na\nb\nc\n\nTue\nd"),
        ("Mon\na", "Mon\na\nb", "Mon\na\n\nTue\nb", CONFLICT),
        ("Mon\na\n\nTue\nb", "Mon\na", "Mon\na\n\nTue\nb\nc", CONFLICT),
        ("# Mon\n- gym", "# Mon\n- gym at six", "# Mon\n- gym done\n# Tue\n- gym", CONFLICT),
        ("# Mon", "# Mon\n# Wed\n- gym", "# Mon\n# Tue\n- gym", "# Mon\n# Tue\n- gym\n# Wed\n- gym"),
        ("# Mon\n- gym", "# Mon", "# Mon\n# Tue\n- gym", CONFLICT),
        ("- a\n- b", "- milk\n- a\n- b", "- a\n- b\n- milk", CONFLICT),
        ("buy milk @shop", "x 2026-01-01 buy milk @shop", "buy eggs @shop", CONFLICT),
        (
            "[ ] 駅前の店で明日の朝までに牛乳を買う",
            "[x] 駅前の店で明日の朝までに牛乳を買う",
            "[ ] 駅前の店で明日の朝までに豆腐を買う",
            CONFLICT,
        ),
        ("| a | 1 |", "| a | 1 |\n| b | 2 |", "| a | Ann | 1 |", CONFLICT),
        ("| eggs | 6 |", "| eggs | 12 |", "| eggs   | 6   |", "| eggs   | 12 |"),
        (
            "we meet at the\nold mill by the river",
            "we meet at the\nmill by the river",
            "we meet at the old\nmill by the river",
            CONFLICT,
        ),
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
        ("[1.0,2]", "[1,2,3]", "[2]", "[2,3]"),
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
        ('{"z": 1.0, "t": 0}', '{"z":1,"t":2}', '{"z": 1.5, "t": 0}', '{"z":1.5,"t":2}'),
        ('{"a":1}', '{"a":true}', '{"a":2}', CONFLICT),
        ('{"a":1}', '{"a":1e99999999999999999999}', '{"a":2}', CONFLICT),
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


@pytest.mark.parametrize(("rule", "example"), [(rule, each) for rule in EXAMPLES for each in EXAMPLES[rule]])
def test_examples(rule, example):
    ancestor, edit, winner, expected = example
    assert merge(rule, ancestor, edit, winner) == expected
    assert (merge(rule, ancestor, winner, edit) is CONFLICT) == (expected is CONFLICT)


def edited(rng, items, side):
    items = list(items)
    for number in range(rng.randint(1, 3)):
        at = rng.randint(0, len(items))
        items[at : at + rng.randint(0, 1)] = [f"{side}{number}"] * rng.randint(0, 1)
    return items


@pytest.mark.slow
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


@pytest.mark.slow
@pytest.mark.parametrize("style", STYLES)
def test_edits_of_lines_with_hidden_identities_land_where_they_were_meant_or_conflict(rng, style):
    merges = 0
    for _ in range(150):
        author = Author(rng, style)
        old = author.note()
        sides = author.edited(old), author.edited(old)
        texts = [author.text(each) for each in (old, sides[0][0], sides[1][0])]
        if (text := merge("text", *texts)) is not CONFLICT:
            assert mistake(old, sides, text) is None, texts
            merges += 1
    assert merges > 95


def test_a_new_heading_gains_no_blank_line_after_the_other_sides_item():
    old = "# A\n\n- one\n\n\n# C\n"
    with_item, with_heading = "# A\n\n- one\n\n- two\n\n# C\n", "# A\n\n- one\n\n\n# B\n\n\n# C\n"
    assert "- two\n\n# B\n" in merge_text(old, with_item, with_heading)


@pytest.mark.slow
def test_a_text_that_only_one_side_has_changed_comes_out_exactly(rng):
    pieces = ["a", "b c", "1. ", "2) ", "- ", "# ", "[x] ", "  ", "\t", "\n", "\n", "\n\n", "\0", "字"]
    for _ in range(500):
        old, new = ("".join([*rng.choices(pieces, k=rng.randint(0, 12)), "z", rng.choice(pieces)]) for _ in range(2))
        assert merge_text(old, new, old) == merge_text(old, old, new) == new


@pytest.mark.slow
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
        objects = (json.dumps({"inner": dict.fromkeys(each, True)}) for each in versions)
        assert json.loads(merge("json", *objects)) == {"inner": dict.fromkeys(expected, True)}


def test_sums_are_exact_in_any_order(rng):
    start, *edits = (rng.randint(-(2**55), 2**55) for _ in range(30))
    total = start
    for edit in rng.sample(edits, len(edits)):
        total = merge("sum", start, edit, total)
    assert total == start + sum(edit - start for edit in edits)


@pytest.mark.slow
def test_a_megabyte_merges_unless_comparing_it_would_take_quadratic_time():
    body = "".join(f"{number % 200:049}\n" for number in range(20_000))
    assert merge("text", body, f"a\n{body}", f"{body}b\n") == f"a\n{body}b\n"
    assert merge("text", body, f"a\n{body}c\n", f"{body}b\n") is CONFLICT
