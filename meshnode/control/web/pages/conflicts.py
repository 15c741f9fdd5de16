"""The Conflicts page, which shows a card for each cause and carries out the choices on it."""

from collections import Counter, defaultdict
from collections.abc import Sequence
from functools import partial
from typing import Final

from msgspec import UNSET
from starlette.requests import Request
from starlette.responses import Response

from meshnode.api.interface import CARD_CHANGED, CONFLICTS_PER_PAGE
from meshnode.api.json_values import parse_value
from meshnode.api.views.common import Value
from meshnode.api.views.conflicts import ConflictView, SettleReceipt
from meshnode.control.web.display.pagination import paginate
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import Context, Form, Fragment, Page, Query, Web, changed_response
from meshnode.errors import NotFoundError, UsageError
from meshnode.model.formatting import pluralize, quoted

CARDS: Final = 10  # on a page
PATH: Final = "/conflicts"
_SAVED_AGAIN: Final = "The file was saved again, so nothing was changed. Look at the new changes, and choose again."
_respond: Final = partial(changed_response, trigger=RefreshTrigger.CONFLICTS, back=PATH)


async def _cards(web: Web, query: Query) -> Context:
    """Return the template variables for one page of cards. Conflicts with one cause share a `group` and a card."""
    everything = query.get("show") == "all"
    table = query.get("table") or None
    missing = ""
    try:
        conflicts = await web.operations.conflicts(table, everything=everything, limit=CONFLICTS_PER_PAGE)
    except NotFoundError as error:  # the filter names an unknown table
        conflicts, missing = [], str(error)
    groups = defaultdict(list)
    for each in conflicts:
        groups[each.group].append(each.id)
    filters = {name: text for name, text in (("show", "all" if everything else ""), ("table", table or "")) if text}
    part = paginate(list(groups.values()), CARDS, PATH, {**filters, "page": query.get("page", "1")})
    ids_on_page = [each for ids in part.items for each in ids]
    if query.get("id") in (
        by_id := {each.id: each for each in conflicts}
    ):  # one conflict of a migration's card was opened
        ids_on_page = [query["id"]]
    undecided = [each for each in conflicts if each.status == "open"]
    return {
        "counts": (await web.reads.status()).conflicts,
        "cards": await web.operations.explain_conflicts(ids_on_page) if ids_on_page else [],
        "part": part,
        "by_id": by_id,
        "open_ids": [each.id for each in undecided],
        "open_groups": {each.group for each in undecided},
        "authors": _authors(undecided),
        "everything": everything,
        "table": table,
        "missing": missing,
        "cut": len(conflicts) >= CONFLICTS_PER_PAGE,  # there may be more conflicts than were read
    }


def _authors(conflicts: Sequence[ConflictView]) -> dict[str, str]:
    """Return a label for each device that wrote a side, by site. A missing or shared name gets the short id too."""
    names = {side.site: side.name for each in conflicts for side in (each.ours, each.theirs)}
    uses = Counter(names.values())
    return {site: name if name and uses[name] == 1 else f"{site[:8]} {name}" for site, name in sorted(names.items())}


async def _resolve(web: Web, request: Request, form: Form) -> Response:
    """Decide the cards whose space-separated ids the form has: by a preferred device, a choice or a typed value."""
    ids = form.get("id", "")
    if "versions" in form and await _has_other_versions(web, ids, form["versions"]):
        return _respond(web, request, _SAVED_AGAIN, kind="info")
    prefer = form.get("prefer") or None
    receipts = await web.operations.settle_conflicts(
        ids.split(),
        choice=None if prefer else form.get("choice"),
        prefer=prefer,
        value=_typed_value(form),
        exact=not prefer and len(ids.split()) < CONFLICTS_PER_PAGE,  # a form lists one page of a card's ids at most
    )
    return _report(web, request, receipts)


async def _has_other_versions(web: Web, conflict_id: str, shown: str) -> bool:
    """Return whether a whole file's card is outdated. Its conflict keeps its id while the devices go on saving."""
    cards = await web.operations.explain_conflicts([conflict_id])
    return any({side.version for side in card.sides} - {"", *shown.split()} for card in cards)


async def _dismiss(web: Web, request: Request, form: Form) -> Response:
    return _report(web, request, await web.operations.settle_conflicts(form.get("id", "").split(), choice="dismiss"))


def _typed_value(form: Form) -> Value:
    """Return the text or number that the user entered in place of either side, or UNSET if there is none."""
    if "text" in form:  # browsers change line endings, so the form says which the value had
        return form["text"].replace("\r\n", "\n").replace("\n", "\r\n" if form.get("crlf") else "\n")
    if "number" not in form:
        return UNSET
    try:
        value = parse_value(form["number"])
    except UsageError:
        value = None
    if not isinstance(value, int | float):
        raise UsageError(f"{quoted(form['number'])} is not a number such as 12 or 0.5, so nothing was changed")
    return value


def _report(web: Web, request: Request, receipts: Sequence[SettleReceipt]) -> Response:
    still_open = [each for each in receipts if not each.settled]
    if [each.text for each in receipts] == [CARD_CHANGED]:
        return _respond(web, request, f"Nothing was changed: {CARD_CHANGED}.", kind="info")
    if len(receipts) == 1 and still_open:
        raise UsageError(f"nothing was changed: {still_open[0].text}")
    if len(receipts) == 1:
        return _respond(web, request, f"{receipts[0].title}. You chose: {receipts[0].text}.")
    text = f"{pluralize(len(receipts) - len(still_open), 'decision')} made."
    if still_open:
        text += f" {len(still_open):,} left open, such as {still_open[0].title} ({still_open[0].text})."
    return _respond(web, request, text, kind="info" if still_open else "good")


PAGE: Final = Page(
    "conflicts",
    "Conflicts",
    "c",
    fragments=(Fragment("conflicts", frozenset({RefreshTrigger.CONFLICTS, RefreshTrigger.COARSE}), _cards),),
    actions={"resolve": _resolve, "leave": _dismiss},
    count=lambda status: status.conflicts.to_decide,
    urgent=True,
    tab="Conflicts",
)
