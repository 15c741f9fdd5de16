"""A pytest plugin that implements the markers `slow`, `full` and `needs`, and sets the test order and worker count."""

import os
import re
from pathlib import Path
from typing import NoReturn

import pytest

from support.requirements import dev_imports, missing

QUICK = "not slow"
FULL_REASONS = ("platforms", "applications", "variants")
SLOW_FILE = re.compile(rb"^pytestmark = \[?pytest\.mark\.(slow|full|needs)\b", re.MULTILINE)
WORKERS_PER_CORE = 2  # many tests wait for timers, sockets and other processes
MAX_WORKERS = 8  # every worker imports the whole suite
# The first worker gets these, in this order, and idle workers take tests from the end of its queue. So a run ends with
# the simulators' short scenarios, and not with one long test that the other workers wait for.
LONGEST = (
    "tests/sim/test_sim.py",
    "tests/sim/apps/test_random_runs.py",
    "tests/sim/identity/test_random_runs.py",
    "tests/sim/turns/",
    "tests/sim/test_accidents.py",
    "tests/sim/rules/test_rule_runs.py",
    "tests/bench/",
    "tests/node/test_frozen.py",
    "tests/sim/",
)


def has_paths(config: pytest.Config) -> bool:
    return config.args_source is pytest.Config.ArgsSource.ARGS


class SkippedModule(pytest.Module):
    """A test file that cannot be imported, because a module that it needs is missing."""

    def collect(self) -> NoReturn:
        pytest.skip(missing(dev_imports(self.path)))


def start_order(item: pytest.Item) -> int:
    return next((rank for rank, prefix in enumerate(LONGEST) if item.nodeid.startswith(prefix)), len(LONGEST))


def add_full_reason(item: pytest.Item, mark: pytest.Mark) -> None:
    """Check the reason of a `full` mark, and make it a keyword, so that `-k full:variants` selects by it."""
    if len(mark.args) != 1 or mark.args[0] not in FULL_REASONS:
        raise pytest.UsageError(f"{item.nodeid}: `full` takes one reason: {', '.join(FULL_REASONS)}")
    item.extra_keyword_matches.add(f"full:{mark.args[0]}")


def pytest_configure(config: pytest.Config) -> None:
    """Select the quick tests, unless the command line has paths, `-m` or `-k`."""
    if not (has_paths(config) or config.option.markexpr or config.option.keyword):
        config.option.markexpr = QUICK


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave out the tests of real applications unless they are named, and do not import slow files in a quick run."""
    if config.option.markexpr == QUICK and collection_path.match("test_*.py"):
        return True if SLOW_FILE.search(collection_path.read_bytes()) or dev_imports(collection_path) else None
    return True if collection_path == Path(__file__).parents[1] / "applications" else None


def pytest_pycollect_makemodule(module_path: Path, parent: pytest.Collector) -> pytest.Module | None:
    return SkippedModule.from_parent(parent, path=module_path) if missing(dev_imports(module_path)) else None


def pytest_report_header(config: pytest.Config) -> list[str]:
    return (
        ["quick tests only; for the others, install `.[dev]` and run `pytest -m slow`"]
        if config.option.markexpr == QUICK
        else []
    )


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Use no workers for a single file, so that it starts at once and `-s` works."""
    if has_paths(config) and len(config.args) == 1 and not os.path.isdir(config.args[0]):
        return 0
    return min(WORKERS_PER_CORE * (os.cpu_count() or 1), MAX_WORKERS)


@pytest.hookimpl(tryfirst=True)  # before `-m` is applied
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Order the tests, add the implied `slow` marks, and skip the tests whose requirements are not met."""
    items.sort(key=start_order)
    for item in items:
        requirements = [name for mark in item.iter_markers("needs") for name in mark.args] + dev_imports(item.path)
        for mark in item.iter_markers("full"):
            add_full_reason(item, mark)
        if requirements or item.get_closest_marker("full"):
            item.add_marker(pytest.mark.slow)
        if reason := missing(requirements):
            item.add_marker(pytest.mark.skip(reason=reason))
