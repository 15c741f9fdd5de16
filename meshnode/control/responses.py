"""Control API responses: JSON, JSON Lines, and errors, which are always JSON."""

import asyncio
import logging
from collections.abc import AsyncIterator, Coroutine
from typing import Any, Final

from starlette.responses import Response, StreamingResponse

from meshnode.api.json_values import to_json
from meshnode.control.requests import RefusedError, encode_error, http_status
from meshnode.errors import InternalError, MeshError, TransportError
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.tasks import cancel_and_wait, racing

LOG = logging.getLogger("meshnode.control")
STOPPED: Final = "the node was stopped during the request"
INTERNAL: Final = "internal error; see the node's log for details"
JSON_TYPE: Final = "application/json"
LINES_TYPE: Final = "application/jsonl"


def json_response(value: Any) -> Response:
    return Response(_line(value), media_type=JSON_TYPE)


def jsonl_response(views: AsyncIterator[Any], stopping: asyncio.Event, *, endless: bool) -> Response:
    return StreamingResponse(_lines(views, stopping, endless=endless), media_type=LINES_TYPE)


def error_response(error: Exception) -> Response:
    if isinstance(error, RefusedError):
        return Response(_line(encode_error(error.error)), error.status, dict(error.headers), JSON_TYPE)
    public = _public_error(error)
    return Response(_line(encode_error(public)), http_status(type(public)), media_type=JSON_TYPE)


async def unless_stopped[T](operation: Coroutine[Any, Any, T], stopping: asyncio.Event) -> T:
    """Await a long operation. If the node stops first, cancel it and raise TransportError."""
    async with racing(stopping.wait(), operation) as (_, answer):
        if not answer.done():
            raise TransportError(STOPPED)
        return answer.result()


async def _lines(views: AsyncIterator[Any], stopping: asyncio.Event, *, endless: bool) -> AsyncIterator[bytes]:
    """Yield an empty line to confirm the subscription, then one line per view. An error is the last line."""
    stop = asyncio.ensure_future(stopping.wait())
    next_view: asyncio.Future[Any] | None = None
    try:
        yield b"\n"
        while True:
            next_view = asyncio.ensure_future(anext(views))
            await asyncio.wait({stop, next_view}, return_when=asyncio.FIRST_COMPLETED)
            if next_view.done():
                yield _line(next_view.result())
            elif endless:  # the node is stopping
                return
            else:  # part of a result must not look complete
                raise TransportError(STOPPED)
    except StopAsyncIteration:
        return
    except Exception as error:
        yield _line(encode_error(_public_error(error)))
    finally:
        await cancel_and_wait(stop, next_view)
        close = getattr(views, "aclose", None)
        if close is not None:
            await close()


def _line(value: Any) -> bytes:
    """Encode one line, replacing lone surrogates, which file names can contain."""
    return to_json(value).encode("utf-8", "replace") + b"\n"


def _public_error(error: Exception) -> MeshError:
    """Return the error for the client, to whom the details of an unexpected one are not shown."""
    if not isinstance(error, MeshError):
        log_event(LOG, logging.ERROR, LogEvent.FAULT, trace=error, work="a control request")
        return MeshError(INTERNAL)
    return MeshError(INTERNAL, text=error.text) if isinstance(error, InternalError) else error
