"""Benchmark results, and the ratios derived from them.

There is no portable way to count fsync calls, so they are estimated by `fsyncs`. With `synchronous=FULL`, each
commit costs one, and each checkpoint costs three: the WAL, the database file and the new WAL header.
"""

from collections.abc import Sequence
from math import ceil
from pathlib import Path
from statistics import median
from typing import Final

import msgspec

GROWTH_FROM: Final = 10_000  # events; below this, startup dominates the rate
PER_CHECKPOINT: Final = 3  # the WAL, the database file and the next WAL header
_SEQUENCE: Final = slice(12, 16)  # checkpoint sequence number (sqlite.org/fileformat2.html §4.1)


class Figure(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one scenario."""


class Machine(Figure, frozen=True, kw_only=True):
    """The benchmark machine. `load` is the one-minute load average at the start."""

    cores: int
    platform: str
    python: str
    sqlite: str
    meshnode: str
    load: float


class Ceilings(Figure, frozen=True, kw_only=True):
    """Raw library speeds on the same bytes and rows as the scenarios."""

    verify_per_s: float  # one core, Ed25519 through `nacl.bindings`
    verify_all_cores_per_s: float
    sign_per_s: float
    sign_all_cores_per_s: float
    blake3_per_s: float
    upserts_per_s: float  # plain SQLite: the same rows, transactions and fsyncs
    upsert_fsyncs_per_1000: float
    fsync_ms: float  # one append of a page and its fsync, median
    event_bytes: float


class Goodput(Figure, frozen=True, kw_only=True):
    """Throughput of one bulk stream between two processes on loopback."""

    bare_mb_per_s: float  # aioquic's own client and server at their defaults
    own_mb_per_s: float  # this node's endpoint


class Author(Figure, frozen=True, kw_only=True):
    """Local writes without a network, signed and on disk."""

    per_s: float  # in transactions of 500
    sign_per_s: float  # raw single-core rate, measured in turn
    fsyncs_per_1000: float
    single_per_s: float  # one by one
    event_bytes: float


class Apply(Figure, frozen=True, kw_only=True):
    """Remote events ingested in batches, verified and on disk."""

    per_s: float
    verify_per_s: float  # raw single-core rate, measured in turn
    fsyncs_per_1000: float
    cpu_us_per_event: float


class Reads(Figure, frozen=True, kw_only=True):
    """The CPU time of typed reads in a table of `rows`, as multiples of sqlite3's."""

    rows: int
    get: float
    page: float  # 20 rows by an indexed filter and order
    scan: float  # all rows
    offset: float  # 20 rows from the middle
    query: float  # by key
    live: float  # the same query, run again after each write


class Window(Figure, frozen=True, kw_only=True):
    """The catch-up rate when the log reached a given size."""

    events: int
    per_s: float


class CatchUpResult(Figure, frozen=True, kw_only=True):
    """Transfer of a backlog between two node processes, from connection until the last event is readable."""

    events: int
    seconds: float
    per_s: float
    verify_per_s: float  # raw single-core rate, measured before and after
    mb_per_s: float  # of event bytes
    sender_cpu_s: float
    receiver_cpu_s: float
    sender_peak_mb: float
    receiver_peak_mb: float
    receiver_fsyncs_per_1000: float
    database_bytes_per_event: float
    event_bytes: float


class TransportRates(Figure, frozen=True, kw_only=True):
    """Catch-up rates in events per second, over the QUIC endpoint and over a direct iroh path."""

    quic_per_s: float
    iroh_per_s: float


class LiveResult(Figure, frozen=True, kw_only=True):
    """Latency of sequential writes, from the call on one node to a subscriber on another."""

    writes: int
    median_ms: float
    p99_ms: float
    max_ms: float


class AttachmentTransfer(Figure, frozen=True, kw_only=True):
    """The transfer of one attachment between two node processes."""

    mb: float
    mb_per_s: float
    bulk_mb_per_s: float  # of the bare endpoint, before and after
    sender_added_mb: float  # growth of peak memory, including storing the file
    receiver_added_mb: float
    live_writes: int  # made during the transfer
    live_p99_ms: float
    resent_mb: float  # after the receiver was killed halfway


class Start(Figure, frozen=True, kw_only=True):
    """Time from `meshnode up` to the first row received from a peer, and time for a new process to open a node."""

    to_up_s: float
    to_first_row_s: float
    open_s: float  # `BlockingNode.open` on an existing home, including the import of meshnode
    open_cpu_s: float
    import_cpu_s: float  # the part of `open_cpu_s` that `from meshnode import BlockingNode` takes


class FanOut(Figure, frozen=True, kw_only=True):
    """The writer's CPU time until all writes are acknowledged, with one peer and with several."""

    events: int
    peers: int
    one_cpu_s: float
    all_cpu_s: float


class Idle(Figure, frozen=True, kw_only=True):
    """The cost of an idle node, with one peer and with several."""

    peers: int
    one_cpu_percent: float  # of a core
    all_cpu_percent: float
    one_memory_mb: float
    all_memory_mb: float


class OwnDatabase(Figure, frozen=True, kw_only=True):
    """The cost of `node.database`. CPU times include both devices, except for the import and while idle."""

    rows: int
    import_cpu_s: float  # until the rows are signed
    first_sync_cpu_s: float
    bytes: int  # the application's file and the store, after the import
    plain_bytes: int  # the same rows without a node
    open_cpu_percent: float  # of a core, while the application is idle and has its connection open
    closed_cpu_percent: float
    live_cpu_ms: float  # one change, with 10 tables
    typed_live_cpu_ms: float
    many_tables_live_cpu_ms: float  # with 60
    signature_cpu_ms: float  # one signature and its verification, sampled after the live changes
    start_cpu_s: float  # of a new process, until it has read a row
    python_cpu_s: float  # the part of that for starting Python, with asyncio and sqlite3
    commits: int
    commits_cpu_s: float  # for that many rows, committed one by one
    transaction_cpu_s: float  # for as many in one transaction


class RowOperations(Figure, frozen=True, kw_only=True):
    """The cost of transactions with many rows. CPU times are for one row, and by default the author's."""

    rows: int
    signature_cpu_s: float  # one signature and its verification
    insert_cpu_s: float
    update_cpu_s: float
    delete_cpu_s: float
    undo_cpu_s: float  # of that delete
    wide_bytes: int  # the size of a table with large values, in which a small column is edited
    wide_author_cpu_s: float
    wide_receiver_cpu_s: float
    wide_memory_bytes: float  # the growth of the receiver's peak memory
    wide_store_bytes: float  # and of its store


class Figures(Figure, frozen=True, kw_only=True):
    """The results of a run. Skipped scenarios are None."""

    machine: Machine
    seconds: float = 0.0
    rounds: int = 1
    ceilings: Ceilings | None = None
    goodput: Goodput | None = None
    author: Author | None = None
    apply: Apply | None = None
    reads: tuple[Reads, ...] = ()
    start: Start | None = None
    catch_up: CatchUpResult | None = None
    live: LiveResult | None = None  # between programs that embed their nodes
    live_control: LiveResult | None = None  # through the control sockets of two nodes
    attachment: AttachmentTransfer | None = None
    fan_out: FanOut | None = None
    idle: Idle | None = None
    iroh: TransportRates | None = None
    database: OwnDatabase | None = None
    rows: RowOperations | None = None
    growth: tuple[Window, ...] = ()
    growth_run: CatchUpResult | None = None  # the separate catch-up behind `growth`, if any


def ratios(figures: Figures) -> dict[str, float]:
    """Return each ratio for which this run measured both terms. Ceilings are single-core."""
    by_name: dict[str, float] = {}
    ceilings, apply, catch_up = figures.ceilings, figures.apply, figures.catch_up
    if apply is not None:
        by_name["apply_to_verify"] = safe_ratio(apply.per_s, apply.verify_per_s)
    if catch_up is not None:
        by_name["catchup_to_verify"] = safe_ratio(catch_up.per_s, catch_up.verify_per_s)
    if figures.author is not None:
        by_name["author_to_sign"] = safe_ratio(figures.author.per_s, figures.author.sign_per_s)
    if ceilings is not None and apply is not None:
        by_name["apply_to_upserts"] = safe_ratio(apply.per_s, ceilings.upserts_per_s)
    if figures.goodput is not None:
        by_name["goodput_to_aioquic"] = safe_ratio(figures.goodput.own_mb_per_s, figures.goodput.bare_mb_per_s)
    if (sent := figures.attachment) is not None:
        by_name["attachment_to_goodput"] = safe_ratio(sent.mb_per_s, sent.bulk_mb_per_s)
    if figures.iroh is not None:
        by_name["iroh_to_quic"] = safe_ratio(figures.iroh.iroh_per_s, figures.iroh.quic_per_s)
    if figures.fan_out is not None:
        by_name["fan_out_to_one"] = safe_ratio(figures.fan_out.all_cpu_s, figures.fan_out.one_cpu_s)
    if (idle := figures.idle) is not None and idle.peers > 1:
        by_name["memory_mb_per_peer"] = (idle.all_memory_mb - idle.one_memory_mb) / (idle.peers - 1)
    # With a smaller log, startup dominates the rate.
    steady_windows = [window for window in figures.growth if window.events >= GROWTH_FROM]
    if len(steady_windows) > 1:
        by_name["growth_last_to_first"] = safe_ratio(steady_windows[-1].per_s, steady_windows[0].per_s)
    if figures.database is not None:
        by_name |= database_ratios(figures.database)
    if figures.rows is not None:
        by_name |= _row_ratios(figures.rows)
    return by_name


def _row_ratios(found: RowOperations) -> dict[str, float]:
    return {
        "insert_to_signature": safe_ratio(found.insert_cpu_s, found.signature_cpu_s),
        "update_to_signature": safe_ratio(found.update_cpu_s, found.signature_cpu_s),
        "delete_to_signature": safe_ratio(found.delete_cpu_s, found.signature_cpu_s),
        "undo_to_signature": safe_ratio(found.undo_cpu_s, found.signature_cpu_s),
        "wide_author_to_signature": safe_ratio(found.wide_author_cpu_s, found.signature_cpu_s),
        "wide_receiver_to_signature": safe_ratio(found.wide_receiver_cpu_s, found.signature_cpu_s),
        "wide_memory_to_table": safe_ratio(found.wide_memory_bytes, found.wide_bytes),
        "wide_store_to_table": safe_ratio(found.wide_store_bytes, found.wide_bytes),
    }


def database_ratios(found: OwnDatabase) -> dict[str, float]:
    return {
        "commits_to_transaction": safe_ratio(found.commits_cpu_s, found.transaction_cpu_s),
        "idle_open_to_closed": safe_ratio(found.open_cpu_percent, found.closed_cpu_percent),
        "live_to_signature": safe_ratio(found.live_cpu_ms, found.signature_cpu_ms),
        "typed_live_to_signature": safe_ratio(found.typed_live_cpu_ms, found.signature_cpu_ms),
        "start_to_python": safe_ratio(found.start_cpu_s, found.python_cpu_s),
        "live_to_typed": safe_ratio(found.live_cpu_ms, found.typed_live_cpu_ms),
        "live_60_to_10_tables": safe_ratio(found.many_tables_live_cpu_ms, found.live_cpu_ms),
        "bytes_to_plain": safe_ratio(found.bytes, found.plain_bytes),
    }


def safe_ratio(part: float, whole: float) -> float:
    return part / whole if whole else 0.0


def median_result[F: Figure](rounds: Sequence[F]) -> F:
    """Return the median of each numeric field over the rounds."""
    first = rounds[0]
    by_field = {name: [getattr(each, name) for each in rounds] for name in first.__struct_fields__}
    medians = {name: median(values) for name, values in by_field.items() if isinstance(values[0], int | float)}
    typed_medians = {name: type(getattr(first, name))(value) for name, value in medians.items()}
    return msgspec.structs.replace(first, **typed_medians)


def latency_summary(taken_ms: Sequence[float]) -> LiveResult:
    return LiveResult(
        writes=len(taken_ms), median_ms=median(taken_ms), p99_ms=percentile(taken_ms, 0.99), max_ms=max(taken_ms)
    )


def percentile(values: Sequence[float], share: float) -> float:
    """Return the nearest-rank percentile, for a `share` between 0 and 1."""
    ordered = sorted(values)
    return ordered[max(ceil(len(ordered) * share) - 1, 0)]


def wal_sequence(database: Path) -> int | None:
    """Return the WAL's checkpoint sequence number, or None if there is no WAL."""
    try:
        with database.with_name(f"{database.name}-wal").open("rb") as wal:
            head = wal.read(32)
    except OSError:
        return None
    return int.from_bytes(head[_SEQUENCE], "big") if len(head) == 32 else None


def fsyncs(commits: int, before: int | None, after: int | None) -> int:
    """Return the fsyncs caused by `commits` and by the checkpoints between two sequence numbers."""
    checkpoints = (after or 0) - (before or 0)  # None means that there was no WAL
    return commits + PER_CHECKPOINT * max(checkpoints, 0)
