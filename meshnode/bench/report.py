"""Formats benchmark results as table rows or one JSON object. The ratios are defined in `results`."""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import msgspec

from meshnode.bench import results
from meshnode.limits import CHANGES_KEPT


class Line(NamedTuple):
    """One row of the report. `group` and `figure` identify it in JSONL output."""

    group: str
    figure: str
    value: str
    unit: str
    note: str = ""


_RATIOS: Final = {
    "apply_to_verify": ("apply to raw verify of one core", "≥ 0.75"),
    "catchup_to_verify": ("catch-up to raw verify of one core", "≥ 0.5"),
    "author_to_sign": ("author to raw sign of one core", ""),
    "apply_to_upserts": ("apply to raw SQLite upserts", ""),
    "goodput_to_aioquic": ("goodput to bare aioquic", "≥ 2"),
    "attachment_to_goodput": ("attachment to the endpoint's bulk rate", "≥ 0.6"),
    "fan_out_to_one": ("author's CPU, all peers to one", "≤ 2.5 with 8"),
    "memory_mb_per_peer": ("memory of each further idle peer, MB", "≤ 0.5"),
    "growth_last_to_first": ("catch-up, largest log to 10,000", "≥ 0.8 at 1 M"),
    "iroh_to_quic": ("catch-up, direct iroh to QUIC", "≥ 0.7"),
    "commits_to_transaction": ("CPU of single commits to one transaction", "≤ 4"),
    "idle_open_to_closed": ("idle CPU, connection open to closed", "≤ 1.2"),
    "live_to_signature": ("CPU of a live change, own database to a signature and its check", "≤ 350"),
    "typed_live_to_signature": ("CPU of a live change, typed table to a signature and its check", "≤ 250"),
    "start_to_python": ("CPU from start to first rows, own database to bare Python", "≤ 5"),
    "live_to_typed": ("CPU of a live change, own database to typed table", "≤ 1.4"),
    "live_60_to_10_tables": ("CPU of a live change, 60 tables to 10", "≤ 1.1"),
    "bytes_to_plain": ("bytes on disk, own database to plain file", "≤ 10"),
    "insert_to_signature": ("author's CPU for an inserted row to a signature and its check", "≤ 2.8"),
    "update_to_signature": ("author's CPU for an updated row to a signature and its check", "≤ 3.8"),
    "delete_to_signature": ("author's CPU for a deleted row to a signature and its check", "≤ 4"),
    "undo_to_signature": ("author's CPU for undoing that delete to a signature and its check", "≤ 6.5"),
    "wide_author_to_signature": ("author's CPU for a wide row's edit to a signature and its check", "≤ 18"),
    "wide_receiver_to_signature": ("receiver's CPU for that edit to a signature and its check", "≤ 16"),
    "wide_memory_to_table": ("growth of the receiver's memory to the wide table's size", "≤ 0.5"),
    "wide_store_to_table": ("growth of the receiver's store to the wide table's size", "≤ 0.05"),
}
"""The label and target of each ratio."""
_READS: Final = {
    "get": ("get", 4),
    "page": ("20 rows by an indexed filter and order", 5),
    "scan": ("all rows", 4),
    "offset": ("20 rows from the middle", 2),
    "query": ("query by key", 10),
    "live": ("live query by key, per write", 10),
}


def as_object(figures: results.Figures) -> dict[str, Any]:
    """Return the results with the ratios first, omitting scenarios that did not run."""
    found = {name: value for name, value in msgspec.to_builtins(figures).items() if value not in (None, (), [])}
    shown = {"ratios": results.ratios(figures), **found}
    return {name: _rounded(value) for name, value in shown.items()}


def head(figures: results.Figures) -> str:
    machine = figures.machine
    rounds = f", medians of {figures.rounds} rounds" if figures.rounds > 1 else ""
    return (
        f"meshnode {machine.meshnode} on {machine.cores} cores ({machine.platform}), Python {machine.python}, SQLite "
        f"{machine.sqlite}, load {machine.load:.1f} at start; {figures.seconds:.0f} s{rounds}"
    )


def number(value: float) -> str:
    """Format a number with about three significant digits, never rounding off integer digits."""
    for digits, least in ((0, 100), (1, 10), (2, 1)):
        if abs(value) >= least:
            return f"{value:,.{digits}f}"
    return f"{value:.3f}"


