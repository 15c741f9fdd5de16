"""The Mesh page: each device's sync state, this node's status and a live diagram."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from meshnode.api.states import STALLED, TABLES_DIFFER
from meshnode.api.views.common import LaggingView, Status
from meshnode.control.web.display.badges import badge_of
from meshnode.control.web.display.mesh_diagram import build_diagrams, members_of, summary_of
from meshnode.control.web.display.texts import asked, shown, span
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import Context, Form, Fragment, Page, Query, Web, action_response
from meshnode.features.status.summary import download_text, problems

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
    kind: str  # bad, warn, info
    text: str


async def _mesh(web: Web, _query: Query) -> Context:
    status = await web.reads.status()
    throughput = await web.reads.throughput()
    attention = list(attention_of(status))
    # Devices with a problem come first, so that they are on the first screen of a large mesh.
    members = sorted(
        members_of(status), key=lambda peer: (peer.state not in (STALLED, TABLES_DIFFER), peer.name.casefold())
    )[:ROWS]
    return {
        "status": status,
        "summary": summary_of(status),
        "pictures": build_diagrams(status, throughput.of),
        "members": [(peer, badge_of(peer.state), throughput.of(peer.short)) for peer in members],
        "states": Counter(badge_of(peer.state) for peer in members).most_common(),
        "progress": web.reads.progress.update(status),
        "retired": sum(peer.retired for peer in status.peers),
        "attention": attention[:LINES],
        "attention_more": max(len(attention) - LINES, 0),
    }


def attention_of(status: Status) -> Iterator[Attention]:
    """Yield the node's problems, worst first, and then advice and progress."""
    for problem in problems(status):
        yield Attention("bad" if problem.is_severe else "warn", problem.text)
    if status.discovery not in ("on", "off"):  # any other value says why it is degraded
        yield Attention("warn", f"Discovery: {status.discovery}")
    for warning in status.warnings:
        if warning != status.clock_warning:  # already listed as a problem
            yield Attention("info", warning)
    if status.retired:  # a retired device no longer syncs, so it has no progress to show
        return
    if status.blobs.missing and not status.blobs.problem:
        yield Attention("info", f"{download_text(status)}.")
    for each in status.catching_up:
        part = "the current rows" if each.phase == "state" else "history; the rows are current"
        yield Attention("info", f"Catching up from {shown(each.name, 40)}: {each.percent}% of {part}.")
    for group in status.lagging:
        yield Attention("info", _lagging_text(group))


def _lagging_text(group: LaggingView) -> str:
    """Describe why this node lacks some of one author's events in a table, and which peer reported them, if any."""
    gap = "" if group.gap_ms is None else f" by {span(group.gap_ms)}"
    reporter = f" ({shown(group.told_by, 40)})" if group.told_by else ""
    name = shown(group.name or group.site[:8], 40)
    return f"Table {shown(group.table)} is behind {name}{gap}: {_WHY.get(group.reason, group.reason)}{reporter}."


async def _request_sync(web: Web, request: Request, form: Form) -> Response:
    receipt = await web.operations.request_sync(form.get("peer") or None)
    text = asked("everything", len(receipt.asked), sum(each.linked for each in receipt.asked))
    back = "/doctor" if form.get("back") == "/doctor" else None  # the Doctor page has this button too
    return action_response(web, request, text, back=back)


PAGE: Final = Page(
    "mesh",
    "Mesh",
    "m",
    path="/",
    fragments=(Fragment("mesh", frozenset({RefreshTrigger.TICK}), _mesh),),
    actions={"request-sync": _request_sync},
)
