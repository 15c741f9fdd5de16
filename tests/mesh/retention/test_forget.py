"""Forgetting a row removes it from all database files and keeps it from returning."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.engines import PLAIN, Bench
from support.mesh_context import TestTime
from support.records import site_key

from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.delivery import outbox
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.engine.schema.registry import TableSpec
from meshnode.errors import BusyError, NotFoundError, StoreError, UsageError
from meshnode.mesh.retention.erasure import forget, unforget
from meshnode.store.delivery import inbound
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.log import held, removed_ranges
from meshnode.wire.stream_state import PATH, AdoptEpoch

NOW = TestTime().now_ms
KEY = {"id": "PRIVATE-KEY-of-the-row"}
WORDS = ("PRIVATE", "SECRET")


@pytest.fixture
def bench(tmp_path: Path) -> Bench:
    bench = Bench(tmp_path)
    bench.engine.register_table(PLAIN)
    bench.time.now_ms = NOW + 100_000
    return bench


def found(bench: Bench) -> list[str]:
    """Return the database files that contain any of the words."""
    files = [each for each in bench.path.parent.iterdir() if each.name.startswith(bench.path.name)]
    assert bench.path in files
    return sorted(each.name for each in files if any(word.encode() in each.read_bytes() for word in WORDS))


def row_with_a_past(bench: Bench) -> None:
    """Write, update, delete and recreate a row with long and short values, among many other rows."""
    for number in range(0, 300, 3):
        bench.deliver([bench.event(2, number, {"id": f"r{number}"}, {"a": "filler" * (number % 40)})])
        if number == 99:
            bench.deliver([bench.event(2, number + 1, KEY, {"a": "SECRET one", "b": "SECRET" * 2000})])
        if number == 198:
            bench.deliver(
                [bench.event(2, number + 1, KEY, {"a": "SECRET two"}), bench.event(3, 5, KEY, {"c": "SECRET"})]
            )
    bench.deliver([bench.event(2, 400, KEY, None)])
    bench.deliver(
        [bench.event(2, 410, KEY, {"a": "SECRET three"}), bench.event(2, 411, KEY, {"zzz": "SECRET unknown"})]
    )
    bench.engine.write([LocalChange("main", "t", KEY, {"b": "SECRET four"})])


def test_no_file_contains_the_forgotten_text(bench: Bench) -> None:
    row_with_a_past(bench)
    others = {key: row for key, row in bench.rows().items() if row.key != KEY}
    assert found(bench)
    assert forget(bench.engine.context, "main", "t", KEY) == 7
    assert found(bench) == []
    assert bench.get(KEY) is None
    assert bench.rows() == others
    assert bench.sql("PRAGMA integrity_check") == [("ok",)]
    bench.reopen()
    assert found(bench) == []


def test_the_receipts_stay_and_the_positions_are_recorded(bench: Bench) -> None:
    event = bench.event(2, 10, KEY, {"a": "SECRET"})
    bench.deliver([event, bench.event(2, 11, {"id": "other"}, {"a": 1})])
    forget(bench.engine.context, "main", "t", KEY)
    assert bench.sql("SELECT event_id FROM meshnode_receipts") == [(event.event_id,)]
    assert bench.read(lambda tx: [removed_ranges.is_recorded(tx, position) for position in (1, 2)]) == [True, False]


def test_later_events_are_acknowledged_and_not_kept(bench: Bench) -> None:
    bench.deliver([bench.event(2, 10, KEY, {"a": "SECRET"})])
    forget(bench.engine.context, "main", "t", KEY)
    again = [bench.event(2, 10, KEY, {"a": "SECRET"}), bench.event(2, 20, KEY, {"a": "SECRET later"})]
    assert bench.deliver(again) == ["dropped:forgotten"] * 2
    bench.reopen()
    assert bench.deliver(again) == ["dropped:forgotten"] * 2
    assert found(bench) == []
    assert bench.get(KEY) is None
    with pytest.raises(UsageError, match="forgotten"):
        bench.engine.write([LocalChange("main", "t", KEY, {"a": 1})])


def test_unforget_accepts_the_row_and_requests_its_history(bench: Bench) -> None:
    event = bench.event(2, 10, KEY, {"a": "back"})
    bench.deliver([event])
    context = bench.engine.context
    with context.transaction() as tx:
        stream = Stream(site_key(2).site, context.sites.number(tx, site_key(2).site), PATH)
        inbound.adopt_epoch(tx, stream, AdoptEpoch(bytes(8), 1, 1))
    with pytest.raises(NotFoundError):
        unforget(context, "main", "t", KEY)
    forget(context, "main", "t", KEY)
    assert unforget(context, "main", "t", KEY) == 1
    assert len(bench.read(lambda tx: inbound.requests(tx, stream))) == 1
    assert bench.deliver([event]) == ["applied"]
    assert bench.get(KEY) == {"a": "back"}


def test_a_frame_in_flight_is_discarded(bench: Bench) -> None:
    """The staged frame contains the row, so the stream starts a new epoch without it."""
    bench.deliver([bench.event(1, 10, KEY, {"a": "SECRET"}), bench.event(1, 11, {"id": "other"}, {"a": 1})])
    context, peer = bench.engine.context, site_key(3).site
    opened = outbox.open_epoch(context, peer, PATH, expected=None, at=outbox.GENESIS)
    assert opened is not None
    first = stage(bench, peer, opened.epoch)
    assert len(first) == 1
    assert b"SECRET" in first[0]
    forget(context, "main", "t", KEY)
    assert found(bench) == []
    ((epoch,),) = bench.sql("SELECT epoch FROM meshnode_outbound")
    assert epoch != opened.epoch
    (frame,) = stage(bench, peer, epoch)
    assert b"other" in frame
    assert b"PRIVATE" not in frame


def stage(bench: Bench, peer: bytes, epoch: bytes) -> list[bytes]:
    advanced = outbox.advance(
        bench.engine.context,
        peer,
        PATH,
        epoch=epoch,
        settled=[],
        known_no=0,
        room=8,
        retry=False,
        watermarks=False,
        offered=PeerFilter(),
    )
    assert advanced is not None
    return [each.cbor for each in advanced.frames]


def test_notices_and_changes_no_longer_mention_the_row(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.time.now_ms = NOW + 100_000
    bench.sql("CREATE TABLE t (id TEXT PRIMARY KEY NOT NULL, a, b NOT NULL)")
    bench.engine.register_table(TableSpec("main", "t"))
    bench.deliver([bench.event(2, 10, KEY, {"a": "SECRET"})])
    assert "PRIVATE" in bench.notices()["withheld"].sample
    forget(bench.engine.context, "main", "t", KEY)
    assert found(bench) == []
    bench.deliver([bench.event(2, 20, {"id": "x"}, {"b": 1})])
    forget(bench.engine.context, "main", "t", {"id": "x"})
    assert [(each.change.op, each.key) for each in bench.changes()] == [("forget", {})]


def test_held_events_are_removed_too(bench: Bench) -> None:
    bench.deliver([bench.event(2, 10, KEY, {"a": "SECRET"})])
    bench.sql("ALTER TABLE t RENAME TO away")
    assert bench.deliver([bench.event(2, 20, KEY, {"a": "SECRET held"})]) == ["held"]
    bench.sql("ALTER TABLE away RENAME TO t")
    forget(bench.engine.context, "main", "t", KEY)
    assert found(bench) == []
    assert bench.read(lambda tx: held.held_bytes(tx, 2)) == 0


def test_an_invalid_key_is_rejected(bench: Bench) -> None:
    with pytest.raises(UsageError, match="exactly the columns id"):
        forget(bench.engine.context, "main", "t", {"id": "x", "more": 1})


def test_a_row_that_was_never_here_can_be_forgotten(bench: Bench) -> None:
    assert forget(bench.engine.context, "main", "t", KEY) == 0
    assert bench.deliver([bench.event(2, 10, KEY, {"a": "SECRET"})]) == ["dropped:forgotten"]
    assert found(bench) == []


def test_a_trigger_that_keeps_the_row_is_an_error_and_nothing_is_forgotten(bench: Bench) -> None:
    bench.deliver([bench.event(2, 10, KEY, {"a": 1})])
    bench.sql("CREATE TRIGGER keep BEFORE DELETE ON t BEGIN SELECT RAISE(ABORT, 'never'); END")
    with pytest.raises(UsageError, match="never"):
        forget(bench.engine.context, "main", "t", KEY)
    assert bench.get(KEY) == {"a": 1}
    assert bench.deliver([bench.event(2, 11, KEY, {"a": 2})]) == ["applied"]


def test_a_failed_erasure_is_reported_and_retried(bench: Bench) -> None:
    bench.deliver([bench.event(2, 10, KEY, {"a": "SECRET"})])

    def fail(point: str) -> None:
        if point == "VACUUM":
            raise sqlite3.OperationalError("database or disk is full")

    bench.fault = fail
    with pytest.raises(StoreError, match="try again"):
        forget(bench.engine.context, "main", "t", KEY)
    bench.fault = lambda _point: None
    assert bench.get(KEY) is None
    assert found(bench)
    assert forget(bench.engine.context, "main", "t", KEY) == 0
    assert found(bench) == []


def test_a_blocking_reader_is_reported(bench: Bench) -> None:
    bench.deliver([bench.event(2, 10, KEY, {"a": "SECRET"})])
    bench.engine.context.db._connection.execute("PRAGMA busy_timeout = 50")
    with closing(sqlite3.connect(bench.path, isolation_level=None)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM meshnode_log").fetchone()
        with pytest.raises(BusyError, match="another program reads"):
            forget(bench.engine.context, "main", "t", KEY)
    assert forget(bench.engine.context, "main", "t", KEY) == 0
    assert found(bench) == []


def test_a_row_left_in_sql_by_the_application_is_not_adopted_again(bench: Bench) -> None:
    forget(bench.engine.context, "main", "t", KEY)
    bench.sql("INSERT INTO t (id, a) VALUES (?, 1)", KEY["id"])
    bench.sql("INSERT INTO t (id, a) VALUES ('other', 1)")
    bench.engine.register_table(PLAIN)
    assert [row.key for row in bench.rows().values()] == [{"id": "other"}]
