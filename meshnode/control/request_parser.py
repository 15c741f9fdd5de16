"""Parses an operation's arguments from a JSON body or a GET query, raising typed errors.

Only the owner can use the socket. The limits keep a faulty client from exhausting memory or blocking the event loop.
"""

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final, get_origin

import msgspec
from starlette.requests import Request

from meshnode.api.json_values import check_item_count, from_json_builtins, parse_json
from meshnode.control.requests import BODY_BYTES, Arguments, RefusedError
from meshnode.errors import BusyError, UsageError
from meshnode.model.formatting import quoted

BODIES_BYTES: Final = 2 * BODY_BYTES  # total size of the bodies of concurrent requests
BODY_S: Final = 60.0  # timeout for receiving a body
_JSON: Final = "application/json"


class BodyBudget:
    """Reads requests, and limits the total size of their bodies in memory."""

    def __init__(self) -> None:
        self._taken: Counter[int] = Counter()  # bytes, by the id of each open request

    @asynccontextmanager
    async def arguments[A: Arguments](self, request: Request, kind: type[A]) -> AsyncIterator[A]:
        """Yield a request's arguments. Its body counts against the budget until the block ends."""
        try:
            yield await self._read(request, kind)
        finally:
            del self._taken[id(request)]

    async def _read[A: Arguments](self, request: Request, kind: type[A]) -> A:
        if request.method == "GET":
            return _parse_query(request, kind)
        if request.url.query:
            raise UsageError("a POST takes its arguments in a JSON body, not in the URL")
        try:
            async with asyncio.timeout(BODY_S):
                body = await self._body(request)
        except TimeoutError as error:
            late = UsageError(f"the request was not received within {BODY_S:.0f} seconds")
            raise RefusedError(408, late, {"Connection": "close"}) from error
        if not body:
            return from_json_builtins({}, kind)
        if request.headers.get("content-type", "").partition(";")[0].strip().lower() != _JSON:
            raise RefusedError(415, UsageError(f"the request body must be JSON, with `Content-Type: {_JSON}`"))
        return from_json_builtins(_parsed(body), kind)

    async def _body(self, request: Request) -> bytes:
        length = request.headers.get("content-length", "")
        if length.isdigit() and int(length) > BODY_BYTES:  # refuse without reading
            raise _too_large()
        body = bytearray()
        async for chunk in request.stream():
            if len(body) + len(chunk) > BODY_BYTES:
                raise _too_large()
            if self._taken.total() + len(chunk) > BODIES_BYTES:
                busy = BusyError("too much request data at once; try again, one request at a time")
                raise RefusedError(503, busy, {"Retry-After": "1", "Connection": "close"})
            self._taken[id(request)] += len(chunk)
            body += chunk
        return bytes(body)


def _too_large() -> RefusedError:
    return RefusedError(413, UsageError(f"a request must be at most {BODY_BYTES} bytes"), {"Connection": "close"})


def _parsed(body: bytes) -> Any:
    """Parse a JSON body. Its items are counted first, because parsing many small ones takes much memory."""
    try:
        text = body.decode(json.detect_encoding(body))  # `json` would accept unescaped surrogates
    except UnicodeDecodeError as error:
        raise UsageError(f"invalid JSON: {error}") from error
    try:
        check_item_count(text)
    except UsageError as error:
        raise RefusedError(413, error) from error
    # JSON allows lone surrogates, but they cannot be encoded as UTF-8.
    may_have_surrogates = "\\ud" in text or "\\uD" in text
    del text  # decoding again lowers peak memory: the parser frees its text before it copies the values
    raw = parse_json(body)
    if may_have_surrogates:
        _check_surrogates(raw)
    return raw


def _check_surrogates(raw: Any) -> None:
    if isinstance(raw, str):
        try:
            raw.encode()
        except UnicodeEncodeError as error:
            raise UsageError("text is not valid Unicode: it contains a lone surrogate") from error
    elif isinstance(raw, dict):
        for name, value in raw.items():
            _check_surrogates(name)
            _check_surrogates(value)
    elif isinstance(raw, list):
        for value in raw:
            _check_surrogates(value)


def _parse_query[A: Arguments](request: Request, kind: type[A]) -> A:
    """Convert the query string to the struct `kind`. Only a list parameter may be repeated."""
    list_names = {each.encode_name for each in msgspec.structs.fields(kind) if get_origin(each.type) is list}
    raw: dict[str, Any] = {}
    for name, text in request.query_params.multi_items():
        if name in list_names:
            raw.setdefault(name, []).append(text)
        elif name in raw:
            raise UsageError(f"query parameter {quoted(name)} appears twice")
        else:
            raw[name] = text
    try:
        return msgspec.convert(raw, kind, strict=False)  # numbers and booleans are text in a query
    except msgspec.ValidationError as error:
        raise UsageError(str(error)) from error
