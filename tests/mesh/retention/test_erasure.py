"""Erasure of a forgotten row survives crashes and is reported until it completes."""

import os
import shutil
import signal
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from support.engines import PLAIN, Bench
from support.mesh_context import TestTime

from meshnode.errors import BusyError, StoreError
from meshnode.mesh.retention import erasure
from meshnode.mesh.retention.erasure import ERASURE_DUE, erase, forget, resume_erasure

KEY = {"id": "PRIVATE-KEY-of-the-row"}
WORDS = (b"PRIVATE", b"SECRET")
WAIT_MS = 20
POINTS = ("VACUUM", "PRAGMA wal_checkpoint", "DELETE FROM meshnode_meta WHERE name = ?")  # the steps after a forget


class Stopped(BaseException):
    """A simulated crash."""


@pytest.fixture
def bench(tmp_path: Path) -> Bench:
    """A row with long and short values among other rows, so that its text ends up in free pages and free space.

    Only some SQLite builds overwrite deleted data, and not data that moved between pages.
    """
    bench = Bench(tmp_path)
    bench.engine.context.db._connection.execute("PRAGMA secure_delete = OFF")
    bench.engine.register_table(PLAIN)
    bench.time.now_ms = TestTime().now_ms + 100_000
    for number in range(60):
        bench.deliver([bench.event(2, number, {"id": f"r{number}"}, {"a": "filler" * (number % 40)})])
    bench.deliver([bench.event(2, 70, KEY, {"a": "SECRET", "b": "SECRET" * 2000})])
    bench.deliver([bench.event(2, 71, KEY, {"a": "SECRET again"})])
    return bench


def found(bench: Bench) -> list[str]:
    """Return the database, WAL and shared memory files that contain any of the words."""
    files = [each for each in bench.path.parent.iterdir() if each.name.startswith(bench.path.name)]
    assert bench.path in files
    return sorted(each.name for each in files if any(word in each.read_bytes() for word in WORDS))


def due(bench: Bench) -> str | None:
    stage: str | None = bench.read(erasure.erasure_due)
    return stage


