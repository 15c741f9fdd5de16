"""Calls a node on behalf of a request, within the limits that apply to other processes."""

from __future__ import annotations

import os
from typing import Any

import msgspec

from meshnode.api.interface import LEAVE_S, ROWS_PER_IMPORT, ROWS_PER_PAGE, Operations
from meshnode.api.views.events import EVENTS_PER_PAGE
from meshnode.control import requests, verify_stream
from meshnode.control.routes import Route
from meshnode.errors import NotFoundError, UsageError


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
            # A progress callback cannot reach another process, so its calls become lines of a stream.
            return verify_stream.lines(node, arguments)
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
        case _ if _is_relative(arguments.get("file")):
            raise UsageError("`file` must be an absolute path, because the node has its own working directory")


def _is_relative(path: str | None) -> bool:
    return path is not None and not os.path.isabs(path)


async def _pong() -> requests.Pong:
    return requests.Pong()
