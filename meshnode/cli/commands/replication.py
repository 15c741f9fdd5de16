"""Following and prompting the delivery of changes."""

import argparse
import asyncio
import sys
from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from meshnode.api.interface import Operations
from meshnode.api.states import UP_TO_DATE, transfer_text, wait_text
from meshnode.api.views.common import WaitResult
from meshnode.api.views.metrics import MetricView, Sample, exposition
from meshnode.api.views.replication import SyncStateView
from meshnode.cli import connect
from meshnode.cli.arguments import ONLY_TABLE, argument, flag, number, one_of
from meshnode.cli.commands.status import mismatch_lines, peer_row
from meshnode.cli.output import (
    cell,
    print_confirmation,
    print_many,
    print_message,
    print_note,
    print_one,
    print_table,
    print_warnings,
    printable,
)
from meshnode.cli.progress import status_line
from meshnode.home.lock import holder_of
from meshnode.model.formatting import pluralize
from meshnode.util.tasks import cancel_and_wait

_PEER_COLUMNS = ("id", "name", "state", "role", "connection", "address", "behind", "ahead", "via", "note")
BEHIND = 2  # exit code
_POLL_S = 0.2  # polling interval while the node starts
_PROGRESS_S = 1.0
_START_S = 3.0  # how long a node that was started together with this command may need to take its lock
_PEER = argument("--peer", metavar="DEVICE", help="show only this device, given by name, id or public key")


def run_peers(options: argparse.Namespace) -> None:
    """List the other devices of the mesh, connected or not, with the same states as in `status`.

    `behind` counts the changes here that a device has not acknowledged. `ahead` counts what it has reported but this
    device has not received. For a disconnected device, `via` names the device that relayed its signed progress report.

    `connection` (in JSON, `transport`) is `lan` for the QUIC endpoint, `hyperswarm` for a Hyperswarm tunnel, and
    `direct` or `relayed` for iroh.
    """
    peers = connect.read(options, lambda node: node.peers())
    if options.as_json:
        print_many(peers, options.output)
    else:
        print_table([peer_row(peer) for peer in sorted(peers, key=lambda peer: peer.retired)], _PEER_COLUMNS)
    if note := connect.unreachable_note(options):
        print_note(note)


@one_of(
    flag("--all", "wait for every device that is not retired (the default)"),
    flag("--live", "wait only for connected devices; at least one must connect"),
    flag("--sent", "wait only until another device or the sync folder has this device's changes"),
)
@number("--timeout", float, 0, default=60.0, metavar="S", help="timeout in seconds (default: 60)")
def run_wait(options: argparse.Namespace) -> int:
    """Wait until all devices and their adopted files are up to date.

    Connected devices must also show the same rows. A difference is repaired, or reported with exit code 2.
    On timeout, list the devices that are behind. If the node is not running yet, wait for it to start.
    Devices that do not answer are named, and fail the wait only if something is known to be missing.
    Differing table definitions and changes that await an upgrade are listed too, but do not change the exit code.
    """
    result = connect.run(_wait(options))
    if options.as_json:
        print_one(result, options.output)
    else:
        for line in mismatch_lines(result.mismatches, result.mismatches_more):
            print_note(line)
        print_warnings([*result.versions, *result.warnings])
        for line in (*result.notes, *map(str, result.problems)):
            print_note(printable(line))
        if result.complete:
            _print_success(result, options)
    if result.complete:
        return 0
    print_note(f"meshnode: not up to date: {printable(wait_text(result))}")
    return BEHIND


def _print_success(result: WaitResult, options: argparse.Namespace) -> None:
    """Say "Up to date" only if the status does."""
    is_up_to_date = result.state == UP_TO_DATE
    if options.sent:
        print_confirmation("All changes have been sent.")
    elif result.unreached and not options.live:
        outcome = "Up to date, apart from changes there." if is_up_to_date else "Nothing else is left to wait for."
        print_note(printable(f"Not reached: {', '.join(result.unreached)}. {outcome}"))
    elif is_up_to_date:
        print_confirmation(f"Up to date with all {'connected devices' if options.live else 'devices'}.")
    else:
        print_confirmation("Nothing is left to wait for.")


async def _wait(options: argparse.Namespace) -> WaitResult:
    """Ask the node to wait. Retry while none is running, because `meshnode up &` takes a moment."""
    from meshnode.node.read_only import ReadOnlyNode

    clock = asyncio.get_running_loop().time
    end, announced = clock() + options.timeout, False
    started_by, lock = clock() + _START_S, connect.home_without_config(options).lock_path
    while True:
        async with connect.open_for_reading(options) as operations:
            showing = asyncio.create_task(_show_transfers(operations))
            try:
                timeout_s = max(0.0, end - clock())
                result = await operations.wait(timeout_s=timeout_s, live_only=options.live, sent=options.sent)
            finally:
                await cancel_and_wait(showing)
            running = not isinstance(operations, ReadOnlyNode)
        # A stopped node cannot know what is new elsewhere, so its answer counts only if no node is about to run.
        if not running and result.complete and result.unreached and not options.sent:
            if (holder := holder_of(lock)) and holder.verb == "up":
                result = replace(result, complete=False, reason="the node is still starting")
            elif holder is None and clock() < min(started_by, end):
                await asyncio.sleep(_POLL_S)
                continue
        if result.complete or running or clock() >= end:
            return result
        connect.check_reachable(options)  # raises if an application runs the node without a control socket
        if not announced:
            print_note("meshnode: waiting for a node to start; run `meshnode up` if needed")
            announced = True
        await asyncio.sleep(min(_POLL_S, max(0.0, end - clock())))


