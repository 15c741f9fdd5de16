"""List the current and former members of the mesh, including this device.

Authorities, which can add and retire devices, come first, in order of seniority. A junior authority cannot demote or
retire a senior one.
"""

from __future__ import annotations

import argparse
from datetime import UTC, datetime
from typing import Any

from meshnode.api.views.members import MemberView, RecordView
from meshnode.cli import connect
from meshnode.cli.output import print_many, print_table, printable


def run(options: argparse.Namespace) -> None:
    views = connect.read(options, lambda node: node.members())
    if options.output in ("json", "jsonl"):
        print_many(views, options.output)
    else:
        print_table([_row(view) for view in views])
        for view in views:
            print_acknowledgements(view)


def print_acknowledgements(view: MemberView | RecordView) -> None:
    subject = f"Retirement of {printable(view.name)!r} ({view.short})"
    if view.acknowledged:
        print(f"{subject} acknowledged by: {printable(', '.join(view.acknowledged))}.")
    if view.unacknowledged:
        print(
            f"{subject} not yet acknowledged by: {printable(', '.join(view.unacknowledged))}. "
            "They may still sync with the retired device."
        )


def _row(view: MemberView) -> dict[str, Any]:
    role = view.role if view.seniority is None else f"{view.role} {view.seniority}"  # only authorities have a seniority
    return {
        "site": view.short,
        "name": view.name,
        "role": f"retired by {view.retired_by}" if view.retired else role,
        "by": f"{view.by}, {_minute(view.since_ms)[:10]}",
        "last seen": "this device" if view.own else _seen(view),
        "address": view.address or "",
        "version": view.software,
    }


def _seen(view: MemberView) -> str:
    if view.linked:
        return "connected"
    if view.via:  # the member that relayed its latest progress report
        return f"through {view.via}"
    return "never" if view.last_seen_ms is None else _minute(view.last_seen_ms)


def _minute(at_ms: int) -> str:
    """Format a time in UTC. A peer's timestamp may be outside the range of dates."""
    try:
        return datetime.fromtimestamp(at_ms / 1000, UTC).strftime("%Y-%m-%d %H:%MZ")
    except (ValueError, OverflowError, OSError):
        return f"{at_ms} ms"
