"""Batched operations give the same results as processing events one at a time."""

import sqlite3
from contextlib import closing
from functools import reduce
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.engines import PLAIN, Bench

from meshnode.engine.schema.registry import TableSpec
from meshnode.model.hlc import U64_MAX, Hlc, observe, observe_all
from meshnode.store.sqlite import bulk
from meshnode.store.sqlite.database import Tx, no_fault

CLOCKS = st.builds(Hlc, st.integers(0, 4), st.integers(0, 3) | st.integers(U64_MAX - 3, U64_MAX))


@given(CLOCKS, st.lists(CLOCKS, max_size=6), st.integers(0, 5))
def test_observe_all_matches_repeated_observe(last: Hlc, remotes: list[Hlc], now_ms: int) -> None:
    assert observe_all(last, remotes, now_ms) == reduce(lambda clock, each: observe(clock, each, now_ms), remotes, last)


@pytest.mark.parametrize("count", [0, 1, 3, 16, 127, 128, 277])
def test_every_row_is_inserted_once_and_in_order(count: int) -> None:
    rows = [(number, str(number)) for number in range(count)]
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("CREATE TABLE t (a, b)")
        bulk.insert(Tx(connection, no_fault), "INSERT INTO t", rows)
        assert connection.execute("SELECT * FROM t ORDER BY rowid").fetchall() == rows


def test_each_change_has_the_old_values_of_its_own_row(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.engine.register_table(PLAIN)
    keys = [key for number in range(100) for key in (number, str(number), str(number).encode())]
    bench.deliver([bench.event(2, at, {"id": key}, {"a": repr(key)}) for at, key in enumerate(keys)])
    bench.sql("DELETE FROM t WHERE id = 7")
    bench.deliver([bench.event(2, 1000 + at, {"id": key}, {"a": 0}) for at, key in enumerate(keys)])
    told = {each.key["id"]: each.change.old for each in bench.changes(since=len(keys))}
    assert told == {key: {} if key == 7 else {"a": repr(key)} for key in keys}


def test_a_backlog_below_a_live_event_is_not_looked_up_event_by_event(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.engine.register_table(PLAIN)
    events = [bench.event(2, at, {"id": at}, {"a": 1}) for at in range(300)]
    bench.deliver([events[0], events[150], events[299]])
    statements: list[str] = []
    bench.fault = statements.append
    verdicts = bench.deliver([*events, events[298]])
    assert [at for at, verdict in enumerate(verdicts) if verdict != "applied"] == [0, 150, 299, 300]
    assert len(statements) < 50
    assert "hlc-reuse" not in bench.notices()


@pytest.mark.parametrize("column", ["physical", "logical"])
@pytest.mark.parametrize("damage", ["'x'", "{} + 0.5"])
def test_a_damaged_clock_does_not_block_other_events(tmp_path: Path, column: str, damage: str) -> None:
    bench = Bench(tmp_path)
    bench.engine.register_table(PLAIN)
    events = [bench.event(2, at, {"id": at}, {"a": 1}) for at in range(3)]
    bench.deliver(events[1:])
    bench.sql(f"UPDATE meshnode_log SET {column} = {damage.format(column)} WHERE position = 1")
    bench.reopen()
    assert bench.deliver(events) == ["applied", "applied", "duplicate"]


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 8, 128])
def test_stale_statistics_do_not_cause_full_table_scans(tmp_path: Path, count: int) -> None:
    bench = Bench(tmp_path)
    bench.sql("CREATE TABLE t (id TEXT PRIMARY KEY, a)")
    bench.engine.register_table(TableSpec("main", "t"))
    bench.deliver([bench.event(2, 0, {"id": "0"}, {"a": 0})])
    bench.sql("ANALYZE")
    bench.reopen()
    bench.deliver([bench.event(2, at, {"id": str(at)}, {"a": 0}) for at in range(1, 2000)])
    steps: list[None] = []
    bench.engine.context.db._connection.set_progress_handler(lambda: steps.append(None), 1)
    bench.deliver([bench.event(2, 5000 + at, {"id": str(at)}, {"a": 1}) for at in range(count)])
    assert len(steps) < 1000 + 300 * count


def test_no_statement_keeps_copies_of_many_large_rows() -> None:
    statements: list[str] = []
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("CREATE TABLE t (a, b)")
        bulk.insert(Tx(connection, statements.append), "INSERT INTO t", [(1, bytes(100_000))] * 16)
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (16,)
    assert set(statements) == {"INSERT INTO t VALUES (?, ?)"}
