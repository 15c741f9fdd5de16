"""The Tables page, its actions, and the downloads of tables and attachments."""

from collections.abc import AsyncIterator
from contextlib import aclosing
from dataclasses import asdict
from typing import Final
from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from meshnode.api.views.table_files import ExportChunk
from meshnode.control.web.display.texts import shown
from meshnode.control.web.display.values import address, element_id
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import ADVANCED, Context, Form, Fragment, Page, Query, Web, action_response
from meshnode.control.web.pages import mesh, revert, row, rows
from meshnode.control.web.pages.rows import selection_of, table_named
from meshnode.errors import UsageError
from meshnode.model.blobs import Attachment
from meshnode.model.formatting import pluralize
from meshnode.review.table_files.formats import MEDIA_TYPES

LINES: Final = 500  # most tables shown; `meshnode table list` lists all


class Download(StreamingResponse):
    """Closes its source when the response ends, so that a cancelled download releases its database snapshot."""

    def __init__(
        self, first: ExportChunk | bytes, rest: AsyncIterator[ExportChunk | bytes], name: str, media_type: str
    ) -> None:
        """Stream `first` and then `rest`. The caller reads `first`, so that an early error gives an error page."""

        async def body() -> AsyncIterator[str | bytes]:
            yield first if isinstance(first, bytes) else first.text
            async for chunk in rest:
                yield chunk if isinstance(chunk, bytes) else chunk.text

        disposition = f"attachment; filename*=UTF-8''{quote(name, safe='')}"
        super().__init__(body(), media_type=media_type, headers={"Content-Disposition": disposition})
        self._rest = rest

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async with aclosing(self._rest):  # type: ignore[type-var]
            await super().__call__(scope, receive, send)


async def download_table(web: Web, request: Request) -> Response:
    table, kind = request.query_params.get("table", ""), request.query_params.get("format", "csv")
    selection = selection_of(await table_named(web, request.query_params), request.query_params, web.now_ms())
    chunks = web.operations.export_text(table, format=kind, **asdict(selection) if selection else {})
    first = await anext(chunks)  # an unknown table or format gives an error page, not a broken file
    return Download(first, chunks, f"{table}.{kind}", MEDIA_TYPES[kind])


async def download_attachment(web: Web, request: Request) -> Response:
    """Serve an attachment, fetching it if needed. It comes from a member, so the browser must never render it."""
    attachment = Attachment.parse(request.query_params.get("attachment", ""))
    if attachment is None:
        raise UsageError("the URL names no attachment; select it on its row's page")
    pieces = web.operations.read_attachment(attachment)
    first = await anext(pieces, b"")  # missing content gives an error page, not a broken file
    response = Download(first, pieces, attachment.name or "attachment.bin", "application/octet-stream")
    response.headers["Content-Length"] = str(attachment.size)  # lets the browser show progress and notice a cut
    return response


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
        "/tables/export": download_table,
        "/tables/attachment": download_attachment,
    },
    under=ADVANCED,
)
PARTS: Final = (rows.PAGE, row.PAGE, revert.PAGE)