def lines(figures: results.Figures) -> Iterator[Line]:
    """Yield the table's lines, with the ratios last. A scenario that was skipped gets none."""
    yield from _of_ceilings(figures.ceilings) if figures.ceilings else ()
    if (stream := figures.goodput) is not None:
        yield Line("ceiling", "bulk stream, bare aioquic", number(stream.bare_mb_per_s), "MB/s", "defaults")
        yield Line("goodput", "bulk stream, this node's endpoint", number(stream.own_mb_per_s), "MB/s")
    yield from _of_author(figures.author) if figures.author else ()
    yield from _of_apply(figures.apply) if figures.apply else ()
    for found in figures.reads:
        for name, (what, aim) in _READS.items():
            ratio = number(getattr(found, name))
            yield Line("reads", f"{what}, of {found.rows:,}", ratio, "times sqlite3", f"aim: ≤ {aim}")
    if (start := figures.start) is not None:
        yield Line("start", "to the node that answers", number(start.to_up_s), "s")
        yield Line("start", "to the first row of another node", number(start.to_first_row_s), "s")
        note = f"{number(start.open_cpu_s)} s of CPU, {number(start.import_cpu_s)} s of it for imports; aim: under 0.5"
        yield Line("start", "to import and open an embedded node", number(start.open_s), "s", note)
    yield from _of_catch_up(figures.catch_up, "catch-up") if figures.catch_up else ()
    yield from _of_live(figures.live, "embedded") if figures.live else ()
    yield from _of_live(figures.live_control, "by control sockets") if figures.live_control else ()
    yield from _of_attachment(figures.attachment) if figures.attachment else ()
    if (fan := figures.fan_out) is not None:
        note = f"{fan.events} events, all acknowledged"
        yield Line("fan-out", "author's CPU with 1 peer", number(fan.one_cpu_s), "s", note)
        yield Line("fan-out", f"author's CPU with {fan.peers} peers", number(fan.all_cpu_s), "s", note)
    yield from _of_idle(figures.idle) if figures.idle else ()
    for window in figures.growth:
        yield Line("growth", f"catch-up at {window.events:,} events", number(window.per_s), "events/s")
    yield from _of_catch_up(figures.growth_run, "growth") if figures.growth_run else ()
    if (rates := figures.iroh) is not None:
        yield Line("iroh", "catch-up over the QUIC endpoint", number(rates.quic_per_s), "events/s")
        yield Line("iroh", "catch-up over a direct iroh path", number(rates.iroh_per_s), "events/s")
    yield from _of_database(figures.database) if figures.database else ()
    for name, value in results.ratios(figures).items():
        what, target = _RATIOS[name]
        yield Line("ratio", what, number(value), "", target and f"aim: {target}")


def _of_ceilings(found: results.Ceilings) -> Iterator[Line]:
    note = f"events of {found.event_bytes:.0f} bytes"
    yield Line("ceiling", "Ed25519 verify, one core", number(found.verify_per_s), "/s", note)
    yield Line("ceiling", "Ed25519 verify, all cores", number(found.verify_all_cores_per_s), "/s", note)
    yield Line("ceiling", "Ed25519 sign, one core", number(found.sign_per_s), "/s", note)
    yield Line("ceiling", "Ed25519 sign, all cores", number(found.sign_all_cores_per_s), "/s", note)
    yield Line("ceiling", "BLAKE3", number(found.blake3_per_s), "/s", note)
    synced = f"{number(found.upsert_fsyncs_per_1000)} fsyncs per 1,000"
    yield Line("ceiling", "SQLite upserts of the same rows", number(found.upserts_per_s), "/s", synced)
    yield Line("ceiling", "fsync of a page", number(found.fsync_ms), "ms")


def _of_author(found: results.Author) -> Iterator[Line]:
    note = f"{found.event_bytes:.0f} bytes each; {number(found.fsyncs_per_1000)} fsyncs per 1,000"
    yield Line("author", "in transactions of 500", number(found.per_s), "events/s", note)
    yield Line("author", "raw sign of the same, in turn", number(found.sign_per_s), "/s", "one core")
    yield Line("author", "one by one", number(found.single_per_s), "events/s")


