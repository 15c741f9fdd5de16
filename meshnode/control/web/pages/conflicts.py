"""The Conflicts page, which shows concurrent writes side by side and resolves them."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from meshnode.api.interface import CONFLICTS_PER_PAGE
from meshnode.api.views.common import Status
from meshnode.api.views.conflicts import ConflictReceipt, ConflictView, SideView
from meshnode.control.web.display.conflict_values import ConflictValue, key_of, values_of
from meshnode.control.web.display.pagination import paginate
from meshnode.control.web.display.texts import shown
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import Context, Form, Fragment, Page, Query, Web, action_response
from meshnode.errors import NotFoundError

CARDS: Final = 10  # conflicts on a page
PATH: Final = "/conflicts"
NAME: Final = 32  # characters of a device's name on a button
_UNDECIDED: Final = ("open", "acknowledged")  # statuses that can still be resolved
_OUTCOMES: Final = {"ours": 0, "theirs": 1}
_SUBJECTS: Final = {  # the kinds of conflict that are not about concurrent writes
    "origin": "different origins",
    "unique": "same unique value",
    "id": "same id",
    "duplicate": "duplicate row",
    "orphan": "missing parent row",
    "incomplete": "edited and deleted",
    "invalid": "invalid row",
    "cycle": "moved into each other",
}


@dataclass(frozen=True, slots=True)
class SideCard:
    """One of a conflict's two writes, formatted for display."""

    site: str
    name: str
    here: bool  # written by this device
    values: Sequence[ConflictValue]
    written_ms: int
    shows: bool
    usable: bool  # it can be preferred


@dataclass(frozen=True, slots=True)
class ConflictCard:
    """A conflict, formatted for display."""

    id: str
    table: str
    key: str
    column: str | None
    sides: Sequence[SideCard]
    certainty: str
    neither: bool
    between_origins: bool  # there is no current value, so it cannot be dismissed
    status: str
    reason: str
    recorded_ms: int
    undecided: bool
    subject: str  # what the conflict is about if it has no column
    detail: str  # why an adopted file does not show the row

    @property
    def what(self) -> str:
        """A description of the conflict for a button's accessible name."""
        column = self.subject if self.column is None else f"column {shown(self.column, NAME)}"
        return f"{shown(self.table, NAME)}, row {shown(self.key, NAME)}, {column}"


async def _cards(web: Web, query: Query) -> Context:
    everything = query.get("show") == "all"
    table = query.get("table") or None
    missing = ""
    try:
        found = await web.operations.conflicts(table, everything=everything, limit=CONFLICTS_PER_PAGE)
    except NotFoundError as error:
        found, missing = [], str(error)
    kept = {name: text for name, text in (("show", "all" if everything else ""), ("table", table or "")) if text}
    status = await web.reads.status()
    part = paginate(found, CARDS, PATH, {**kept, "page": query.get("page", "1")})
    return {
        "counts": status.conflicts,
        "cards": [card_of(each, status.site) for each in part.items],
        "part": part,
        "everything": everything,
        "table": table,
        "missing": missing,
        "cut": len(found) >= CONFLICTS_PER_PAGE,
    }


def card_of(conflict: ConflictView, own: str) -> ConflictCard:
    """Build the card for a conflict."""
    names = distinct_names(conflict.ours, conflict.theirs)
    views = list(zip((conflict.ours, conflict.theirs), names, ("ours", "theirs"), strict=True))
    sides = [
        SideCard(
            site=side.site,
            name=name,
            here=side.site == own,
            values=values_of(conflict, side),
            written_ms=side.hlc[0],
            shows=conflict.shown == which,
            usable=side.kept,
        )
        for side, name, which in views
    ]
    return ConflictCard(
        id=conflict.id,
        table=conflict.table,
        key=key_of(conflict),
        column=conflict.column,
        sides=sides,
        certainty="" if conflict.kind in _SUBJECTS else certainty_of(conflict.certainty, *names),
        neither=conflict.shown not in _OUTCOMES and conflict.kind != "origin",
        between_origins=conflict.kind == "origin",
        status=conflict.status,
        reason=reason_of(conflict.reason, {side.site: name for side, name, _ in views}),
        recorded_ms=conflict.recorded_ms,
        undecided=conflict.status in _UNDECIDED or (bool(conflict.detail) and conflict.kind != "duplicate"),
        subject=_SUBJECTS.get(conflict.kind, "row existence"),
        detail=reason_of(conflict.detail, {}),
    )


def distinct_names(*sides: SideView) -> list[str]:
    """Return each side's name, with short ids added if the names are equal."""
    names = [shown(side.name, NAME) or side.site[:8] for side in sides]
    if len(set(names)) == len(names):
        return names
    return [f"{name} {side.site[:8]}" for name, side in zip(names, sides, strict=True)]


def certainty_of(certainty: str, ours: str, theirs: str) -> str:
    """Explain how certain it is that the writes were concurrent."""
    if certainty == "certain":
        return "Certain: neither device had seen the other's write."
    return f"Possible: it is unknown whether {theirs} had seen the write by {ours}."


def reason_of(reason: str, names: Mapping[str, str]) -> str:
    """Format the reason for closing a conflict as a sentence, replacing site ids with names."""
    for site, name in names.items():
        reason = re.sub(rf"\b{site[:8]}(?:{site[8:]})?\b", lambda _, name=name: name, reason)  # type: ignore[misc]
    return f"{reason[:1].upper()}{reason[1:].removesuffix('.')}." if reason else ""


def outcome(receipt: ConflictReceipt, name: str) -> str:
    """Describe the result of resolving or dismissing a conflict."""
    now = {"ours": "This device's value is current.", "theirs": "The other device's value is current."}
    shows = now.get(receipt.shown, "A later write has replaced both values.")
    if receipt.preferred is None:
        return f"Conflict {receipt.id[:8]} dismissed. {shows}"
    if receipt.kind in _SUBJECTS:
        return f"Conflict {receipt.id[:8]} resolved in favor of {name}."
    did = "was already current" if receipt.event is None else f"was written again as event {receipt.event[:8]}"
    return f"Conflict {receipt.id[:8]} resolved: the value from {name} {did}."


def _name_of(status: Status, site: str) -> str:
    known = {status.site: status.name} | {peer.site: peer.name for peer in status.peers}
    return shown(known.get(site, ""), NAME) or shown(site, 8)


async def _resolve(web: Web, request: Request, form: Form) -> Response:
    site = form.get("site", "")
    receipt = await web.operations.resolve_conflict(form.get("id", ""), prefer=site)
    return _respond(web, request, outcome(receipt, _name_of(await web.reads.status(), site)))


async def _leave(web: Web, request: Request, form: Form) -> Response:
    return _respond(web, request, outcome(await web.operations.acknowledge_conflict(form.get("id", "")), ""))


def _respond(web: Web, request: Request, text: str) -> Response:
    web.reads.invalidate()
    web.hub.wake(RefreshTrigger.CONFLICTS)
    return action_response(web, request, text, back=PATH)


PAGE: Final = Page(
    "conflicts",
    "Conflicts",
    "c",
    fragments=(Fragment("conflicts", frozenset({RefreshTrigger.CONFLICTS, RefreshTrigger.COARSE}), _cards),),
    actions={"resolve": _resolve, "leave": _leave},
    count=lambda status: status.conflicts.certain + status.conflicts.possible,
    urgent=True,
)
