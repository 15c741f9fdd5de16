"""Leads open pages from the dashboard's former port to its new one, after a restart has changed `dashboard_port`.

A page cannot go there by itself: until the node has the new port, another program may answer there and get the session.
"""

import asyncio
import html
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from meshnode.control.http_server import loopback_listener, serve_http
from meshnode.control.web.guard import Guard, SessionStore, plain_page
from meshnode.control.web.rendering import Assets
from meshnode.errors import ConfigError
from meshnode.util.tasks import cancel_and_wait

FORWARD_S: Final = 60.0  # then the former port is free for other programs


@asynccontextmanager
async def forwarding(former_port: int, sessions: SessionStore, login_url: Callable[[], str]) -> AsyncIterator[None]:
    """For a while, answer the signed-in browsers at the former port with a login link for the new one."""
    task = asyncio.create_task(_serve(_forwarding_app(former_port, sessions, login_url), former_port))
    try:
        yield
    finally:
        await cancel_and_wait(task)


async def _serve(app: Guard, port: int) -> None:
    with suppress(ConfigError):  # another program has taken the port
        async with serve_http(app, loopback_listener(port), asyncio.Event()):
            await asyncio.sleep(FORWARD_S)


def _forwarding_app(port: int, sessions: SessionStore, login_url: Callable[[], str]) -> Guard:
    assets = Assets()

    async def live(_request: Request) -> Response:
        return Response("event: moved\ndata: reload\n\n", media_type="text/event-stream")

    async def page(_request: Request) -> Response:
        url = html.escape(login_url())
        refresh_tag = f'<meta http-equiv="refresh" content="0;url={url}">'
        text = f'The dashboard has <a href="{url}">a new address</a>.'
        return plain_page(text, 200, assets.url("app.css"), head=refresh_tag, title="meshnode")

    app = Starlette(routes=[Route("/live/{page}", live), Route("/{page:path}", page)])
    return Guard(app, sessions, port, assets)
