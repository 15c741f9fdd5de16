"""The Tables page and its actions: digest, sync request and class change."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Route

from meshnode.control.web.display.texts import asked, count, shown
from meshnode.control.web.display.values import address, element_id
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import Context, Fragment, Page, Query, Web, action_response, read_form
from meshnode.control.web.pages import row, rows
from meshnode.model.policy import TableClass

LINES: Final = 500  # most tables shown; `meshnode table list` lists all
CLASS_DESCRIPTIONS: Final = {
    "shared": "it syncs to every member",
    "raw": "it syncs only while replicate_raw_ingress is on",
    "private": "it never leaves this device",
}


async def _tables(web: Web, _query: Query) -> Context:
    status, tables = await web.reads.status(), await web.reads.tables()
    return {
        "tables": [
            (each, address("/tables/rows", table=each.table), element_id(each.table)) for each in tables[:LINES]
        ],
        "tables_more": max(len(tables) - LINES, 0),
        "retired": status.retired,
        "waiting": sorted(status.waiting.items())[:LINES],
    }


def _routes(web: Web) -> Sequence[BaseRoute]:
    async def digest(request: Request) -> Response:
        table = (await read_form(request)).get("table", "")
        (found,) = await web.operations.digest(table)
        text = f"Digest of {shown(table)} over {count(found.rows, 'row')}: `{found.digest}`"
        return action_response(web, request, text, kind="info", back="/tables")

    async def request_sync(request: Request) -> Response:
        table = (await read_form(request)).get("table", "")
        receipt = await web.operations.request_sync(table=table)
        text = asked(shown(table), len(receipt.asked), sum(each.linked for each in receipt.asked))
        return action_response(web, request, text, back="/tables")

    async def classify(request: Request) -> Response:
        form = await read_form(request)
        table, kind = form.get("table", ""), form.get("class", "")
        await web.operations.classify(table, kind)
        web.reads.invalidate()
        text = f"{shown(table)} is now {shown(kind)}: {CLASS_DESCRIPTIONS.get(kind, '')}."
        return action_response(web, request, text, back=address("/tables/rows", table=table))

    return [
        Route("/tables/digest", digest, methods=["POST"]),
        Route("/tables/request-sync", request_sync, methods=["POST"]),
        Route("/tables/classify", classify, methods=["POST"]),
        Route("/tables/value", row.value_of(web)),
    ]


PAGE: Final = Page(
    "tables",
    "Tables",
    "t",
    fragments=(Fragment("tables", frozenset({RefreshTrigger.CHANGES, RefreshTrigger.TICK}), _tables),),
    routes=_routes,
)
PARTS: Final = (rows.page([(each.value, CLASS_DESCRIPTIONS[each.value]) for each in TableClass]), row.PAGE)
