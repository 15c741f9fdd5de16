"""The download of an attachment. Its content comes from a member, so the browser must never render it."""

from __future__ import annotations

from starlette.requests import Request
from starlette.responses import Response

from meshnode.control.web.page_context import Web
from meshnode.control.web.pages.export import Download
from meshnode.errors import UsageError
from meshnode.model.blobs import Attachment


async def download_attachment(web: Web, request: Request) -> Response:
    """Serve an attachment, fetching it from a member if needed."""
    attachment = Attachment.parse(request.query_params.get("attachment", ""))
    if attachment is None:
        raise UsageError("the URL names no attachment; select it on its row's page")
    pieces = web.operations.read_attachment(attachment)
    first = await anext(pieces, b"")  # missing content gives an error page, not a broken file
    response = Download(first, pieces, attachment.name or "attachment.bin", "application/octet-stream")
    response.headers["Content-Length"] = str(attachment.size)  # lets the browser show progress and notice a cut
    return response
