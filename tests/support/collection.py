"""A pytest plugin that lowers the CPU cost of collecting the suite, which every worker does."""

import gc
import sys
from collections.abc import Generator

import pytest

YOUNG_OBJECTS = 10_000  # allocations between garbage collections; a single test would cause dozens by default


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the collected suite out of garbage collections, whose pauses would run into the tests' short timeouts."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(YOUNG_OBJECTS)
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, object, object]:
    """Let one worker at a time import a test file, so that the first compiles it and the others load its bytecode."""
    if sys.platform == "win32" or not isinstance(collector, pytest.Module):
        return (yield)
    import fcntl

    with collector.path.open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)