async def _show_transfers(node: Operations) -> None:
    """On a terminal, show the transfer that will end last, until cancelled."""
    await asyncio.sleep(_PROGRESS_S)
    with status_line() as show:
        while sys.stderr.isatty():
            last = max((await node.status()).transfers, key=lambda each: each.remaining_s, default=None)
            show(printable(transfer_text(last)) if last else "")
            await asyncio.sleep(_PROGRESS_S)


@_PEER
def run_sync_state(options: argparse.Namespace) -> None:
    """Show the delivery state of each peer: cursors, frames in flight, lag, requests and stalled streams.

    A stream stalls if its stored state is unreadable, and is listed with the reason. After the database is repaired, it
    resumes from the same cursor within 30 s, or immediately with `meshnode request-sync`.
    """
    states = connect.read(options, lambda node: node.sync_state(options.peer))
    if options.as_json:
        print_many(states, options.output)
        return
    print_table([_state_row(state) for state in states])
    for state in states:
        for line in _state_details(state):
            print_message(f"{state.short} {line}")


def _state_row(state: SyncStateView) -> dict[str, object]:
    return {
        "peer": state.short,
        "name": state.name,
        "path": state.path,
        "linked": state.linked,
        "cursor": state.cursor,
        "staged": len(state.staged),
        "next inbound": state.next_inbound,
        "behind": state.lag_events + state.lag_records,
        "lag ms": state.lag_ms,
        "requests": f"{len(state.asked)} ours, {len(state.unanswered)} theirs",
        "again": state.reoffers,  # length of the resend queue
    }


def _state_details(state: SyncStateView) -> list[str]:
    frames = [
        f"frame {each.no}: {each.items} {each.kind}, {pluralize(each.bytes, 'byte')}, "
        f"resent {pluralize(each.attempts, 'time')}"
        for each in state.staged
    ]
    asked = [f"requested from peer: {cell(each.what)}" for each in state.asked]
    again = [f"resending to peer: {cell(each)}" for each in state.backfills]
    stuck = [f"stalled: {cell(state.why)}"] if state.stuck else []
    error = [f"last error: {cell(state.last_error)}"] if state.last_error and not state.stuck else []
    return [*frames, *asked, *again, *stuck, *error]


@_PEER
def run_frontier(options: argparse.Namespace) -> None:
    """Show the causal frontier: the number of batches that this node knows of from each device.

    The frontier only records ordering. Membership determines trust, and event clocks determine cell values.
    """
    entries = connect.read(options, lambda node: node.frontier(options.peer))
    print_many(entries, options.output, ("site", "name", "counter", "local"))
    if not options.as_json:
        print_note("Ordering evidence only: these counters do not measure trust or sync progress.")


def run_metrics(options: argparse.Namespace) -> None:
    """Print metrics in Prometheus text format: queues, windows, lag, verdicts, frames, bytes and timings.

    Without a running node, only the metrics stored in the database are available. `--output table` shows one sample per
    row. To scrape the metrics, set `metrics_port` in config.toml.
    """
    metrics = connect.read(options, lambda node: node.metrics())
    if options.output is None:
        sys.stdout.write(exposition(metrics))
    else:
        print_many(_metric_rows(metrics, for_people=not options.as_json), options.output, ("metric", "labels", "value"))


def _metric_rows(metrics: Sequence[MetricView], *, for_people: bool) -> list[dict[str, Any]]:
    """Return one row per sample. Table output omits histogram buckets."""
    return [
        {
            "metric": metric.name + sample.suffix,
            "kind": metric.kind,
            "labels": _labels_text(sample) if for_people else sample.labels,
            "value": sample.value,
        }
        for metric in metrics
        for sample in metric.samples
        if not (for_people and sample.suffix == "_bucket")
    ]


def _labels_text(sample: Sample) -> str:
    return " ".join(f"{name}={value}" for name, value in sample.labels.items())


@argument("peer", nargs="?", metavar="DEVICE", help="name or id (default: every device)")
@ONLY_TABLE
def run_request_sync(options: argparse.Namespace) -> None:
    """Request missing changes from one or all devices, and start a sync cycle now.

    The request survives restarts, and offline devices answer when they connect. They send only the changes needed
    for each row's current state; use `rehydrate` for a table's full history.
    """
    receipt = connect.write(options, "request-sync", lambda node: node.request_sync(options.peer, table=options.table))
    if options.output == "json":
        print_one(receipt, options.output)
    else:
        print_many(receipt.asked, options.output, ("short", "name", "table", "linked", "id"))
