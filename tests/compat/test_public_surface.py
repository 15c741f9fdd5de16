"""Everything that a program could use in the last release is still there. Additions need no change to the snapshot."""

import json
from pathlib import Path

import pytest

from compat.builds import DATA, LAST_RELEASE, ROOT, python


def breaks(old, new):
    """Yield each item or fact that is gone, and each requirement that is new."""
    for item, facts in old.items():
        if item not in new:
            yield f"{item}: removed"
            continue
        yield from (f"{item}: lost {fact}" for fact in facts if fact not in new[item] and not is_requirement(fact))
        yield from (f"{item}: now {fact}" for fact in new[item] if fact not in facts and is_requirement(fact))


def is_requirement(fact):
    return fact.startswith("requires ")


@pytest.mark.slow
def test_the_released_surface_is_kept():
    released = json.loads((DATA / f"surface-{LAST_RELEASE}.json").read_text())
    current = json.loads(python(ROOT, Path(__file__).with_name("surface.py")))
    assert list(breaks(released, current)) == []


def test_removals_and_new_requirements_count_as_breaks():
    old = {"f": ["a", "requires a"], "g": ["a"], "h": []}
    new = {"f": ["a", "a=1", "b"], "g": ["b", "requires b"], "i": ["requires a"]}
    assert list(breaks(old, new)) == ["g: lost a", "g: now requires b", "h: removed"]
