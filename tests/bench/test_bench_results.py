"""Benchmark results: ratios, medians, windows, fsync estimates and their presentation."""

import json
import sqlite3
import xml.etree.ElementTree as ElementTree
from contextlib import closing
from dataclasses import fields
from pathlib import Path

import pytest

from meshnode.bench.ceilings import Baseline
from meshnode.bench.plan import FULL, QUICK
from meshnode.bench.plot import svg
from meshnode.bench.report import as_object, head, lines, number
from meshnode.bench.results import (
    Apply,
    Author,
    CatchUpResult,
    Ceilings,
    FanOut,
    Figures,
    Goodput,
    Idle,
    LiveResult,
    Machine,
    Start,
    Window,
    fsyncs,
    median_result,
    percentile,
    ratios,
    wal_sequence,
)
from meshnode.bench.two_nodes import windows

MACHINE = Machine(cores=2, platform="Linux x86_64", python="3.11.7", sqlite="3.40.1", meshnode="0.1.0", load=0.25)
CATCH_UP = CatchUpResult(
    events=20_000, seconds=2.0, per_s=10_000.0, mb_per_s=3.5, sender_cpu_s=1.5, receiver_cpu_s=2.5,
    sender_peak_mb=90.0, receiver_peak_mb=95.0, receiver_fsyncs_per_1000=4.0, database_bytes_per_event=600.0,
    event_bytes=350.0, verify_per_s=20_000.0,
)  # fmt: skip
WHOLE = Figures(
    machine=MACHINE,
    seconds=44.4,
    ceilings=Ceilings(
        verify_per_s=20_000.0, verify_all_cores_per_s=38_000.0, sign_per_s=50_000.0, sign_all_cores_per_s=97_000.0,
        blake3_per_s=900_000.0, upserts_per_s=280_000.0, upsert_fsyncs_per_1000=2.1, fsync_ms=0.2, event_bytes=350.0,
    ),
    goodput=Goodput(bare_mb_per_s=16.0, own_mb_per_s=40.0),
    author=Author(sign_per_s=50_000.0, per_s=12_500.0, fsyncs_per_1000=2.1, single_per_s=400.0, event_bytes=350.0),
    apply=Apply(per_s=15_000.0, verify_per_s=19_000.0, fsyncs_per_1000=2.0, cpu_us_per_event=101.0),
    start=Start(to_up_s=0.5, to_first_row_s=0.6, open_s=0.4, open_cpu_s=0.35, import_cpu_s=0.3),
    catch_up=CATCH_UP,
    live=LiveResult(writes=100, median_ms=2.5, p99_ms=9.0, max_ms=12.0),
    fan_out=FanOut(events=1_000, peers=8, one_cpu_s=0.2, all_cpu_s=0.4),
    idle=Idle(peers=20, one_cpu_percent=0.1, all_cpu_percent=0.2, one_memory_mb=70.0, all_memory_mb=77.6),
    growth=(Window(events=10_000, per_s=10_000.0), Window(events=20_000, per_s=9_000.0)),
)  # fmt: skip


def test_ratios_use_figures_from_the_same_run() -> None:
    found = ratios(WHOLE)
    assert found.pop("apply_to_verify") == pytest.approx(15 / 19)  # relative to the interleaved verify run
    assert found.pop("catchup_to_verify") == pytest.approx(0.5)
    assert found.pop("memory_mb_per_peer") == pytest.approx(0.4)
    assert found == pytest.approx(
        {
            "author_to_sign": 0.25,
            "apply_to_upserts": 15 / 280,
            "goodput_to_aioquic": 2.5,
            "fan_out_to_one": 2.0,
            "growth_last_to_first": 0.9,
        }
    )


def test_skipped_scenarios_have_no_ratio() -> None:
    assert ratios(Figures(machine=MACHINE)) == {}
    assert ratios(Figures(machine=MACHINE, author=WHOLE.author)) == {"author_to_sign": 0.25}
    both = Figures(machine=MACHINE, catch_up=CATCH_UP, apply=WHOLE.apply)
    assert set(ratios(both)) == {"apply_to_verify", "catchup_to_verify"}
    nothing = Figures(machine=MACHINE, goodput=Goodput(bare_mb_per_s=0.0, own_mb_per_s=1.0))
    assert ratios(nothing) == {"goodput_to_aioquic": 0.0}


