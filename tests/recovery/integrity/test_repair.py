"""`check --repair` restores tampered state from the log and changes nothing else."""

import sqlite3
from collections.abc import Callable
from pathlib import Path

import pytest
from support.engines import PLAIN, Bench
from support.mesh_context import TestTime
from support.pair import NOTES, Node, Wire, mesh, settle

from meshnode.engine.delivery.batch_cache import BatchCache
from meshnode.merge.rows import RowState
from meshnode.model.hlc import Hlc
from meshnode.recovery.integrity.check import check_store
from meshnode.recovery.integrity.findings import Findings
from meshnode.recovery.integrity.repair import RepairJob
from meshnode.store.sqlite.stored_events import pack
from meshnode.store.tables import shapes


def checked(bench: Bench) -> Findings:
    found: Findings = bench.read(check_store, sqlite3, bench.membership.key_of)
    return found


def mend(bench: Bench) -> Findings:
    """Repair in rounds, as the node does, until nothing repairable remains."""
    found = checked(bench)
    for _ in range(3):
        if found.repairable:
            mending = RepairJob(bench.engine.context, found.repairable)
            while mending.step():
                pass
            found = checked(bench)
    return found


@pytest.fixture
def bench(tmp_path: Path) -> Bench:
    """Rows of every kind: live, deleted, written by two, cleared, held."""
    bench = Bench(tmp_path)
    bench.engine.register_table(PLAIN)
    bench.deliver([bench.event(2, 1, {"id": 1}, {"a": 1, "b": "x"}), bench.event(3, 2, {"id": 1}, {"b": "y", "z": 1})])
    bench.deliver([bench.event(2, 3, {"id": 2}, {"a": 1}), bench.event(2, 4, {"id": 2}, None)])
    bench.deliver([bench.event(2, 5, {"id": 3}, None), bench.event(3, 6, {"id": 3}, {"c": b"c"})])
    bench.deliver([bench.event(3, 7, {"id": 3}, {"c": 1}, table="absent")])
    return bench


def contents(bench: Bench) -> list[object]:
    return [
        bench.sql("SELECT * FROM t ORDER BY id"),
        bench.sql("SELECT * FROM meshnode_rows ORDER BY 1, 2"),
        bench.sql("SELECT * FROM meshnode_log ORDER BY 1"),
        bench.sql("SELECT * FROM meshnode_log_counts WHERE events > 0 ORDER BY 1, 2, 3"),
        bench.sql("SELECT * FROM meshnode_held WHERE events > 0 ORDER BY 1, 2"),
        bench.sql("SELECT name, value FROM meshnode_meta WHERE name IN ('next_position', 'clock') ORDER BY 1"),
    ]


