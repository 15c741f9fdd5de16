"""Everything that a program could use in a release is still there. Additions need no change to the snapshots."""

import importlib
import json
from pathlib import Path
from pkgutil import resolve_name

import pytest

from compat.builds import DATA, ROOT, python


@pytest.fixture
def released(release):
    return json.loads((DATA / f"surface-{release}.json").read_text())


@pytest.fixture(scope="module")
def current():
    return json.loads(python(ROOT, Path(__file__).with_name("surface.py")))


def imports(surface):
    return {item: facts for item, facts in surface.items() if item.startswith("import ")}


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
def test_the_released_surface_is_kept(released, current):
    movable = imports(released)
    assert list(breaks({item: facts for item, facts in released.items() if item not in movable}, current)) == []


def test_names_can_be_imported_from_the_modules_that_defined_them(released):
    for item, (module,) in imports(released).items():
        name = item.removeprefix("import ")
        assert getattr(importlib.import_module(module), name.rpartition(".")[2]) is resolve_name(f"meshnode.{name}")


def test_removals_and_new_requirements_count_as_breaks():
    old = {"f": ["a", "requires a"], "g": ["a"], "h": []}
    new = {"f": ["a", "a=1", "b"], "g": ["b", "requires b"], "i": ["requires a"]}
    assert list(breaks(old, new)) == ["g: lost a", "g: now requires b", "h: removed"]
