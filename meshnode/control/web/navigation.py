"""The shell around every page: the status badge and the navigation."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from meshnode.api.views.common import Status
from meshnode.control.web.display.badges import State, badge_of
from meshnode.control.web.page_context import Context, Page
from meshnode.features.status.summary import problems


@dataclass(frozen=True, slots=True)
class NavigationItem:
    title: str
    url: str
    key: str
    current: bool
    count: int
    urgent: bool


def state_of(status: Status) -> State:
    """Summarize the node's most important condition."""
    if problem := next(problems(status), None):
        return State("bad" if problem.is_severe else "warn", problem.label)
    peers = [peer for peer in status.peers if not peer.retired]
    if not peers:
        return State("idle", "no other members yet")
    linked = sum(peer.linked for peer in peers)
    if not linked:
        return State("idle", f"0 of {len(peers)} connected")
    return State(badge_of(status.state).kind, f"{linked} of {len(peers)} connected, {status.state}")


def entries(pages: Sequence[Page], current: str, status: Status) -> list[NavigationItem]:
    """Return the navigation entries, marking the page `current`."""
    return [
        NavigationItem(page.title, page.url, page.key, page.name == current, page.count(status), page.urgent)
        for page in pages
    ]


def shell_context(pages: Sequence[Page], current: str, status: Status, now_ms: int) -> Context:
    return {
        "status": status,
        "state": state_of(status),
        "entries": entries(pages, current, status),
        "current": current,
        "now_ms": now_ms,
    }
