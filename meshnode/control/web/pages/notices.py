"""The Notices page, which lists notices with advice and acknowledges them."""

from collections import Counter
from collections.abc import Container
from dataclasses import dataclass
from functools import partial
from typing import Final
from urllib.parse import urlencode

from starlette.requests import Request
from starlette.responses import Response

from meshnode.api.views.common import NoticeView, Status
from meshnode.control.web.display import values
from meshnode.control.web.display.notice_help import NoticeHelp, help_for_notice
from meshnode.control.web.display.pagination import paginate
from meshnode.control.web.display.texts import parse_number, shown
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import ADVANCED, Context, Form, Fragment, Page, Query, Web, changed_response
from meshnode.errors import UsageError
from meshnode.model.formatting import pluralize

LINES: Final = 20  # notices on a page
CHOICES: Final = 12  # most frequent kinds offered as filters
PATH: Final = "/notices"
_respond: Final = partial(changed_response, trigger=RefreshTrigger.NOTICES, back=PATH)


@dataclass(frozen=True, slots=True)
class NoticeLine:
    view: NoticeView
    kind: NoticeHelp
    name: str  # the device concerned, if any
    member: str = ""  # URL of that device's page, if it is or was a member
    rows: str = ""  # URL of the table's page, if it is replicated

    @property
    def what(self) -> str:
        """A description of the notice for a button's accessible name."""
        about = [shown(part, 32) for part in (self.name, self.view.table) if part]
        return ", ".join([self.kind.title, *about])


async def _lines(web: Web, query: Query) -> Context:
    everything, kind = query.get("show") == "all", query.get("kind") or None
    notices = await web.operations.notices(everything=everything)
    status = await web.reads.status()
    tables = {each.table for each in await web.reads.tables() if not each.unusable}
    kinds = Counter(each.kind for each in notices)
    chosen = [each for each in notices if kind in (None, each.kind)]
    filters = {name: text for name, text in (("show", "all" if everything else ""), ("kind", kind or "")) if text}
    part = paginate(chosen, LINES, PATH, {**filters, "page": query.get("page", "1")})
    return {
        "lines": [line_of(each, status, tables) for each in part.items],
        "part": part,
        "everything": everything,
        "kind": kind,
        "total": len(chosen),
        "unseen": sum(not each.acknowledged for each in chosen),
        # Posted back by "acknowledge all", which then leaves newer notices alone.
        "until_ms": max((each.last_ms for each in chosen), default=0),
        "choices_of_kind": _choices(kinds, kind, everything=everything),
    }


def line_of(view: NoticeView, status: Status, tables: Container[str] = ()) -> NoticeLine:
    """Add help text to a notice, and links to its device and its table if they are known here (`tables`)."""
    names = {status.site: status.name} | {peer.site: peer.name for peer in status.peers}
    name = (names.get(view.site) or view.site[:8]) if view.site else ""
    member_url = values.address("/members", device=view.site) if view.site in names else ""
    rows_url = values.address("/tables/rows", table=view.table) if view.table in tables else ""
    return NoticeLine(view, help_for_notice(view.kind), name, member_url, rows_url)


def _choices(kinds: Counter[str], chosen: str | None, *, everything: bool) -> list[tuple[str, str, bool, int | None]]:
    """Return the filter links as (label, URL, is selected, count): all kinds, the commonest, and the chosen one."""

    def address(kind: str) -> str:
        query = {"show": "all" if everything else "", "kind": kind}
        return f"{PATH}?{urlencode({name: text for name, text in query.items() if text})}"

    common = [name for name, _ in kinds.most_common(CHOICES)]
    if chosen is not None and chosen not in common:
        common.append(chosen)
    every = ("All kinds", address(""), chosen is None, kinds.total())
    return [every, *((help_for_notice(name).title, address(name), name == chosen, kinds[name]) for name in common)]


async def _acknowledge(web: Web, request: Request, form: Form) -> Response:
    if (number := parse_number(form.get("id", ""))) is None:
        raise UsageError("the notice id must be a number")
    await web.operations.acknowledge([number])
    return _respond(web, request, f"Notice {number} acknowledged. It will reappear if it recurs.")


async def _acknowledge_all(web: Web, request: Request, form: Form) -> Response:
    """Acknowledge the notices on all pages, except those raised since the page was rendered."""
    until_ms = parse_number(form.get("until_ms", "")) or 0
    notices = await web.operations.notices(kind=form.get("kind") or None)
    seen = [each.id for each in notices if each.last_ms <= until_ms]
    done = (await web.operations.acknowledge(seen)).acknowledged if seen else 0
    newer = len(notices) - len(seen)
    kept_text = f" Kept {pluralize(newer, 'newer notice')}." if newer else ""
    return _respond(web, request, f"{pluralize(done, 'notice')} acknowledged.{kept_text}")


PAGE: Final = Page(
    "notices",
    "Notices",
    "n",
    fragments=(Fragment("notices", frozenset({RefreshTrigger.NOTICES, RefreshTrigger.COARSE}), _lines),),
    actions={"acknowledge": _acknowledge, "acknowledge-all": _acknowledge_all},
    count=lambda status: sum(notice.adds_to_status for notice in status.notices),
    under=ADVANCED,
)
