"""The shell around every page: the status badge and the navigation."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from meshnode.api.views.common import Status
from meshnode.control.web.display.badges import State, badge_of
from meshnode.control.web.page_context import ADVANCED, Context, Page
from meshnode.features.status.summary import problems


@dataclass(frozen=True, slots=True)
class NavigationItem:
    title: str
    url: str
    current: bool
    count: int
    urgent: bool


def state_of(status: Status) -> State:
    if problem := next(problems(status), None):
        return State("bad" if problem.is_severe else "warn", problem.label)
    peers = [peer for peer in status.peers if not peer.retired]
    if not peers:
        return State("idle", "no other devices yet")
    linked = sum(peer.linked for peer in peers)
    if not linked:
        return State("idle", f"0 of {len(peers)} connected")
    return State(badge_of(status.state).kind, f"{linked} of {len(peers)} connected, {status.state}")


def shell_context(pages: Sequence[Page], current: Page, status: Status, now_ms: int) -> Context:
    """Return the shell's variables: the tabs, the pages of the Advanced tab if it is open, and the shortcuts."""

    def item(title: str, page: Page, covered: Sequence[Page]) -> NavigationItem:
        counts = [(each.count(status), each.urgent) for each in covered]
        is_urgent = any(number and urgent for number, urgent in counts)
        return NavigationItem(title, page.url, current in covered, sum(number for number, _ in counts), is_urgent)

    def pages_of(tab: str) -> list[Page]:
        return [page for page in pages if tab in (page.name, page.under)]

    advanced = pages_of(ADVANCED)
    return {
        "status": status,
        "state": state_of(status),
        "tabs": [item(page.tab, page, pages_of(page.name)) for page in pages if page.tab],
        "sections": [item(page.title, page, [page]) for page in advanced if page.key and current in advanced],
        "shortcuts": [page for page in pages if page.key],
        "now_ms": now_ms,
    }
