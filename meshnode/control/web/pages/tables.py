"""The Tables page and its actions: digest, sync request, class change, export and revert."""

from __future__ import annotations

from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from meshnode.control.web.display.texts import shown
from meshnode.control.web.display.values import address, element_id
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import ADVANCED, Context, Form, Fragment, Page, Query, Web, action_response
from meshnode.control.web.pages import export, mesh, revert, row, rows
from meshnode.control.web.pages.export import download_attachment
from meshnode.model.formatting import pluralize

LINES: Final = 500  # most tables shown; `meshnode table list` lists all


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
    text = f"Digest of {shown(table)} over {pluralize(found.rows, 'row')}: `{found.digest}`"
    return action_response(web, request, text, kind="info", back="/tables")


async def _classify(web: Web, request: Request, form: Form) -> Response:
    table, kind = form.get("table", ""), form.get("class", "")
    await web.operations.classify(table, kind)
    web.reads.invalidate()  # the cached table list has the old class
    text = f"{shown(table)} is now {shown(kind)}: {rows.CLASS_DESCRIPTIONS.get(kind, '')}."
    return action_response(web, request, text, back=address("/tables/rows", table=table))


PAGE: Final = Page(
    "tables",
    "Tables",
    "t",
    fragments=(Fragment("tables", frozenset({RefreshTrigger.CHANGES, RefreshTrigger.TICK}), _tables),),
    actions={
        "digest": _digest,
        "request-sync": mesh.request_sync,
        "classify": _classify,
        "confirm-revert": revert.confirm,
    },
    resources={
        "/tables/value": row.full_value,
        "/tables/export": export.download_table,
        "/tables/attachment": download_attachment,
    },
    under=ADVANCED,
)
PARTS: Final = (rows.PAGE, row.PAGE, revert.PAGE)
