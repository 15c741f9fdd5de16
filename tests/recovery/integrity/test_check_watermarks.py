"""`check` reports watermarks that exceed the log, and counts those that it cannot verify."""

import sqlite3
from collections.abc import Callable
from pathlib import Path

import pytest
from support.engines import PLAIN, Bench
from support.mesh_context import START_MS
from support.records import site_key

from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.schema.registry import TableSpec
from meshnode.limits import SKEW_MS
from meshnode.mesh.retention import eviction
from meshnode.model.formatting import clock_text
from meshnode.model.hlc import Hlc
from meshnode.model.site import short_text
from meshnode.recovery.integrity.check import check_store
from meshnode.recovery.integrity.findings import Findings
from meshnode.store.log import watermarks
from meshnode.store.log.watermarks import Group
from meshnode.store.sqlite.database import Tx

LATE = TableSpec("main", "late", {"id": ""}, {"a": ""})


@pytest.fixture
def bench(tmp_path: Path) -> Bench:
    """Site 2 has three groups: one applied, one held, one with a rejected event above what is applied."""
    bench = Bench(tmp_path)
    bench.engine.register_table(PLAIN)
    bench.engine.register_table(TableSpec("s", "t", {"id": ""}, {"a": ""}))
    bench.deliver([bench.event(2, clock, {"id": clock}, {"a": clock}) for clock in (1, 3)])
    bench.deliver([bench.event(2, clock, {"id": clock}, {"a": clock}, table="late") for clock in (4, 6)])
    bench.deliver([bench.event(2, clock, {"id": 1}, {}, schema="s") for clock in (7, SKEW_MS + 1)])
    bench.engine.write([LocalChange("main", "t", {"id": "own"}, {"a": 1})])
    return bench


def checked(bench: Bench) -> Findings:
    found: Findings = bench.read(check_store, sqlite3, bench.membership.key_of)
    return found


def claim(bench: Bench, table: str, ms: int, *, site: int = 2, reached: int | None = None) -> None:
    """Store a watermark directly, bypassing validation."""
    context = bench.engine.context

    def work(tx: Tx) -> None:
        schema, _, name = table.rpartition(".")
        table_no = context.tables.number(tx, context.tables.entry(tx, schema or "main", name))
        site_no = context.sites.number(tx, site_key(site).site)
        before = watermarks.load(tx, site_no, table_no) or Group(site_no, table_no)
        before.applied = Hlc(START_MS + ms, 0)
        before.reached = max(before.reached, before.applied) if reached is None else Hlc(START_MS + reached, 0)
        watermarks.save(tx, [before])

    context.transact(work)


def evict_all(bench: Bench) -> None:
    bench.time.now_ms += 1000
    sweep = eviction.evict(bench.engine.context, "main", "t", Hlc(START_MS + 500, 0), everything=True)
    while sweep.step():
        pass
    sweep.finish()


def told(ms: int) -> str:
    return clock_text((START_MS + ms, 0))


def test_valid_watermarks_are_verified(bench: Bench) -> None:
    found = checked(bench)
    assert (found.differences, found.assumed) == ([], 0)
    marks = bench.read(watermarks.all_watermarks)
    assert len([mark for mark in marks if mark.site == site_key(2).site]) == 2
    assert len(marks) == 3


FALSIFIED: dict[str, tuple[Callable[[Bench], object], str, int, str]] = {
    "held": (lambda b: claim(b, "late", 5), "late", 2, f"it claims {told(5)}, but the event at {told(4)} is held"),
    "held, at the end": (
        lambda b: claim(b, "late", 6),
        "late",
        2,
        f"it claims {told(6)}, but the event at {told(4)} is held",
    ),
    "rejected": (
        lambda b: claim(b, "s.t", SKEW_MS + 1),
        "s.t",
        2,
        f"it claims {told(SKEW_MS + 1)}, but the event at {told(SKEW_MS + 1)} was rejected and is not in the log",
    ),
    "beyond what was reached": (
        lambda b: claim(b, "t", 9, reached=3),
        "t",
        2,
        f"it claims {told(9)}, but nothing beyond {told(3)} was reached",
    ),
    "beyond the node's own clock": (
        lambda b: claim(b, "t", 10**9, site=1),
        "t",
        1,
        f"it claims {told(10**9)}, but this node's own clock is at",
    ),
    "an event on which a row stands is gone": (
        lambda b: b.sql("DELETE FROM meshnode_log WHERE position = 1"),
        "t",
        2,
        f"it claims {told(3)}, but a row depends on the event at {told(1)}, which is not in the log",
    ),
}


@pytest.mark.parametrize("kind", FALSIFIED)
def test_a_watermark_that_exceeds_the_log_is_reported(bench: Bench, kind: str) -> None:
    falsify, table, site, what = FALSIFIED[kind]
    falsify(bench)
    where = f"watermark of {short_text(site_key(site).site)}"
    named = [each for each in checked(bench).differences if each.where == where]
    assert [(each.table, what in each.what) for each in named] == [(table, True)]


UNREADABLE: dict[str, Callable[[Bench], object]] = {
    "reached": lambda b: b.sql("UPDATE meshnode_watermarks SET reached = x'00'"),
    "clock": lambda b: b.sql("UPDATE meshnode_watermarks SET physical = 'x'"),
    "table": lambda b: b.sql("UPDATE meshnode_watermarks SET table_no = 99 WHERE rejected_low IS NOT NULL"),
    "site": lambda b: b.sql("UPDATE meshnode_watermarks SET site_no = 99 WHERE rejected_low IS NOT NULL"),
}


@pytest.mark.parametrize("kind", UNREADABLE)
def test_an_unreadable_watermark_is_reported(bench: Bench, kind: str) -> None:
    UNREADABLE[kind](bench)
    assert [each.where.split()[0].rstrip("s") for each in checked(bench).differences] == ["watermark"]


def test_a_watermark_without_a_logged_event_is_counted_as_given(bench: Bench) -> None:
    claim(bench, "t", 8)
    claim(bench, "t", 8, site=3)
    assert (checked(bench).differences, checked(bench).assumed) == ([], 2)


def test_a_watermark_over_removed_events_is_counted_as_given(bench: Bench) -> None:
    evict_all(bench)
    found = checked(bench)
    assert found.differences == []
    given = 2 * 2 + 2 + 2  # per row: a column clock, its value and existence; plus the table's two watermarks
    assert found.assumed >= given


def test_a_logged_event_is_not_missing_after_a_clock_change(bench: Bench) -> None:
    bench.time.now_ms -= 2 * SKEW_MS
    assert bench.deliver([bench.event(2, 3, {"id": 3}, {"a": 3})]) == ["rejected:skew"]
    found = checked(bench)
    assert (found.differences, found.assumed) == ([], 0)


def test_an_event_sent_out_of_order_is_not_a_difference(bench: Bench) -> None:
    """The watermark had already passed the event, and watermarks never decrease."""
    bench.sql("DROP TABLE t")
    assert bench.deliver([bench.event(2, 2, {"id": 2}, {"a": 2})]) == ["held"]
    found = checked(bench)
    assert ([each.where for each in found.differences], found.assumed) == (["table"], 1)


def test_an_event_sent_out_of_order_is_no_difference_once_the_watermarks_event_is_removed(bench: Bench) -> None:
    evict_all(bench)
    claim(bench, "late", 5)  # as if an event at that time had been passed, and then removed
    assert checked(bench).differences == []
