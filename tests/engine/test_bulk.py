"""What is done for many events at once is what doing it for one after the other gives."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from functools import reduce
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.engines import PLAIN, Bench

from meshnode.model.hlc import U64_MAX, Hlc, observe, observe_all
from meshnode.store import bulk
from meshnode.store.database import Tx, no_fault

CLOCKS = st.builds(Hlc, st.integers(0, 4), st.integers(0, 3) | st.integers(U64_MAX - 3, U64_MAX))


@given(CLOCKS, st.lists(CLOCKS, max_size=6), st.integers(0, 5))
def test_clocks_are_observed_together_as_one_by_one(last: Hlc, remotes: list[Hlc], now_ms: int) -> None:
    assert observe_all(last, remotes, now_ms) == reduce(lambda clock, each: observe(clock, each, now_ms), remotes, last)


@pytest.mark.parametrize("count", [0, 1, 3, 16, 127, 128, 277])
def test_every_row_is_inserted_once_and_in_order(count: int) -> None:
    rows = [(number, str(number)) for number in range(count)]
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("CREATE TABLE t (a, b)")
        bulk.insert(Tx(connection, no_fault), "INSERT INTO t", rows)
        assert connection.execute("SELECT * FROM t ORDER BY rowid").fetchall() == rows


def test_each_change_tells_the_old_values_of_its_own_row_in_few_statements(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.engine.register_table(PLAIN)
    keys = [key for number in range(100) for key in (number, str(number), str(number).encode())]
    bench.deliver([bench.event(2, at, {"id": key}, {"a": repr(key)}) for at, key in enumerate(keys)])
    bench.sql("DELETE FROM t WHERE id = 7")
    statements: list[str] = []
    bench.fault = statements.append
    bench.deliver([bench.event(2, 1000 + at, {"id": key}, {"a": 0}) for at, key in enumerate(keys)])
    told = {each.key["id"]: each.change.old for each in bench.changes(since=len(keys))}
    assert told == {key: {} if key == 7 else {"a": repr(key)} for key in keys}
    statements.clear()
    bench.deliver([bench.event(2, 2000 + at, {"id": key}, {"a": 1}) for at, key in enumerate(keys)])
    assert len(statements) < 50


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
