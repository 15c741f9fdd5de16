"""The Events page, a live view of the log, and the detail page of one event (SSP/1 §2)."""

from typing import Final

from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from meshnode.api.views.events import VERDICTS, EventPage, EventQuery, EventView
from meshnode.control.web.display.roster import SiteLabels
from meshnode.control.web.display.texts import parse_number, shown
from meshnode.control.web.display.values import DisplayValue, address, display_value, key_token
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import ADVANCED, Context, Fragment, Page, Query, Web
from meshnode.control.web.pages.row import download
from meshnode.errors import MeshError, NotFoundError, UsageError
from meshnode.model.event import parse_event_untrusted, split_event_untrusted
from meshnode.model.tokens import is_internal, without_internal

EVENTS: Final = 100  # per page, which also bounds the size of the DOM
INSIDE: Final = 24_000  # characters shown of an event's bytes and of each value; the download is complete
SEARCH_PAGES: Final = 64  # most log pages to search for an event id
CHOICES: Final = 200  # tables and sites to choose from
_END_OF_LOG: Final = 2**63 - 1  # above every position
_FILTERS: Final = ("table", "site", "verdict")


def _event_query(query: Query) -> EventQuery:
    table, site, verdict = (query.get(name) or None for name in _FILTERS)
    return EventQuery(table=table, site=site, verdict=verdict)


def _active_filters(query: Query) -> dict[str, str]:
    return {name: query[name] for name in _FILTERS if query.get(name)}


def _position(query: Query, name: str) -> int | None:
    """Return a query parameter as a log position, or None if it is absent. 18 digits always fit SQLite's integers."""
    text = query.get(name, "")
    if (position := parse_number(text)) is None and text:
        raise UsageError(f"{name} must be a log position, got {shown(text, 40)!r}")
    return position


async def _read(web: Web, query: Query) -> EventPage:
    """Read the requested page: the newest events, those up to a position, or those just above one."""
    above, upto = _position(query, "above"), _position(query, "upto")
    if above is not None:
        found = await web.operations.events(_event_query(query), after=above, limit=EVENTS)
        # These were read in ascending order. Present them like a descending page, which continues at its oldest.
        older = found.events[0].position if found.events else above + 1
        return EventPage(events=found.events[::-1], position=older, more=above > 0)
    return await web.operations.events(
        _event_query(query), before=_END_OF_LOG if upto is None else upto + 1, limit=EVENTS
    )


async def _events(web: Web, query: Query) -> Context:
    """Return a page of the log with its links. It follows new events, unless the address names a position."""
    page = await _read(web, query)
    labels, filters = SiteLabels(await web.reads.status()), _active_filters(query)
    is_live = _position(query, "above") is None and _position(query, "upto") is None
    newest = page.events[0].position if page.events else 0
    arrived = web.reads.recent_event_count(newest) if is_live and not filters else 0
    return {
        "events": [_line(each, labels) for each in page.events],
        "live": is_live,
        "came": max(arrived - EVENTS, 0),  # recent events that did not fit on the page
        "filtered": bool(filters),
        "pause": address("/events", upto=str(newest), **filters) if is_live and newest else "",
        "resume": "/events" if not filters else address("/events", **filters),
        "older": address("/events", upto=str(page.position - 1), **filters) if page.more and page.position > 1 else "",
        "newer": "" if is_live or not newest else address("/events", above=str(newest), **filters),
        # Where a filtered search stopped before it had filled the page.
        "looked": page.position if page.more and len(page.events) < EVENTS else 0,
    }


def _line(event: EventView, labels: SiteLabels) -> tuple[object, ...]:
    """Return an event's table row: the event without internal columns, its author, its key as text, and its URL."""
    key = ", ".join(display_value(each, most=32).text for each in without_internal(event.key or {}).values())
    event = replace(event, columns=[name for name in event.columns if not is_internal(name)])
    return event, labels.of(event.site), key, address("/events/one", position=str(event.position))


async def _newer(web: Web, query: Query) -> Context:
    """Estimate how many events have arrived since the page was paused."""
    paused_at = _position(query, "upto")
    if paused_at is None:
        return {"newer_than": 0}
    found = await web.operations.events(_event_query(query), before=_END_OF_LOG, limit=1)
    return {"newer_than": max(found.events[0].position - paused_at, 0) if found.events else 0}


