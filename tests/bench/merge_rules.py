"""Measure the CPU time of merging two edits of a value of about 1 MB."""

import json
import random
import time

from meshnode.merge.rules import CONFLICT, merge_values
from meshnode.model.schema_records import MergeRule


def versions(parts, changes):
    """Return a text and two edits, each of which changes other parts of it."""
    places = random.Random(1).sample(range(len(parts)), 2 * changes)
    sides = (set(), set(places[:changes]), set(places[changes:]))
    return ["".join(f"new{at} {part}" if at in side else part for at, part in enumerate(parts)) for side in sides]


def cases():
    prose = [f"Paragraph {at:05} of a long note, with some words.\n\n" for at in range(20_000)]
    for name, parts in {
        "prose": prose,
        "one repeated line": ["the same line again\n"] * 50_000,
        "200 repeated lines": [f"line {at % 200:04}\n" for at in range(100_000)],
        "short lines": [f"{at:x}\n" for at in range(180_000)],
        "empty lines": ["\n"] * 1_000_000,
        "one line": [f"word{at:05} " for at in range(100_000)],
    }.items():
        for changes in (1, 20, 2000):
            yield f"{name}, {changes} changed", MergeRule.TEXT, versions(parts, changes)
    names = [f"n{at}" for at in range(99_000)]
    sides = (names, names[1:], [*names, "new"])
    yield "array", MergeRule.SET, [json.dumps(side) for side in sides]
    yield "object", MergeRule.JSON, [json.dumps(dict.fromkeys(side, 1)) for side in sides]


if __name__ == "__main__":
    for name, rule, values in cases():
        began = time.process_time()
        outcome = "conflict" if merge_values(rule, *values) is CONFLICT else "merged"
        print(f"{name:36}{outcome:10}{time.process_time() - began:.2f} s")
