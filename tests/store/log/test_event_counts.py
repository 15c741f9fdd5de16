"""The maintained event counts match a full count of the log after any change."""

import random
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.engines import PLAIN, Bench

from meshnode.errors import StoreError
from meshnode.model.hlc import Hlc
from meshnode.store.delivery import backlog
from meshnode.store.delivery.outbound_stream import Outbound, Stream
from meshnode.store.log import event_counts, event_log
from meshnode.store.sqlite import migrations
from meshnode.store.sqlite.database import Database, Tx
from meshnode.store.sqlite.formats import MIGRATIONS
from meshnode.store.sqlite.reader import Reader

RECOUNT = "SELECT position >> ?, site_no, table_no, count(*), sum(state = 2) FROM meshnode_log GROUP BY 1, 2, 3"
KEPT = "SELECT * FROM meshnode_log_counts WHERE events > 0 ORDER BY 1, 2, 3"


def assert_counted(bench: Bench) -> None:
    recounted = bench.sql(f"{RECOUNT} ORDER BY 1, 2, 3", event_counts.CHUNK_BITS)
    assert bench.sql(KEPT) == recounted
    assert bench.read(event_counts.total) == sum(row[3] for row in recounted)


def test_counts_follow_appends_and_removals(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.engine.register_table(PLAIN)
    bench.deliver([bench.event(2, number, {"id": number % 3}, {"a": number}) for number in range(1, 20)])
    bench.deliver([bench.event(3, number, {"id": number}, {}, table="later") for number in range(1, 5)])
    bench.deliver([bench.event(3, 30, {"id": 1, "more": 2}, {"a": 1})])  # names no row: counts as unresolved or dropped
    assert_counted(bench)
    with bench.engine.context.transaction() as tx:
        event_log.remove(tx, [2, 3])
        event_log.set_states(tx, event_log.UNRESOLVED, [4, 5])
        event_log.set_states(tx, event_log.APPLIED, [5])
    assert_counted(bench)
    assert bench.sql("SELECT sum(unresolved) FROM meshnode_log_counts") == [(1,)]


def test_rolled_back_events_are_not_counted(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.engine.register_table(PLAIN)
    bench.deliver([bench.event(2, 1, {"id": 1}, {"a": 1})])

    def fault(point: str) -> None:
        if point == "COMMIT":
            raise StoreError("stopped")

    bench.fault = fault
    with pytest.raises(StoreError):
        bench.deliver([bench.event(2, 2, {"id": 1}, {"a": 2})])
    bench.fault = lambda _point: None
    bench.deliver([bench.event(2, 3, {"id": 1}, {"a": 3})])
    assert_counted(bench)
    assert bench.engine.context.outcomes.drain_verdict_counts().total() == 2


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_backlog_matches_a_full_count_of_the_log(tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_counts, "CHUNK_BITS", 3)
    rng = random.Random(seed)
    bench = Bench(tmp_path)
    with closing(sqlite3.connect(bench.path)) as connection:  # counted in smaller chunks
        for name, text in connection.execute("SELECT name, sql FROM sqlite_master WHERE type = 'trigger'").fetchall():
            connection.execute(f"DROP TRIGGER {name}")
            connection.execute(text.replace(">> 13", ">> 3"))
    for name in ("t", "u"):
        bench.engine.register_table(replace(PLAIN, name=name))
    for number in range(1, 90):
        site, table = rng.choice((1, 2, 3)), rng.choice(("t", "u", "later"))
        bench.deliver([bench.event(site, number, {"id": number % 5}, {"a": number}, table=table)])
    with bench.engine.context.transaction() as tx:
        event_log.set_states(tx, event_log.UNRESOLVED, rng.sample(range(1, 89), 9))
        event_log.remove(tx, rng.sample(range(1, 89), 9))
    own = bench.read(backlog.own_number)
    peer = bench.sql("SELECT no, site FROM meshnode_sites WHERE no <> ?", own)[0]
    for _ in range(20):
        at = Outbound(b"", cursor=rng.randrange(90), offer_cursor=rng.randrange(90))
        found = bench.read(_open(Stream(peer[1], peer[0], "p"), at))
        others = at.offer_cursor
        recounted = bench.sql(
            "SELECT count(*) FROM meshnode_log WHERE position > iif(site_no = ?, ?, ?) AND site_no <> ? AND state <> 2"
            " AND table_no <> (SELECT no FROM meshnode_tables WHERE name = 'u')",
            *(own, at.cursor, others, peer[0]),
        )
        assert found == (recounted[0][0], 0)


def _open(stream: Stream, at: Outbound) -> Callable[[Tx], tuple[int, int]]:
    return lambda tx: backlog.count_undelivered(tx, stream, at, lambda _schema, table: table != "u", 0)


def test_migration_counts_existing_events_once(tmp_path: Path) -> None:
    path = tmp_path / "old.db"
    database = Database(path, sqlite=sqlite3)
    with database.transaction() as tx:
        for script in MIGRATIONS[:3]:
            for statement in filter(str.strip, script.split(";\n")):
                tx.execute(statement)
        tx.execute("INSERT INTO meshnode_meta (name, value) VALUES ('format', 3)")
        rows = [(at, 1 + at % 2, 0, 0, at, 7, 2 if at % 5 == 0 else 0, b"") for at in range(1, 20_001)]
        tx.executemany("INSERT INTO meshnode_log VALUES (?, ?, ?, ?, ?, ?, ?, ?)", rows)
    with database.transaction() as tx:
        migrations.migrate(tx)
    database.close()
    with closing(Reader(path, sqlite=sqlite3)) as reader, reader.snapshot() as tx:
        assert event_counts.total(tx) == 20_000
        parts = event_counts.parts_after(tx, 9_000, 1, of_author=False)
        expected = sum(1 for at in range(9_001, 20_001) if at % 2 and at % 5)
        assert parts == [event_counts.GroupCount(7, 2, expected)]


def test_eviction_updates_the_counts(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.engine.register_table(PLAIN)
    bench.deliver([bench.event(2, number, {"id": 1}, {"a": number}) for number in range(1, 9)])
    bench.engine.set_horizon("main", "t", Hlc(bench.time.now_ms + 10, 0))
    bench.deliver([bench.event(2, 5, {"id": 2}, {"a": 1})])
    assert_counted(bench)
