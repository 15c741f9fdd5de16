"""Group commit: queued jobs share a transaction, complete after it commits, and fail independently."""

import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from support.engines import PLAIN, Bench

from meshnode.engine.apply.local_changes import LocalChange
from meshnode.errors import CorruptStateError, StoreError, UsageError
from meshnode.store.sqlite.writer import Job


@pytest.fixture
def bench(tmp_path: Path) -> Bench:
    bench = Bench(tmp_path)
    bench.engine.register_table(PLAIN)
    bench.engine.follow_schema()
    return bench


def put(bench: Bench, key: int, column: str = "a") -> Job:
    return Job(lambda: bench.engine.write([LocalChange("main", "t", {"id": key}, {column: 1})]), joinable=True)


def run(bench: Bench, jobs: list[Job]) -> list[Any]:
    """Run jobs as the writer does, and return each job's key or error type."""
    waiting = iter(jobs)
    for first in waiting:
        bench.engine.run_group(first, waiting)
    return [type(error) if (error := job.future.exception(0)) else job.future.result()[0].key["id"] for job in jobs]


def kept(bench: Bench) -> list[int]:
    """Return the table's keys, asserting that the log and the change feed contain each once."""
    keys = [key for (key,) in bench.sql("SELECT id FROM t ORDER BY id")]
    assert [change.key["id"] for change in bench.changes()] == keys
    assert bench.sql("SELECT position FROM meshnode_log ORDER BY 1") == [(at + 1,) for at in range(len(keys))]
    return keys


def test_jobs_share_one_commit_and_complete_after_it(bench: Bench) -> None:
    jobs = [put(bench, key) for key in range(3)]
    answered: list[bool] = []
    bench.fault = lambda point: answered.extend(job.future.done() for job in jobs if point == "COMMIT")
    assert run(bench, jobs) == kept(bench) == [0, 1, 2]
    assert answered == [False] * 3


@pytest.mark.parametrize("wrong", range(3))
def test_a_failing_job_does_not_affect_the_others(bench: Bench, wrong: int) -> None:
    jobs = [put(bench, key, "absent" if key == wrong else "a") for key in range(3)]
    assert run(bench, jobs) == [UsageError if key == wrong else key for key in range(3)]
    assert kept(bench) == [key for key in range(3) if key != wrong]


@pytest.mark.parametrize("wrong", range(3))
def test_a_rollback_trigger_affects_only_its_own_row(bench: Bench, wrong: int) -> None:
    bench.sql(f"CREATE TRIGGER no BEFORE INSERT ON t WHEN NEW.id = {wrong} BEGIN SELECT RAISE(ROLLBACK, 'no'); END")
    assert run(bench, [put(bench, key) for key in range(3)]) == [
        UsageError if key == wrong else key for key in range(3)
    ]
    assert kept(bench) == [key for key in range(3) if key != wrong]


@pytest.mark.parametrize("place", range(3))
def test_work_committed_before_a_job_raises_is_not_repeated(bench: Bench, place: int) -> None:
    """For example, acks settle even if the rest of the stream is unreadable."""

    def commit_and_raise() -> None:
        put(bench, place).work()
        raise CorruptStateError("unreadable")

    jobs = [Job(commit_and_raise, joinable=True) if key == place else put(bench, key) for key in range(3)]
    assert run(bench, jobs) == [CorruptStateError if key == place else key for key in range(3)]
    assert kept(bench) == [0, 1, 2]


def failing(statements: list[str], numbers: range) -> Callable[[str], None]:
    def fault(point: str) -> None:
        statements.append(point)
        if len(statements) in numbers:
            raise sqlite3.OperationalError("database or disk is full")

    return fault


@pytest.mark.parametrize("lasts", [1, 10_000])
def test_after_a_disk_failure_exactly_the_successful_jobs_are_stored(bench: Bench, lasts: int) -> None:
    told: list[Any] = []
    for number in range(1, 1000):
        statements: list[str] = []
        bench.fault = failing(statements, range(number, number + lasts))
        told += run(bench, [put(bench, 3 * number + at) for at in range(3)])
        if len(statements) < number:
            break
    assert StoreError in {base for each in told if isinstance(each, type) for base in each.__mro__}
    assert kept(bench) == [each for each in told if isinstance(each, int)]
