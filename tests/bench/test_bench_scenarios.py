"""Each benchmark scenario completes and produces results on a tiny workload."""

import asyncio
from pathlib import Path

import msgspec
import pytest

from meshnode.bench.homes import create_founder_home
from meshnode.bench.nodes import NodeProcess, free_port
from meshnode.bench.plan import BenchPlan
from meshnode.bench.results import Figure, Figures, ratios
from meshnode.bench.runner import SCENARIOS, measure
from meshnode.errors import UsageError

pytestmark = pytest.mark.slow

TINY = BenchPlan(
    rounds=1,
    ceiling_s=0.002,
    stream_s=0.05,
    author_s=0.002,
    apply_s=0.01,
    apply_events=600,
    load_s=60.0,
    catch_up_events=1_000,
    live_writes=2,
    fan_out_events=50,
    fan_out_peers=2,
    idle_s=0.05,
    idle_peers=2,
    starts=1,
    read_rows=(30, 60),
    growth_events=0,
    attachment_bytes=2_500_000,
)


async def found_by(folder: Path, *names: str) -> Figures:
    said: list[str] = []
    figures = await measure(TINY, names, folder, said.append)
    assert said
    assert left_in(folder) == []
    return figures


def left_in(folder: Path) -> list[Path]:
    """Return the files that a run left behind."""
    return list(folder.iterdir())


def positive(figure: Figure | None) -> bool:
    """Return whether all figures are positive. CPU time may be too small to measure."""
    assert figure is not None
    numbers = {name: value for name, value in msgspec.structs.asdict(figure).items() if "cpu" not in name}
    return all(value > 0 for value in numbers.values())


async def test_single_node_scenarios(tmp_path: Path) -> None:
    found = await found_by(tmp_path, "ceilings", "author", "apply")
    assert positive(found.ceilings)
    assert positive(found.author)
    assert positive(found.apply)
    assert found.ceilings is not None
    assert 330 < found.ceilings.event_bytes < 370
    assert set(ratios(found)) == {"apply_to_verify", "author_to_sign", "apply_to_upserts"}


async def test_two_nodes(tmp_path: Path) -> None:
    found = await found_by(tmp_path, "start", "catch-up", "live", "growth")
    assert positive(found.start)
    assert positive(found.catch_up)
    assert positive(found.live)
    assert positive(found.live_control)
    assert found.catch_up is not None
    assert found.catch_up.events == TINY.catch_up_events
    assert found.live is not None
    assert found.live.median_ms <= found.live.p99_ms <= found.live.max_ms
    assert (found.ceilings, found.goodput) == (None, None)


async def test_reads_are_compared_with_sqlite3_at_each_size(tmp_path: Path) -> None:
    found = await found_by(tmp_path, "reads")
    assert [each.rows for each in found.reads] == [30, 60]
    assert all(map(positive, found.reads))


@pytest.mark.full("variants")
async def test_multi_peer_scenarios(tmp_path: Path) -> None:
    found = await found_by(tmp_path, "fan-out", "idle")
    assert positive(found.fan_out)
    assert positive(found.idle)


@pytest.mark.full("variants")
async def test_a_bulk_stream(tmp_path: Path) -> None:
    found = await found_by(tmp_path, "goodput")
    assert positive(found.goodput)


@pytest.mark.full("variants")
async def test_an_attachment(tmp_path: Path) -> None:
    found = await found_by(tmp_path, "attachment")
    assert found.attachment is not None
    assert found.attachment.mb_per_s > 0


async def test_cancelled_startup_stops_the_node(tmp_path: Path) -> None:
    node = NodeProcess(await create_founder_home(tmp_path / "a"), free_port())
    starting = asyncio.create_task(node.__aenter__())
    while node._process is None:  # noqa: ASYNC110  # nothing tells of it
        await asyncio.sleep(0.01)
    starting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await starting
    assert node._process.returncode is not None


async def test_unknown_scenario_fails_before_anything_runs(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="unknown scenario 'fast': choose ceilings, "):
        await found_by(tmp_path, "fast")
    assert "catch-up" in SCENARIOS
