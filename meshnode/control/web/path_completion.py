"""Complete a path as the user types it, from the names in one folder."""

import asyncio
import os
from contextlib import suppress
from itertools import islice
from typing import Final

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from meshnode.control.web.display.texts import shown
from meshnode.control.web.page_context import Web
from meshnode.util.file_guard import SUFFIXES

SCANNED: Final = 10_000  # the most entries of a folder that are read
OFFERED: Final = 50


async def complete(_web: Web, request: Request) -> Response:
    return JSONResponse(await asyncio.to_thread(completions, request.query_params.get("typed", "")))


def completions(typed: str) -> list[str]:
    """Return the paths that continue a full one, with a separator after each folder. Hidden ones come last."""
    start = os.path.basename(typed)
    prefix = typed.removesuffix(start)  # as typed, since the browser offers only what contains the typed text
    names = []
    if os.path.isabs(folder := os.path.expanduser(prefix)):
        with suppress(OSError, ValueError), os.scandir(folder) as entries:
            names = [each.name for each in islice(entries, SCANNED) if _is_offered(each.name, start)]
    names.sort(key=lambda name: (name.startswith("."), name.casefold()))
    return [prefix + name + (os.sep if os.path.isdir(folder + name) else "") for name in names[:OFFERED]]


def _is_offered(name: str, start: str) -> bool:
    """Leave out SQLite's side files, and names that a text field would change or show misleadingly."""
    is_plain = shown(name, len(name)) == name
    return name.casefold().startswith(start.casefold()) and is_plain and not name.endswith(SUFFIXES[1:])
