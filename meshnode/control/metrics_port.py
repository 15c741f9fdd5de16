"""Serves metrics on the loopback TCP port set by `metrics_port`.

Metrics contain no secrets, so any local program may read them without a token. The `Host` check keeps web pages from
reading them through DNS rebinding.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from meshnode.api.interface import Operations
from meshnode.api.views.metrics import CONTENT_TYPE, exposition
from meshnode.control.http_server import loopback_listener, serve_http
from meshnode.errors import ConfigError, MeshError
from meshnode.util.log_events import LogEvent, log_event

LOG = logging.getLogger("meshnode.metrics")
HOSTS = ("127.0.0.1", "localhost")


def metrics_app(operations: Operations) -> Starlette:
    """Build an application that serves only `GET /metrics`."""

    async def scrape(_request: Request) -> Response:
        try:
            return Response(exposition(await operations.metrics()), media_type=CONTENT_TYPE)
        except MeshError as error:
            return PlainTextResponse(f"{error}\n", 503)

    guard = Middleware(TrustedHostMiddleware, allowed_hosts=list(HOSTS), www_redirect=False)
    return Starlette(routes=[Route("/metrics", scrape, methods=["GET"])], middleware=[guard])


@asynccontextmanager
async def metrics_port(operations: Operations, port: int) -> AsyncIterator[None]:
    """Serve metrics inside the context, unless `port` is 0.

    A port that is in use is only logged, because it must not keep the node from syncing.
    """
    try:
        listener = loopback_listener(port, "metrics_port") if port else None
    except ConfigError as error:
        log_event(LOG, logging.WARNING, LogEvent.PORT_REFUSED, port=port, reason=str(error))
        listener = None
    if listener is None:
        yield
        return
    async with serve_http(metrics_app(operations), listener, asyncio.Event()):
        yield
