"""A pytest plugin that deselects the tests that cannot run on this platform, since CI forbids skipping."""

import gc
import sys
from functools import cache
from pathlib import Path

import pytest

WINDOWS = sys.platform == "win32"
TESTS = Path(__file__).parents[1]


@cache
def not_portable() -> frozenset[str]:
    """Return the folders, files and tests that are left out on Windows, relative to `tests`."""
    lines = (TESTS / "platforms" / "not_portable.txt").read_text(encoding="utf-8").splitlines()
    return frozenset(line for line in lines if line and not line.startswith("#"))


def can_run(item: pytest.Item) -> bool:
    if not WINDOWS:
        return item.get_closest_marker("windows") is None
    name = item.nodeid.removeprefix("tests/")
    return not_portable().isdisjoint({name, name.partition("[")[0]})


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "windows: deselected on other platforms; `.ci/windows` runs it under Wine")


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    """Ignore whole files before they are imported, because some import POSIX modules."""
    return True if WINDOWS and any(collection_path == TESTS / name for name in not_portable()) else None


def pytest_runtest_logfinish() -> None:
    """Close abandoned databases. Wine keeps every descriptor of a file until its last lock is gone, and runs out."""
    if WINDOWS:
        gc.collect()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if deselected := [item for item in items if not can_run(item)]:
        config.hook.pytest_deselected(items=deselected)
        items[:] = filter(can_run, items)