async def _choices(web: Web, query: Query) -> Context:
    """Return the options of the table, device and verdict filters. Missing tables with held events count too."""
    status = await web.reads.status()
    named = [each.table for each in await web.reads.tables()] + sorted(status.waiting)
    sites = [(each.site, shown(each.name or each.short, 40), each.short) for each in SiteLabels(status).all[:CHOICES]]
    return {
        "choices": [(name, shown(name, 40)) for name in named[:CHOICES]],
        "sites": sites,
        "verdicts": VERDICTS,
        "chosen": {name: query.get(name, "") for name in _FILTERS},
    }


async def _event_details(web: Web, query: Query) -> Context:
    verify = bool(query.get("verify"))
    event = await event_at(web, query, verify=verify)
    data = bytes.fromhex(str(event.bytes))
    key = without_internal(event.key or {})
    return {
        "title": f"Event {event.position:,}",
        "event": event,
        "verified": verify,
        "by": SiteLabels(await web.reads.status()).of(event.site),
        "keys": [(shown(name, 40), display_value(value, INSIDE)) for name, value in key.items()],
        "values": written(data),
        "data": display_value(data, INSIDE),
        "check": address("/events/one", position=str(event.position), verify="1"),
        "download": address("/events/bytes", position=str(event.position)),
        "row": address("/tables/row", table=event.table, key=key_token(key)) if key else "",
    }


async def event_at(web: Web, query: Query, *, verify: bool = False) -> EventView:
    position = _position(query, "position") or 0
    found = await web.operations.events(EventQuery(bytes=True, verify=verify), after=max(position - 1, 0), limit=1)
    if not found.events or found.events[0].position != position:
        raise NotFoundError(f"position {position:,} has no event; it was removed or never existed")
    return found.events[0]


async def position_of(web: Web, id_: str, ms: int) -> int:
    """Find an event's log position by id and timestamp, searching from the newest. Raises NotFoundError."""
    before = _END_OF_LOG
    for _ in range(SEARCH_PAGES):
        page = await web.operations.events(EventQuery(since_ms=ms, until_ms=ms), before=before, limit=EVENTS)
        found = next((each.position for each in page.events if each.id == id_), None)
        if found is not None:
            return found
        if not page.more:
            break
        before = page.position
    raise NotFoundError(f"event {shown(id_, 16)} was not found; it was removed from the log or is too far back")


def written(data: bytes) -> list[tuple[str, DisplayValue]]:
    """Return the event's column values. Empty for a delete or an unreadable event."""
    try:
        event = parse_event_untrusted(split_event_untrusted(data), data)
    except MeshError:
        return []
    columns = without_internal(event.columns or {})
    room = INSIDE * 8 // max(len(columns), 8)  # more than eight columns share the space of eight
    return [(shown(name, 60), display_value(value, room)) for name, value in columns.items()]


async def _event_bytes(web: Web, request: Request) -> Response:
    event = await event_at(web, dict(request.query_params))
    return download(bytes.fromhex(str(event.bytes)), f"event-{event.position}.cose")


async def _event_by_id(web: Web, request: Request) -> Response:
    """Redirect to the page of the event that the URL names by its `id` and its timestamp, `ms`."""
    query = request.query_params
    position = await position_of(web, query.get("id", ""), _position({"ms": query.get("ms", "")}, "ms") or 0)
    return RedirectResponse(request.scope["root_path"] + address("/events/one", position=str(position)), 303)


PAGE: Final = Page(
    "events",
    "Events",
    "e",
    fragments=(
        Fragment("newer", frozenset({RefreshTrigger.CHANGES, RefreshTrigger.TICK}), _newer),
        Fragment("events", frozenset({RefreshTrigger.CHANGES, RefreshTrigger.TICK}), _events),
    ),
    context=_choices,
    under=ADVANCED,
    resources={"/events/bytes": _event_bytes, "/events/named": _event_by_id},
)
PARTS: Final = (Page("event", "Event", "", path="/events/one", context=_event_details, under=ADVANCED),)