@contextmanager
def reading(bench: Bench) -> Iterator[None]:
    """Keep a read snapshot open, as another program might."""
    with closing(sqlite3.connect(bench.path, isolation_level=None)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM meshnode_log").fetchone()
        yield


def forget_row(bench: Bench) -> None:
    forget(bench.engine.context, "main", "t", KEY)


def assert_erased(bench: Bench) -> None:
    assert found(bench) == []
    assert due(bench) is None
    assert ERASURE_DUE not in bench.notices()
    assert bench.get(KEY) is None
    assert bench.sql("PRAGMA integrity_check") == [("ok",)]


@pytest.mark.parametrize("point", POINTS)
def test_an_interrupted_erasure_finishes_after_restart(bench: Bench, point: str) -> None:
    """Copy the files as a power loss would leave them."""
    image = bench.path.with_name("image.db")

    def fault(statement: str) -> None:
        if statement == point:
            for suffix in ("", "-wal"):
                shutil.copy(f"{bench.path}{suffix}", f"{image}{suffix}")
            raise Stopped

    bench.fault = fault
    with pytest.raises(Stopped):
        forget_row(bench)
    bench.fault = lambda _point: None
    bench.engine.close()
    bench.path = image
    assert bool(found(bench)) == (point != POINTS[2])
    bench.reopen()
    assert due(bench) == (erasure.REWRITE if point == "VACUUM" else erasure.EMPTY_WAL)
    resume_erasure(bench.engine.context, WAIT_MS)
    assert_erased(bench)


@pytest.mark.parametrize("point", POINTS)
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")  # the child waits for no other thread
def test_erasure_finishes_after_the_process_is_killed(bench: Bench, point: str) -> None:
    def fault(statement: str) -> None:
        if statement == point:
            os.kill(os.getpid(), signal.SIGKILL)

    bench.engine.close()
    child = os.fork()
    if child == 0:
        bench.fault = fault
        bench.reopen()
        forget_row(bench)
        os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGKILL
    assert bool(found(bench)) == (point != POINTS[2])
    bench.reopen()
    assert due(bench) is not None
    resume_erasure(bench.engine.context, WAIT_MS)
    assert_erased(bench)


def test_the_notice_stays_active_from_restart_to_completion(bench: Bench) -> None:
    def fault(statement: str) -> None:
        if statement == "VACUUM":
            seen.append(ERASURE_DUE in bench.notices())
            if len(seen) == 1:
                raise Stopped

    seen: list[bool] = []
    bench.fault = fault
    with pytest.raises(Stopped):
        forget_row(bench)
    bench.reopen()
    resume_erasure(bench.engine.context, WAIT_MS)
    assert seen == [False, True]
    assert_erased(bench)


def test_a_blocking_reader_is_reported_and_the_file_is_rewritten_once(bench: Bench) -> None:
    """A busy checkpoint leaves the erasure unfinished, but only the WAL step needs a retry."""
    points: list[str] = []
    bench.fault = points.append
    bench.engine.context.db._connection.execute(f"PRAGMA busy_timeout = {WAIT_MS}")
    with reading(bench):
        with pytest.raises(BusyError, match="another program reads"):
            forget_row(bench)
        for _ in range(3):
            with pytest.raises(BusyError):
                resume_erasure(bench.engine.context, WAIT_MS)
        assert due(bench) == erasure.EMPTY_WAL
        assert found(bench)
        notice = bench.notices()[ERASURE_DUE]
        assert "another program reads" in notice.sample
        assert notice.count == 1
    resume_erasure(bench.engine.context, WAIT_MS)
    assert_erased(bench)
    assert points.count("VACUUM") == 1
    assert points.count("PRAGMA wal_checkpoint") == 5
    assert bench.path.with_name(bench.path.name + "-wal").stat().st_size < 25_000  # only the marker's removal


def test_erasure_completes_despite_a_reader_that_outlives_the_process(bench: Bench) -> None:
    bench.engine.context.db._connection.execute(f"PRAGMA busy_timeout = {WAIT_MS}")
    with reading(bench):
        with pytest.raises(BusyError):
            forget_row(bench)
        bench.reopen()
        assert ERASURE_DUE in bench.notices()
    resume_erasure(bench.engine.context, WAIT_MS)
    assert_erased(bench)


def test_another_row_that_is_forgotten_meanwhile_is_erased_as_well(bench: Bench) -> None:
    bench.engine.context.db._connection.execute(f"PRAGMA busy_timeout = {WAIT_MS}")
    bench.deliver([bench.event(2, 80, {"id": "PRIVATE too"}, {"a": "SECRET too"})])
    with reading(bench):
        with pytest.raises(BusyError):
            forget_row(bench)
        with pytest.raises(BusyError):
            forget(bench.engine.context, "main", "t", {"id": "PRIVATE too"})
    resume_erasure(bench.engine.context, WAIT_MS)
    assert_erased(bench)


def test_a_full_disk_is_reported_and_retried(bench: Bench) -> None:
    def full(point: str) -> None:
        if point == "VACUUM":
            raise sqlite3.OperationalError("database or disk is full")

    bench.fault = full
    with pytest.raises(StoreError, match="try again"):
        forget_row(bench)
    assert "disk is full" in bench.notices()[ERASURE_DUE].sample
    bench.fault = lambda _point: None
    assert due(bench) == erasure.REWRITE
    erase(bench.engine.context)
    assert_erased(bench)


def test_nothing_is_rewritten_if_no_erasure_is_due(bench: Bench) -> None:
    points: list[str] = []
    bench.fault = points.append
    resume_erasure(bench.engine.context, WAIT_MS)
    assert "VACUUM" not in points
    assert "PRAGMA wal_checkpoint" not in points
