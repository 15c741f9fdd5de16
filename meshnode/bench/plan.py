"""The duration or size of each scenario.

The quick plan divides 60 s between the scenarios and does less work on a slow machine. The full plan produces the
release figures from five rounds and takes half an hour.
"""

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class BenchPlan:
    """Durations apply to one measurement. Results are medians over `rounds`. The defaults are the quick plan."""

    rounds: int = 1
    ceiling_s: float = 0.3  # per ceiling
    stream_s: float = 0.6  # per bulk stream implementation
    author_s: float = 0.8  # for batched writes, and again for single writes
    apply_s: float = 2.0  # verified and durable
    apply_events: int = 40_000  # upper limit
    load_s: float = 3.5  # time spent writing the catch-up backlog
    catch_up_events: int = 40_000  # upper limit of the backlog
    live_writes: int = 100
    attachment_bytes: int = 50_000_000
    fan_out_events: int = 1_000
    fan_out_peers: int = 8
    idle_s: float = 2.0
    idle_peers: int = 20
    starts: int = 1
    read_rows: tuple[int, ...] = (10_000,)  # the table sizes at which reads are measured
    database_rows: int = 10_000
    database_commits: int = 400
    database_changes: int = 20  # live changes per kind of table
    database_idle_s: float = 12.0
    operation_rows: int = 3_000
    wide_rows: int = 1_000  # each with a large value
    growth_events: int = 0  # size of a separate catch-up for the growth curve; 0 reuses the normal one


QUICK: Final = BenchPlan()

FULL: Final = BenchPlan(
    rounds=5,
    ceiling_s=1.0,
    stream_s=4.0,
    author_s=4.0,
    apply_s=4.0,
    apply_events=60_000,
    load_s=120.0,
    catch_up_events=100_000,
    live_writes=300,
    attachment_bytes=1_000_000_000,
    fan_out_events=5_000,
    idle_s=20.0,
    starts=3,
    read_rows=(10_000, 100_000),
    growth_events=1_000_000,
)