def _of_apply(found: results.Apply) -> Iterator[Line]:
    note = f"{number(found.fsyncs_per_1000)} fsyncs per 1,000; {found.cpu_us_per_event:.0f} µs of CPU each"
    yield Line("apply", "verified and durable", number(found.per_s), "events/s", note)
    yield Line("apply", "raw verify of the same, in turn", number(found.verify_per_s), "/s", "one core")


def _of_catch_up(found: results.CatchUpResult, group: str) -> Iterator[Line]:
    note = f"{found.events:,} events of {found.event_bytes:.0f} bytes in {number(found.seconds)} s"
    yield Line(group, "between two processes", number(found.per_s), "events/s", note)
    synced = f"{number(found.receiver_fsyncs_per_1000)} fsyncs per 1,000 at the receiver"
    yield Line(group, "the same in bytes of events", number(found.mb_per_s), "MB/s", synced)
    yield Line(group, "raw verify, before and after", number(found.verify_per_s), "/s", "one core")
    cpu = f"{number(found.sender_cpu_s)} and {number(found.receiver_cpu_s)}"
    yield Line(group, "CPU of sender and receiver", cpu, "s", "including verifier processes")
    peaks = f"{found.sender_peak_mb:.0f} and {found.receiver_peak_mb:.0f}"
    yield Line(group, "most memory of sender and receiver", peaks, "MB", "including verifier processes")
    feed = f"includes the last {CHANGES_KEPT:,} changes kept for `watch`"
    yield Line(group, "database, per event", number(found.database_bytes_per_event), "bytes", feed)


def _of_live(found: results.LiveResult, how: str) -> Iterator[Line]:
    """Yield the latency lines. `how` labels the way that writes reached the node."""
    note = f"{found.writes} writes, from the call to a subscriber on the other node"
    yield Line("live", f"{how}, median", number(found.median_ms), "ms", note)
    yield Line("live", f"{how}, 99 of 100", number(found.p99_ms), "ms", f"at most {number(found.max_ms)} ms")


def _of_attachment(found: results.AttachmentTransfer) -> Iterator[Line]:
    note = f"{number(found.mb)} MB; the endpoint alone moved {number(found.bulk_mb_per_s)} MB/s"
    yield Line("attachment", "transfer", number(found.mb_per_s), "MB/s", note)
    yield Line("attachment", "added memory, sender", number(found.sender_added_mb), "MB", "aim: under 64")
    yield Line("attachment", "added memory, receiver", number(found.receiver_added_mb), "MB", "aim: under 64")
    note = f"{found.live_writes} writes by control sockets; aim: under 50"
    yield Line("attachment", "live writes meanwhile, 99 of 100", number(found.live_p99_ms), "ms", note)
    yield Line("attachment", "sent again after a kill", number(found.resent_mb), "MB", "aim: at most 8")


def _of_idle(found: results.Idle) -> Iterator[Line]:
    yield Line("idle", "CPU with 1 peer", number(found.one_cpu_percent), "% of a core")
    yield Line("idle", f"CPU with {found.peers} peers", number(found.all_cpu_percent), "% of a core")
    yield Line("idle", "memory with 1 peer", number(found.one_memory_mb), "MB")
    yield Line("idle", f"memory with {found.peers} peers", number(found.all_memory_mb), "MB")


def _of_database(found: results.OwnDatabase) -> Iterator[Line]:
    rows = f"{found.rows:,} rows"
    yield Line("database", "CPU of an import, per row", number(found.import_cpu_s * 1e6 / found.rows), "µs", rows)
    yield Line(
        "database", "CPU of a first sync, per row", number(found.first_sync_cpu_s * 1e6 / found.rows), "µs", rows
    )
    yield Line("database", "file and store, per row", number(found.bytes / found.rows), "bytes", rows)
    yield Line("database", "CPU of a commit in a loop", number(found.commits_cpu_s * 1e3 / found.commits), "ms")
    yield Line("database", "CPU of a live change", number(found.live_cpu_ms), "ms")
    yield Line("database", "CPU from start to first rows", number(found.start_cpu_s * 1e3), "ms")
    yield Line("database", "idle CPU with the connection open", number(found.open_cpu_percent), "% of a core")


def _rounded(value: Any) -> Any:
    """Round every float in a nested value to six significant digits."""
    if isinstance(value, float):
        return float(f"{value:.6g}")
    if isinstance(value, dict):
        return {name: _rounded(each) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [_rounded(each) for each in value]
    return value