BY_HAND: dict[str, Callable[[Bench], object]] = {
    "nothing": lambda b: None,
    "value": lambda b: b.sql("UPDATE t SET a = 2 WHERE id = 1"),
    "value type": lambda b: b.sql("UPDATE t SET a = 1.0 WHERE id = 1"),
    "value nobody wrote": lambda b: b.sql("UPDATE t SET c = 7 WHERE id = 1"),
    "row gone": lambda b: b.sql("DELETE FROM t WHERE id = 3"),
    "row back": lambda b: b.sql("INSERT INTO t (id) VALUES (2)"),
    "clocks gone": lambda b: b.sql("DELETE FROM meshnode_rows WHERE reason IS NULL"),
    "clocks unreadable": lambda b: b.sql("UPDATE meshnode_rows SET state = x'c1'"),
    "clocks": lambda b: b.sql("UPDATE meshnode_rows SET state = ?", RowState(b"\xff" * 64).pack()),
    "event's clock": lambda b: b.sql("UPDATE meshnode_log SET logical = 9 WHERE position = 1"),
    "event's table": lambda b: b.sql("UPDATE meshnode_log SET table_no = 9 WHERE position = 7"),
    "position": lambda b: b.sql("UPDATE meshnode_meta SET value = 3 WHERE name = 'next_position'"),
    "clock": lambda b: b.sql("UPDATE meshnode_meta SET value = zeroblob(16) WHERE name = 'clock'"),
    "meter": lambda b: b.sql("UPDATE meshnode_held SET events = 5"),
    "counters": lambda b: b.sql("UPDATE meshnode_log_counts SET events = events + 3, unresolved = 1"),
    "counters gone": lambda b: b.sql("DELETE FROM meshnode_log_counts"),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", BY_HAND)
def test_tampered_state_is_restored_from_the_log(bench: Bench, kind: str) -> None:
    before = contents(bench)
    BY_HAND[kind](bench)
    assert (checked(bench).count > 0) == (kind != "nothing")
    assert mend(bench).differences == []
    assert contents(bench) == before
    assert ("mended" in bench.notices()) == (kind != "nothing")


def test_subscribers_see_repaired_rows(bench: Bench) -> None:
    seen = bench.changes()[-1].seq
    bench.sql("UPDATE t SET a = 2, b = 'z' WHERE id = 1")
    mend(bench)
    (change,) = bench.changes(seen)
    assert (change.change.op, change.change.values) == ("upsert", {"a": 1, "b": "y"})


def test_rows_below_a_horizon_stay_as_they_are(bench: Bench) -> None:
    bench.engine.set_horizon("main", "t", Hlc(TestTime().now_ms + 100, 0))
    bench.deliver([bench.event(3, 200, {"id": 1}, {"b": "new"})])
    bench.sql("UPDATE t SET a = 2, b = 'z' WHERE id = 1")
    mend(bench)
    assert bench.sql("SELECT * FROM t WHERE id = 1") == [(1, 2, "new", None)]  # the original `a` is unrecoverable


def test_a_dropped_table_is_not_recreated(bench: Bench) -> None:
    bench.sql("DROP TABLE t")
    assert [each.where for each in mend(bench).differences] == ["table"]


def test_repair_restarts_after_a_trigger_rolls_back_a_step(bench: Bench) -> None:
    bench.sql("UPDATE t SET a = 2 WHERE id = 1")
    bench.sql("DELETE FROM t WHERE id = 3")
    bench.sql("CREATE TRIGGER no BEFORE UPDATE ON t WHEN new.b = 'y' BEGIN SELECT RAISE(ROLLBACK, 'no'); END")
    mend(bench)
    assert bench.sql("SELECT id FROM t") == [(3,)]  # the other row is reported as withheld
    assert "withheld" in bench.notices()


# --- events that the log has lost


def devices(folder: Path, count: int) -> list[Node]:
    nodes = mesh(folder, count)
    for node in nodes:
        with node.context.transaction() as tx:
            destination = node.context.destination(tx, node.context.tables.entry(tx, *NOTES))
            assert destination is not None
            shapes.write_shape(tx, destination.no, shapes.shape_of(destination))
    return nodes


def look(node: Node) -> Findings:
    with node.context.transaction() as tx:
        return check_store(tx, sqlite3, node.context.membership.key_of)


def repair(node: Node) -> None:
    mending = RepairJob(node.context, look(node).repairable)
    while mending.step():
        pass
    node.ask()
    node.grew()


LOST: dict[str, str] = {
    "gone": "DELETE FROM meshnode_log WHERE event = ?",
    "damaged": "UPDATE meshnode_log SET event = CAST(substr(event, 1, length(event) - 20) AS BLOB) WHERE event = ?",
    "forged": "UPDATE meshnode_log SET event = substr(event, 1, length(event) - 1) || x'00' WHERE event = ?",
}


@pytest.mark.slow
@pytest.mark.parametrize("how", LOST)
@pytest.mark.parametrize("whose", ["its own", "another's"])
def test_a_lost_event_is_refetched_and_its_stream_resumes(tmp_path: Path, how: str, whose: str) -> None:
    first, second, third = devices(tmp_path, 3)
    wire = Wire(first, second)
    written = [(first if whose == "another's" else second).write("row", title) for title in ("old", "new")]
    wire.settle()
    event = written[-1]
    second.query(LOST[how], pack(event.data))
    second.context.cache(BatchCache).log_changed()  # or the intact event would be sent from memory

    onward = Wire(second, third)
    onward.settle()
    assert "new" not in third.rows().values()
    assert any("check --repair" in notice.text for notice in second.notices) or how == "forged"
    repair(second)
    settle([wire, onward])
    second.time.now_ms += 60_000
    for each in (wire.left, wire.right, onward.left, onward.right):
        each.timer()
    settle([wire, onward])
    assert third.rows() == second.rows() == first.rows() == {"row": "new"}
    assert {each.data for each in written} == second.events()
    assert look(second).differences == []


def test_an_unrecoverable_event_stays_reported_and_the_stream_resumes(tmp_path: Path) -> None:
    first, second = devices(tmp_path, 2)
    first.write("a", "lost")
    first.write("b", "kept")
    first.query("DELETE FROM meshnode_log WHERE position = 1")
    wire = Wire(first, second)
    wire.settle()
    assert second.rows() == {}
    repair(first)
    wire.cut()
    wire = Wire(first, second)
    wire.settle()
    assert second.rows() == {"b": "kept"}
    assert first.rows() == {"a": "lost", "b": "kept"}
    left = look(first)
    assert [each.where for each in left.differences] == ['row id="a"']
    first.write("a", "lost")  # the user's remedy is to write it again
    wire.settle()
    assert second.rows() == first.rows()
    assert look(first).differences == []
