"""The status report."""

import argparse
import os
import shlex
import time
from collections.abc import Iterable, Iterator

from msgspec.structs import asdict

from meshnode.admin.status.summary import progress_lines
from meshnode.admin.status.verdicts import age_text
from meshnode.api.states import UP_TO_DATE
from meshnode.api.views.common import (
    IDENTITY_CHOICE_HINT,
    AdoptedFileView,
    AvailableDatabaseView,
    BlobsView,
    PeerView,
    Status,
)
from meshnode.api.views.schema import MismatchView
from meshnode.cli import connect
from meshnode.cli.output import cell, print_message, print_one, print_table, printable
from meshnode.home.config import DISABLED, ENABLE_HINT
from meshnode.model.formatting import pluralize, span, transport_text

_GAPS_SHOWN = 5


def run_status(options: argparse.Namespace) -> None:
    """Show whether this device is up to date, is syncing or needs you, and then the details.

    If the node is not running, or runs in an application without a control socket, the status comes from the database
    and shows each device's last reported progress.
    """
    status = connect.read(options, lambda node: node.status())
    if options.as_json:
        print_one(status, options.output)
        return
    _print(status)


def _discovery(status: Status) -> str:
    # Skip interfaces that the discovery state already mentions.
    others = (name for name in status.skipped_interfaces if f"{name}: " not in status.discovery)
    skipped = ", ".join(map(printable, others))
    without = f"; not on {skipped} (see `meshnode discover`)" if skipped else ""
    off = f" ({printable(status.discovery_off)})" if status.discovery_off else ""
    return f"discovery: {printable(status.discovery)}{off}{without}"


def _print_table_problems(status: Status) -> None:
    """Print the tables that cannot sync, those with held events (`waiting`), and those that differ on peers."""
    for table, why in status.unusable.items():
        print_message(f"table {cell(table)} cannot sync: {cell(why)}")
    for table, held_count in status.waiting.items():
        added = f"is added with `meshnode table add {cell(table)} …` or `meshnode adopt FILE`"
        until = "is fixed" if table in status.unusable else added
        print_message(f"changes waiting until table {cell(table)} {until}: {held_count}")
    for line in mismatch_lines(status.mismatches, status.mismatches_more):
        print_message(line)


def _print_file(file: AdoptedFileView) -> None:
    """Print an adopted file's state, with the rows that wait to be signed as events or written to the file."""
    counts = [f"{n} to {verb}" for n, verb in ((file.unsigned, "sign"), (file.pending, "write")) if n]
    what = "whole file" if file.whole else pluralize(len(file.tables), "table")
    facts = [what, file.profile and f"profile {file.profile}", file.state, *counts]
    print(printable(f"adopted {file.database}: {', '.join(filter(None, facts))}"))
    for table, why in file.local.items():
        print_message(f"  table {cell(table)} stays local: {why}")
    for line in (*file.versions, *(each.text for each in file.warnings)):
        print_message(f"  {line}")
    if file.companions:
        print(f"  together with {printable(', '.join(file.companions))}")
    if reason := file.problem or file.unfinished:
        print_message(f"  not current: {reason}")
    for device in file.devices:
        left = f", with {device.left_behind} that it cannot send" if device.left_behind else ""
        print(printable(f"  on {device.name}: {device.state}{left}{age_text(device, int(time.time() * 1000))}"))
    if file.advice:
        print(f"  {printable(file.advice)}")
    if file.backup and os.path.exists(file.backup):
        others = ", beside that of the other files" if file.companions else ""
        print(f"  its earlier content is kept in {printable(file.backup)}{others}")


def _print_available(database: AvailableDatabaseView) -> None:
    """Describe a database that other members sync, and how to adopt it here."""
    schema = "" if database.schema == "main" else f" --schema {shlex.quote(database.schema)}"
    print(printable(f"{database.description}."))
    if database.whole:
        others = " --with FILE" * len(database.companions)
        print_message(f"  To sync it here, run `meshnode adopt FILE{others}{schema} --whole --existing replace`.")
        return
    print_message(f"  To sync it here, let its application create the file, and run `meshnode adopt FILE{schema}`.")


def _print_blobs(blobs: BlobsView) -> None:
    if blobs.stored or blobs.missing or blobs.on_demand:
        quota = f" of a quota of {blobs.quota_bytes:,}" if blobs.quota_bytes else ""
        print(f"large values and attachments: {blobs.stored} stored, {pluralize(blobs.used_bytes, 'byte')}{quota}")
    if blobs.missing:
        rows = f", for which {pluralize(blobs.waiting_rows, 'row')} must wait" if blobs.waiting_rows else ""
        problem = f": {printable(blobs.problem)}" if blobs.problem else ""
        print_message(f"  {pluralize(blobs.missing_bytes, 'byte')} to download{rows}{problem}")
    if blobs.on_demand:
        print(f"  {pluralize(blobs.on_demand, 'attachment')} on demand: not downloaded, so not relayed to others")


def _state(status: Status) -> str:
    if not status.running:
        return "not running"
    if not status.reachable:  # the node has no control socket
        return f"running in an application, process {status.pid}"
    return f"running, process {status.pid}" + (f", UDP port {status.port}" if status.enabled else "")


