"""The Mesh page: each device's sync state, this node's status and a live diagram."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import PurePath
from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from meshnode.api.views.common import LaggingView, Status
from meshnode.control.web.display.mesh_diagram import build_diagrams, members_of, summary_of
from meshnode.control.web.display.peer_state import lag_of, peer_state, with_stalls
from meshnode.control.web.display.texts import asked, count, shown, span
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import Context, Form, Fragment, Page, Query, Web, action_response

ROWS: Final = 256  # the maximum mesh size
LINES: Final = 12  # most warnings shown; `meshnode status` lists all
_WHY: Final = {
    "held": "events are held for a missing table",
    "rejected": "some events were rejected and will be resent",
    "hole": "earlier events may be missing",
    "missing": "a peer reported newer events",
}


@dataclass(frozen=True, slots=True)
class Attention:
    """An entry in the "Needs attention" list."""

    kind: str  # bad, warn, info
    text: str


async def _mesh(web: Web, _query: Query) -> Context:
    status = settled(await web.reads.status())
    throughput = await web.reads.throughput()
    attention = list(attention_of(status))
    status = with_stalls(status)  # after `attention_of`, which lists table problems itself
    # Stalled devices come first, so that they are on the first screen of a large mesh.
    members = sorted(members_of(status), key=lambda peer: (not peer.stuck, peer.name.casefold()))[:ROWS]
    return {
        "status": status,
        "summary": summary_of(status),
        "pictures": build_diagrams(status, throughput.of),
        "members": [(peer, peer_state(peer), lag_of(peer), throughput.of(peer.short)) for peer in members],
        "states": Counter(peer_state(peer) for peer in members).most_common(),
        "progress": web.reads.progress.update(status),
        "retired": sum(peer.retired for peer in status.peers),
        "attention": attention[:LINES],
        "attention_more": max(len(attention) - LINES, 0),
    }


def settled(status: Status) -> Status:
    """Clear the lag figures of a retired device, which no longer syncs."""
    if not status.retired:
        return status
    even = {"behind": 0, "ahead": 0, "groups_behind": 0, "groups_ahead": 0, "blobs_behind": 0}
    peers = [msgspec.structs.replace(peer, **even) for peer in status.peers]
    return msgspec.structs.replace(status, peers=peers, lagging=[], catching_up=[])


def attention_of(status: Status) -> Iterator[Attention]:
    """Yield the node's problems, worst first."""
    if status.retired:
        yield Attention("bad", "This device is retired and no longer syncs. Its rows are kept.")
    if status.moved:
        yield Attention("bad", status.moved)
    elif not status.publishing:
        yield Attention("bad", "Sending is paused because this device may be a copy. See `meshnode identity --help`.")
    for peer in status.peers:
        if peer.stuck:
            yield Attention("bad", f"Sync with {shown(peer.name or peer.short, 40)} is stalled: {peer.note}")
    for who in status.asking:
        yield Attention("warn", f"{shown(who.name or who.short, 40)} is asking to join.")
    for warning in status.warnings:
        yield Attention("warn", warning)
    yield from _table_problems(status)
    if (blobs := status.blobs).missing:
        text = f"{count(blobs.missing_bytes, 'byte')} of large values or attachments to download"
        yield Attention("warn", f"{text}: {blobs.problem}.") if blobs.problem else Attention("info", f"{text}.")
    if not status.online:
        yield Attention("warn", "This node was set offline." if status.enabled else "The mesh is disabled in Settings.")
    if status.discovery not in ("on", "off"):
        yield Attention("warn", f"Discovery: {status.discovery}")
    for each in status.catching_up:
        part = "the current rows" if each.phase == "state" else "history; the rows are current"
        yield Attention("info", f"Catching up from {shown(each.name, 40)}: {each.percent}% of {part}.")
    for group in status.lagging:
        yield Attention("info", _lagging_text(group))
    if status.restart_required:
        yield Attention("info", f"Restart to apply: {', '.join(status.restart_required)}.")


def _table_problems(status: Status) -> Iterator[Attention]:
    for file in status.files:
        name = shown(PurePath(file.database).name)
        if file.problem:
            yield Attention("warn", f"{name} is not current: {file.problem}")
        for line in file.versions:
            yield Attention("warn", f"{name}: {line}.")
    for table, why in status.unusable.items():
        yield Attention("warn", f"Table {shown(table)} cannot sync: {why}")
    for table, waiting in status.waiting.items():
        yield Attention("warn", f"{count(waiting, 'event')} held for missing table {shown(table)}.")
    for mismatch in status.mismatches:
        yield Attention("warn", f"Mismatch in {mismatch.message}.")


def _lagging_text(group: LaggingView) -> str:
    far = "" if group.gap_ms is None else f" by {span(group.gap_ms)}"
    reporter = f" ({shown(group.told_by, 40)})" if group.told_by else ""
    name = shown(group.name or group.site[:8], 40)
    return f"Table {shown(group.table)} is behind {name}{far}: {_WHY.get(group.reason, group.reason)}{reporter}."


async def _request_sync(web: Web, request: Request, form: Form) -> Response:
    receipt = await web.operations.request_sync(form.get("peer") or None)
    text = asked("everything", len(receipt.asked), sum(each.linked for each in receipt.asked))
    back = "/doctor" if form.get("back") == "/doctor" else None
    return action_response(web, request, text, back=back)


PAGE: Final = Page(
    "mesh",
    "Mesh",
    "m",
    path="/",
    fragments=(Fragment("mesh", frozenset({RefreshTrigger.TICK}), _mesh),),
    actions={"request-sync": _request_sync},
)
