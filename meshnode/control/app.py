"""The ASGI application that serves the control API."""

import asyncio
import hmac
import logging
import os
from collections.abc import Callable, Mapping
from functools import partial
from importlib.resources import files
from typing import Any, Final

import msgspec
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.types import ASGIApp, Receive, Scope, Send

from meshnode import __version__
from meshnode.api.interface import LEAVE_S, ROWS_PER_IMPORT, ROWS_PER_PAGE, Operations
from meshnode.api.views.events import EVENTS_PER_PAGE
from meshnode.api.views.metrics import CONTENT_TYPE, exposition
from meshnode.control import requests, routes
from meshnode.control.request_parser import BodyBudget
from meshnode.control.requests import API, RefusedError
from meshnode.control.responses import JSON_TYPE, error_response, json_response, jsonl_response, unless_stopped
from meshnode.control.routes import METRICS, ROUTES, Route
from meshnode.errors import NotFoundError, UsageError
from meshnode.util.log_events import LogEvent, log_event

DOCUMENT: Final = "openapi.json"
DOCUMENT_PATH: Final = f"{API}/{DOCUMENT}"

Handler = Callable[[Operations, Any], Any]

LOG = logging.getLogger("meshnode.control")


def control_app(
    operations: Operations,
    *,
    token: str | None,
    stopping: asyncio.Event,
    answers: Mapping[str, Handler] | None = None,
) -> ASGIApp:
    """Return the API for a node. Requests must carry `token`, if given. Streams end when `stopping` is set.

    `answers` maps route names to handlers that replace the node's.
    """
    bodies, overrides = BodyBudget(), answers or {}

    async def call(route: Route, request: Request) -> Response:
        handler = overrides.get(route.name) or partial(dispatch, route)
        async with bodies.arguments(request, route.takes) as arguments:
            work = handler(operations, arguments)
            if route.streams:
                return jsonl_response(work, stopping, endless=route.operation.endless)
            result = await (unless_stopped(work, stopping) if route.operation.waits else work)
        if route is METRICS and request.method == "GET":  # as Prometheus scrapes it
            return Response(exposition(result), media_type=CONTENT_TYPE)
        return json_response(result)

    async def serve(scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        try:
            _check_token(request, token)
            response = _document(request) if scope["path"] == DOCUMENT_PATH else await call(_route(request), request)
        except ClientDisconnect:
            return
        except Exception as error:
            response = error_response(error)
        await response(scope, receive, send)

    return serve


def _check_token(request: Request, token: str | None) -> None:
    """Require the token. There is none on a Unix socket, whose file mode restricts access instead."""
    given = request.headers.get("authorization", "").encode()
    if token is not None and not hmac.compare_digest(given, f"Bearer {token}".encode()):
        missing = UsageError("the control token is missing or wrong")
        raise RefusedError(401, missing, {"WWW-Authenticate": "Bearer"})


def _route(request: Request) -> Route:
    route = ROUTES.get(request.scope["path"])
    if route is None:
        raise NotFoundError(
            f"no such operation: the node may be older than this client; GET {DOCUMENT_PATH} lists its operations"
        )
    log_event(LOG, logging.DEBUG, LogEvent.ASKED, operation=route.path)
    _check_method(request, *(("GET", "POST") if route.reads else ("POST",)))
    return route


def _document(request: Request) -> Response:
    _check_method(request, "GET")
    return Response(document_bytes(), media_type=JSON_TYPE)


def document_bytes() -> bytes:
    return files("meshnode.control").joinpath(DOCUMENT).read_bytes()


def _check_method(request: Request, *methods: str) -> None:
    if request.method not in methods:
        wrong = UsageError(f"{request.method} is not allowed here: use {' or '.join(methods)}")
        raise RefusedError(405, wrong, {"Allow": ", ".join(methods)})


def dispatch(route: Route, node: Operations, request: requests.Arguments) -> Any:
    """Start an operation, and return its awaitable or async iterator."""
    arguments = msgspec.structs.asdict(request)
    _apply_limits(route, arguments)
    match route.name:
        case "ping":
            return _pong()
        case "open-dashboard":  # a server that has a dashboard overrides this route
            raise NotFoundError("this node does not serve a dashboard: start it with `meshnode up`")
        case "stop":  # and so does the server of `meshnode up`
            raise UsageError("this node runs inside an application: quit that application to stop it")
        case "verify":
            return routes.lines(node, arguments)
    return getattr(node, route.operation.name)(**arguments)


def _apply_limits(route: Route, arguments: dict[str, Any]) -> None:
    """Clamp a request's waiting time and page size in place. Raises UsageError for what cannot be clamped."""
    match route.name:
        case "wait" | "invited" | "nearby":
            arguments["timeout_s"] = min(arguments["timeout_s"], requests.WAIT_SLICE_S)
        case "discover":
            arguments["seconds"] = min(max(0.0, arguments["seconds"]), requests.WAIT_SLICE_S)
        case "leave":
            arguments["timeout_s"] = min(arguments["timeout_s"], LEAVE_S)
        case "rows":
            arguments["limit"] = max(1, min(arguments["limit"], ROWS_PER_PAGE))
        case "events":
            arguments["limit"] = max(1, min(arguments["limit"], EVENTS_PER_PAGE))
        case "import-rows" if len(arguments["rows"]) > ROWS_PER_IMPORT:
            raise UsageError(f"one call can import at most {ROWS_PER_IMPORT} rows")
        case "adopt-file" if not all(map(os.path.isabs, arguments["companions"] or ())):
            raise UsageError("`companions` must be absolute paths, because the node has its own working directory")
        case _ if (file := arguments.get("file")) is not None and not os.path.isabs(file):
            raise UsageError("`file` must be an absolute path, because the node has its own working directory")


async def _pong() -> requests.Pong:
    return requests.Pong(version=__version__)