def _print_peers(status: Status) -> None:
    if rows := [peer_row(peer) for peer in status.peers if not peer.retired]:
        print()
        # Without the node's control socket its connections are unknown, so leave out their columns.
        print_table(rows, ("id", "name", *(("state", "connection") if status.reachable else ()), "detail"))


def peer_row(peer: PeerView) -> dict[str, object]:
    """Return a peer's fields for a table. `detail` has its remaining work and the reason for a stall."""
    detail = "; ".join(filter(None, dict.fromkeys((peer.detail, peer.note))))
    fields = {name: value for name, value in asdict(peer).items() if value is not None}
    return {**fields, "id": peer.short, "connection": transport_text(peer.transport), "detail": detail}


def peer_lines(peers: Iterable[PeerView]) -> Iterator[str]:
    """Yield the source of each relayed report, and the largest gaps of the peers that are not up to date."""
    for peer in peers:
        name = peer.name or peer.short
        age = "" if peer.linked or peer.told_ms is None else f" (as of {_ago(peer.told_ms)})"
        if peer.via and peer.confirmed_ms is not None:
            reported = "had everything" if peer.is_delivered else "was not in sync"
            yield f"{name}: {reported} {_ago(peer.confirmed_ms)}, as reported through {peer.via}"
        # Watermarks trail acknowledgements even in a healthy mesh, so a gap alone is not reported.
        if peer.behind and (gap := _largest_gap(peer, "behind")):
            yield f"{name}: {gap}{age}"
        if peer.state != UP_TO_DATE and (gap := _largest_gap(peer, "ahead")):
            yield f"{name}: {gap}{age}"


def _largest_gap(peer: PeerView, side: str) -> str:
    """Describe the largest gap in which the peer is `behind` or `ahead`.

    A gap has no size until a watermark is reported, which takes a while even if the peer lacks nothing.
    """
    for group in peer.groups:
        if group.side == side and group.gap_ms is not None:
            return f"{span(group.gap_ms)} {side} in the changes to {group.table} from {group.name or group.site[:8]}"
    return ""


def _ago(at_ms: int) -> str:
    return f"{span(time.time() * 1000 - at_ms)} ago"


def mismatch_lines(mismatches: Iterable[MismatchView], omitted: int = 0) -> Iterator[str]:
    """Yield each mismatch and, if this device can follow it, its advice."""
    for mismatch in mismatches:
        yield printable(f"mismatch in {mismatch.message}")
        if not mismatch.fix_elsewhere:
            yield printable(f"  to fix: {mismatch.advice}")
    if omitted:
        yield f"and {omitted} more: `meshnode table show TABLE` lists the mismatches of one table"


def _print_notices(status: Status) -> None:
    """Print the notices, except those that only record the effect of a user's command, such as a retirement."""
    notices = [notice for notice in status.notices if notice.adds_to_status]
    for notice in notices:
        label = " ".join(("notice", notice.kind, *filter(None, (notice.site[:8], notice.table))))
        times = f" ×{notice.count}" if notice.count > 1 else ""
        print_message(f"{cell(label)}{times}, {_ago(notice.last_ms)}: {cell(notice.sample)}")
    if notices:
        print_message("`meshnode notices acknowledge --all` hides them until they recur.")


def _print(status: Status) -> None:
    print_message(status.summary)
    if status.detail:
        print_message(f"  {status.detail}")
    for database in status.available:
        _print_available(database)
    print()
    role = "retired from" if status.retired else f"{status.role} of"
    print(f"{printable(status.name)!r} ({status.short}), {role} mesh {status.mesh_tag}: {_state(status)}")
    print(f"home {status.home}, database {status.database}{' (encrypted)' if status.encrypted else ''}")
    shown = f"{'at least ' if status.rows_more else ''}{pluralize(status.shown_rows, 'row')}"
    events = pluralize(status.events, "change")
    print(f"{pluralize(status.tables, 'table')}, {shown}, {events}, {status.held} waiting")
    _print_table_problems(status)
    for file in status.files:
        _print_file(file)
    _print_blobs(status.blobs)
    if conflicts := status.conflicts.to_decide:
        counted = pluralize(conflicts, "unresolved conflict") + status.conflicts.caveat
        print_message(f"{counted}: see `meshnode conflicts`")
    if not status.reachable:  # an application runs the node without a control socket
        print_message(connect.UNREACHABLE_NOTE)
    elif not status.enabled:
        print_message(f"{DISABLED}: to sync, {ENABLE_HINT}")
    elif status.running:
        print_message(_discovery(status) if status.online else "offline: connections are turned off")
    if status.hyperswarm:
        print(f"Hyperswarm: {printable(status.hyperswarm)}")
    if status.restart_required:
        print(f"restart to apply: {', '.join(status.restart_required)}")
    if status.moved:  # the identity was exported to another device
        print_message(f"Writing and sending are disabled: {status.moved}.")
    elif not status.publishing:
        print_message(f"Sending is paused because another copy of this device may be running: {IDENTITY_CHOICE_HINT}.")
    for warning in status.warnings:
        print_message(f"Warning: {warning}.")
    for who in status.asking:
        print_message(
            f"{printable(repr(who.name))} ({who.short}) has an invite and wants to join: "
            f"run `meshnode invite approve {who.short}` or `deny`"
        )
    _print_peers(status)
    for line in (*peer_lines(status.peers), *progress_lines(status, _GAPS_SHOWN)):
        print_message(line)
    _print_notices(status)
