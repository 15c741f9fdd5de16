"""The detail page of a row: each column's value, state and last write, and the row's history."""

from dataclasses import dataclass
from typing import Any, Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from meshnode.api.views.common import CellView, ClockView, RowExplanation
from meshnode.control.web.display.roster import SiteLabel, SiteLabels
from meshnode.control.web.display.texts import exact_time, shown
from meshnode.control.web.display.values import (
    CLEARED,
    EVICTED,
    UNMATERIALIZED,
    DisplayValue,
    address,
    display_changes,
    display_value,
    element_id,
    key_of,
    key_token,
)
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import OVERVIEW, Context, Fragment, Page, Query, Web
from meshnode.control.web.pages.rows import hidden_rows, link_back
from meshnode.errors import NotFoundError
from meshnode.model.tokens import is_internal, without_internal
from meshnode.review.conflicts.versions import content_id_of

PREVIEW: Final = 120  # characters of a collapsed value
INSIDE: Final = 200_000  # characters of all expanded values together; each links to its full content
CONFLICTS: Final = 20  # most conflicts shown
HISTORY_ENTRIES: Final = 20  # per page


async def _history(web: Web, query: Query) -> Context:
    """Return a page of the row's history. Each entry links to a revert to the millisecond before it."""
    row = {"table": query.get("table", ""), "key": query.get("key", "")}
    here = row | {"listing": query.get("listing", "")}
    before = query.get("before") or None
    history = await web.operations.history(row["table"], key_of(row["key"]), before=before, limit=HISTORY_ENTRIES)
    labels = SiteLabels(await web.reads.status())
    return {
        "history": [
            (each, labels.of(each.site), display_changes(each.changes),
             address("/tables/revert", **row, to=exact_time(each.time_ms - 1)))
            for each in history.entries
        ],
        "history_warnings": history.warnings,
        "newest": address("/tables/row", **here) if before else "",
        "older": address("/tables/row", **here, before=history.entries[-1].event) if history.more else "",
    }  # fmt: skip


@dataclass(frozen=True, slots=True)
class Authorship:
    by: SiteLabel
    ms: int
    logical: int
    event: str


@dataclass(frozen=True, slots=True)
class DisplayedCell:
    name: str
    mark: str
    state: str
    value: DisplayValue
    write: Authorship | None
    href: str  # URL of the full value, if it is truncated


async def _row(web: Web, query: Query) -> Context:
    table, key = query.get("table", ""), key_of(query.get("key", ""))
    explanation = await web.operations.explain(table, key)
    if explanation is None:
        raise NotFoundError(f"table {shown(table)!r} has no record of this row")
    labels = SiteLabels(await web.reads.status())
    # Rows with other tokens or origins share the content ID, so compare the whole key too.
    candidates = await web.operations.conflicts(table, content_id=content_id_of(key))
    conflicts = [each for each in candidates if each.key == key]
    hidden = (await hidden_rows(web, table, key)).reasons.get(key_token(key), "")  # why an adopted file omits it
    characters_per_column = INSIDE // max(len(explanation.columns), 1)
    return {
        "found": explanation,
        "standing": ("warn", "not in the file") if hidden else _badge(explanation),
        "hidden": hidden,
        "keys": [
            (shown(name, 40), display_value(value, INSIDE // 16, PREVIEW))
            for name, value in without_internal(key).items()
        ],
        "cells": [
            _cell(query, each, labels, characters_per_column)
            for each in explanation.columns
            if not is_internal(each.name)
        ],
        "existence": _authorship(explanation.existence, labels),  # the write that decides whether it exists
        "last_delete": await _last_delete(web, explanation, labels),
        "conflicts": conflicts[:CONFLICTS],
        "people": labels,
    }


async def _last_delete(web: Web, row: RowExplanation, labels: SiteLabels) -> Authorship | None:
    """Return the latest delete that a user has made, or None if the recent history does not prove one.

    The tombstone of a row that is back may be the delete that a device signs before it inserts a key again.
    """
    if row.tombstone is None or not (row.exists or row.withheld):
        return _authorship(row.tombstone, labels)
    history = await web.operations.history(row.table, row.key)
    delete = next((each for each in history.entries if each.action == "delete"), None)
    if delete is None or not delete.certain:
        return None
    return Authorship(labels.of(delete.site), delete.time_ms, 0, delete.event)


def _badge(found: RowExplanation) -> tuple[str, str]:
    """Return the colour class and label for a row's state. A row is withheld while a constraint refuses it."""
    if found.exists:
        return "good", "visible"
    if found.withheld:
        return "warn", "rejected"
    # A reason here means that another program removed the row from the SQL table.
    return "idle", "not in the table" if found.reason else "deleted"


def _cell(query: Query, cell: CellView, labels: SiteLabels, room: int) -> DisplayedCell:
    """Format one column in up to `room` characters, with a link to the full value if it does not fit."""
    value = {"cleared": CLEARED, "unmaterialized": UNMATERIALIZED}.get(cell.state)
    # UNSET means that the cell was written, but its value is no longer available.
    if value is None:
        value = EVICTED if cell.value is msgspec.UNSET else display_value(cell.value, room, PREVIEW)
    href = ""
    if value.large and not value.whole:  # the preview is cut, and so is the expanded text
        href = address("/tables/value", table=query["table"], key=query["key"], column=cell.name)
    return DisplayedCell(
        shown(cell.name, 60), element_id(cell.name), cell.state, value, _authorship(cell.clock, labels), href
    )


def _authorship(clock: ClockView | None, labels: SiteLabels) -> Authorship | None:
    return None if clock is None else Authorship(labels.of(clock.site), *clock.hlc, clock.event)


async def full_value(web: Web, request: Request) -> Response:
    """Serve a full value as text or a download. `nosniff` keeps it from rendering as HTML."""
    query = request.query_params
    found = await web.operations.explain(query.get("table", ""), key_of(query.get("key", "")))
    cells = {} if found is None else {each.name: each.value for each in found.columns}
    value: Any = cells.get(query.get("column", ""), msgspec.UNSET)
    if value is msgspec.UNSET:
        raise NotFoundError("there is no such value")
    if isinstance(value, bytes):
        return download(value, "value.bin")
    return Response(str(value).encode("utf-8", "backslashreplace"), media_type="text/plain; charset=utf-8")


def download(data: bytes, name: str) -> Response:
    headers = {"Content-Disposition": f'attachment; filename="{name}"'}
    return Response(data, media_type="application/octet-stream", headers=headers)


async def _title(_web: Web, query: Query) -> Context:
    key = key_of(query.get("key", ""))
    named = ", ".join(shown(value.hex() if isinstance(value, bytes) else value, 40) for value in key.values())
    back = link_back(query)
    return {"title": named or "Row", "back": back, "table_name": shown(query.get("table", "")), "key": key_token(key)}


PAGE: Final = Page(
    "row",
    "Row",
    "",
    path="/tables/row",
    fragments=(
        Fragment("row", frozenset({RefreshTrigger.CHANGES, RefreshTrigger.CONFLICTS}), _row),
        Fragment("history", frozenset({RefreshTrigger.CHANGES}), _history),
    ),
    context=_title,
    under=OVERVIEW,
)
