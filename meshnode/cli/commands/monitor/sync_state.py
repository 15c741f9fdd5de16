"""Show the delivery state of each peer: cursors, frames in flight, lag, requests and stalled streams.

A stream stalls if its stored state is unreadable, and is listed with the reason. After the database is repaired, it
resumes from the same cursor within 30 s, or immediately with `meshnode request-sync`.
"""

from __future__ import annotations

import argparse

from meshnode.api.views.replication import SyncStateView
from meshnode.cli import connect
from meshnode.cli.output import cell, print_many, print_table
from meshnode.model.formatting import pluralize

_COLUMNS = (
    "peer",
    "name",
    "path",
    "linked",
    "cursor",
    "staged",
    "next inbound",
    "behind",
    "lag ms",
    "requests",
    "again",
)


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--peer", metavar="SITE|NAME", help="show only this peer, given by name, site id or public key")


def run(options: argparse.Namespace) -> None:
    states = connect.read(options, lambda node: node.sync_state(options.peer))
    if options.output in ("json", "jsonl"):
        print_many(states, options.output)
        return
    print_table([_row(state) for state in states], _COLUMNS)
    for state in states:
        for line in _details(state):
            print(f"{state.short} {line}")


def _row(state: SyncStateView) -> dict[str, object]:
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


def _details(state: SyncStateView) -> list[str]:
    """Return the details that do not fit in the table."""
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
