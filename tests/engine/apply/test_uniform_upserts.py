"""Merging uniform events in bulk leaves the same database as merging each row by itself."""

import random
from collections import Counter
from contextlib import closing
from unittest.mock import patch

import pytest
from support.engines import MemoryBench

from meshnode.engine.apply import materialize, uniform_upserts
from meshnode.engine.schema.registry import TableSpec
from meshnode.store.tables.table_writer import TableWriter

pytestmark = pytest.mark.slow

SHAPES = (
    "(id TEXT PRIMARY KEY, a, b, c)",
    "(id TEXT PRIMARY KEY, c REAL, b NOT NULL DEFAULT 7, a TEXT) WITHOUT ROWID",
    "(id TEXT PRIMARY KEY, a CHECK (a IS NOT 2.5), b, c NOT NULL DEFAULT 0)",
    "(id TEXT PRIMARY KEY, a ANY, b TEXT, c ANY) STRICT",
)
VALUES = (None, 2.5, b"bytes", "x" * 5000, *[1, 1.0, True, "text"] * 6)


def outcome(seed):
    chooser = random.Random(seed)
    with closing(MemoryBench()) as bench:
        bench.sql(f"CREATE TABLE t {SHAPES[seed % len(SHAPES)]}")
        bench.engine.register_table(TableSpec("main", "t"))
        for turn in range(12):
            names, site = chooser.choice(("abc", "abc", "abc", "ab", "c", "az", "")), chooser.randrange(1, 4)
            start, events = 100 * (turn - chooser.choice((0, 0, 3))) + turn, []
            for at in range(chooser.randrange(1, 6)):
                columns = {name: chooser.choice(VALUES) for name in names}
                key = {"id": str(chooser.randrange(12))}
                events.append(bench.event(site, start + 13 * at, key, chooser.choice((None, *[columns] * 30))))
            chooser.shuffle(events)
            bench.deliver_verified(events)
            if chooser.random() < 0.2:  # an application deletes a row behind the node's back
                bench.sql("DELETE FROM t WHERE id = ?", str(chooser.randrange(12)))
        tables = bench.sql("SELECT name FROM sqlite_master WHERE type = 'table'")
        return {name: repr(bench.sql(f"SELECT * FROM {name}")) for (name,) in tables}


def test_both_ways_leave_the_same_database(monkeypatch):
    monkeypatch.setattr(uniform_upserts, "FEWEST_ROWS", 1)
    write_uniform, written = TableWriter.write_uniform, Counter()

    def counted(*arguments):
        written[result := write_uniform(*arguments)] += 1
        return result

    monkeypatch.setattr(TableWriter, "write_uniform", counted)
    for seed in range(24):
        in_bulk = outcome(seed)
        with patch.object(materialize, "find_uniform", return_value=None):
            assert outcome(seed) == in_bulk, seed
    assert written[True] > 100
    assert written[False] > 5