def test_median_is_taken_per_field() -> None:
    rounds = [
        LiveResult(writes=10, median_ms=one, p99_ms=two, max_ms=9.0)
        for one, two in ((1.0, 8.0), (3.0, 4.0), (2.0, 6.0))
    ]
    assert median_result(rounds) == LiveResult(writes=10, median_ms=2.0, p99_ms=6.0, max_ms=9.0)
    assert median_result(rounds[:1]) == rounds[0]
    assert percentile([float(each) for each in range(1, 101)], 0.99) == 99.0
    assert percentile([5.0], 0.99) == 5.0


def test_windows_give_the_rate_just_before_each_size() -> None:
    samples = [(0.0, 0), (0.5, 500), (1.0, 1_000), (3.0, 2_000), (4.0, 2_500)]
    found = {each.events: each.per_s for each in windows(samples)}
    assert found == pytest.approx({1_000: 1_000.0, 2_000: 500.0, 2_500: 500.0})
    assert windows([(0.0, 0), (0.0, 10)]) == ()  # too fast for this clock: no rate, and no error


def test_fsyncs_count_commits_and_checkpoints(tmp_path: Path) -> None:
    path = tmp_path / "a.db"
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        assert wal_sequence(path) is None
        database.execute("PRAGMA journal_mode = WAL")
        database.execute("CREATE TABLE t (a)")
        before = wal_sequence(path)
        database.execute("PRAGMA wal_checkpoint(RESTART)")
        database.execute("INSERT INTO t VALUES (1)")
        assert fsyncs(1, before, wal_sequence(path)) == 4
        assert fsyncs(1, before, before) == 1
    assert fsyncs(5, None, None) == 5


def test_json_has_the_expected_fields() -> None:
    found = json.loads(json.dumps(as_object(WHOLE)))
    assert next(iter(found)) == "ratios"
    assert {"apply_to_verify", "catchup_to_verify"} <= set(found["ratios"])
    assert found["ceilings"]["verify_per_s"] == 20_000
    assert found["growth"][1] == {"events": 20_000, "per_s": 9_000}
    assert set(as_object(Figures(machine=MACHINE))) == {"ratios", "machine", "seconds", "rounds"}


def test_the_table_names_every_figure_once() -> None:
    shown = list(lines(WHOLE))
    assert {
        "ceiling",
        "goodput",
        "author",
        "apply",
        "start",
        "catch-up",
        "live",
        "fan-out",
        "idle",
        "growth",
        "ratio",
    } == {each.group for each in shown}
    assert len({(each.group, each.figure) for each in shown}) == len(shown)
    (ratio,) = [each for each in shown if each.figure == "apply to raw verify of one core"]
    assert (ratio.value, ratio.note) == ("0.789", "aim: ≥ 0.75")
    assert list(lines(Figures(machine=MACHINE))) == []
    assert head(WHOLE).endswith("load 0.2 at start; 44 s")


@pytest.mark.parametrize(
    ("value", "shown"), [(12_345.6, "12,346"), (12.34, "12.3"), (1.234, "1.23"), (0.1234, "0.123"), (0.0, "0.000")]
)
def test_numbers_keep_significant_digits(value: float, shown: str) -> None:
    assert number(value) == shown


def test_plot_has_a_point_per_size_and_the_ceiling() -> None:
    root = ElementTree.fromstring(svg(WHOLE))
    texts = [each.text for each in root.iter("{http://www.w3.org/2000/svg}text")]
    assert len(list(root.iter("{http://www.w3.org/2000/svg}circle"))) == 2
    assert {"10,000", "100,000", "raw verify of one core: 20,000"} <= set(texts)
    empty = ElementTree.fromstring(svg(Figures(machine=MACHINE)))
    assert any("nothing was measured" in (each.text or "") for each in empty.iter())
    one = Figures(machine=MACHINE, growth=(Window(events=1_000, per_s=10.0),))
    assert len(list(ElementTree.fromstring(svg(one)).iter("{http://www.w3.org/2000/svg}circle"))) == 1


def test_the_full_plan_does_more_of_everything() -> None:
    less = [each.name for each in fields(QUICK) if getattr(QUICK, each.name) > getattr(FULL, each.name)]
    assert less == []


def test_an_interruption_does_not_lower_a_baseline() -> None:
    spent: list[float] = []
    baseline = Baseline(lambda number: spent.append(0.1 if number == 20 else 0.001), now=lambda: sum(spent))
    baseline.sample(0.2)
    assert baseline.per_s == pytest.approx(1000)
