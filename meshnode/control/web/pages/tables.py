"""The Tables page and its actions: digest, sync request, class change, export and revert."""

from __future__ import annotations

from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from meshnode.control.web.display.texts import asked, count, shown
from meshnode.control.web.display.values import address, element_id
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import ADVANCED, Context, Form, Fragment, Page, Query, Web, action_response
from meshnode.control.web.pages import export, revert, row, rows
from meshnode.control.web.pages.export import download_attachment
from meshnode.model.policy import TableClass

LINES: Final = 500  # most tables shown; `meshnode table list` lists all
CLASS_DESCRIPTIONS: Final = {
    "shared": "it syncs to every device",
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
        "mismatches": status.mismatches,
        "mismatches_more": status.mismatches_more,
        "retired": status.retired,
        "waiting": sorted(status.waiting.items())[:LINES],  # the number of held events of each missing table
    }


async def _digest(web: Web, request: Request, form: Form) -> Response:
    table = form.get("table", "")
    (found,) = await web.operations.digest(table)
    text = f"Digest of {shown(table)} over {count(found.rows, 'row')}: `{found.digest}`"
    return action_response(web, request, text, kind="info", back="/tables")


async def _request_sync(web: Web, request: Request, form: Form) -> Response:
    table = form.get("table", "")
    receipt = await web.operations.request_sync(table=table)
    text = asked(shown(table), len(receipt.asked), sum(each.linked for each in receipt.asked))
    return action_response(web, request, text, back="/tables")


async def _classify(web: Web, request: Request, form: Form) -> Response:
    table, kind = form.get("table", ""), form.get("class", "")
    await web.operations.classify(table, kind)
    web.reads.invalidate()  # the cached table list has the old class
    text = f"{shown(table)} is now {shown(kind)}: {CLASS_DESCRIPTIONS.get(kind, '')}."
    return action_response(web, request, text, back=address("/tables/rows", table=table))


PAGE: Final = Page(
    "tables",
    "Tables",
    "t",
    fragments=(Fragment("tables", frozenset({RefreshTrigger.CHANGES, RefreshTrigger.TICK}), _tables),),
    actions={"digest": _digest, "request-sync": _request_sync, "classify": _classify, "confirm-revert": revert.confirm},
    resources={
        "/tables/value": row.full_value,
        "/tables/export": export.download_table,
        "/tables/attachment": download_attachment,
    },
    under=ADVANCED,
)
PARTS: Final = (rows.page([(each.value, CLASS_DESCRIPTIONS[each.value]) for each in TableClass]), row.PAGE, revert.PAGE)
