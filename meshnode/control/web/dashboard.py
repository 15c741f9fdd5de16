"""The dashboard's loopback server, its ASGI application, and the shell around every page."""

import asyncio
import logging
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from urllib.parse import urlencode

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import HTMLResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Receive, Scope, Send

from meshnode.admin.status.summary import problem_label, problems
from meshnode.api.interface import Operations
from meshnode.api.states import UP_TO_DATE
from meshnode.api.views.common import Status
from meshnode.control.address import DashboardView
from meshnode.control.http_server import loopback_listener, serve_http
from meshnode.control.requests import http_status
from meshnode.control.restart import Restart
from meshnode.control.web.display.badges import State, badge_of
from meshnode.control.web.doctor_runner import DoctorRunner
from meshnode.control.web.guard import ALIVE, ENTER, TICKET_S, Guard, SessionStore, new_secret
from meshnode.control.web.join_runner import JoinRunner
from meshnode.control.web.live import Hub, LiveFragment, LiveResponse, RefreshTrigger
from meshnode.control.web.moved import forwarding
from meshnode.control.web.page_context import (
    ADVANCED,
    Action,
    Context,
    Fragment,
    Page,
    Query,
    SharedReads,
    Web,
    action_response,
    read_form,
)
from meshnode.control.web.pages import PAGES
from meshnode.control.web.rendering import Assets, Renderer, named_home
from meshnode.errors import ConfigError, InternalError, MeshError
from meshnode.home.app_home import platform_home
from meshnode.runtime.storage import wall_ms
from meshnode.util.log_events import LogEvent, log_event

LOG = logging.getLogger("meshnode.dashboard")
QUERY_CHARACTERS = 4096  # maximum length of a query string
INTERNAL = "Internal error. See the node's log for details."


class Dashboard:
    def __init__(self, sessions: SessionStore, port: int) -> None:
        self._sessions = sessions
        self.port = port

    def grant_access(self) -> tuple[DashboardView, float]:
        """Return a single-use login URL and its lifetime in seconds."""
        return DashboardView(url=self.login_url(), expires_ms=wall_ms() + int(TICKET_S * 1000)), TICKET_S

    def login_url(self) -> str:
        return f"http://127.0.0.1:{self.port}{ENTER}?{urlencode({'token': self._sessions.ticket()})}"


@asynccontextmanager
async def serve_dashboard(
    operations: Operations,
    port: int = 0,
    *,
    last: int = 0,
    clock: Callable[[], float] = time.monotonic,
    restart: Restart | None = None,
) -> AsyncIterator[Dashboard]:
    """Serve on `port`, or if that is 0, preferably on `last`. Raises ConfigError if `port` is unavailable."""
    listener = loopback_listener(port, "dashboard_port") if port else _free_listener(last)
    port = listener.getsockname()[1]
    sessions = SessionStore(clock, new_secret)
    if restart is not None:
        sessions = restart.sessions = restart.sessions or sessions
    stopping = asyncio.Event()
    home = named_home((await operations.status()).home, str(platform_home()))
    app = dashboard_app(operations, sessions, port, stopping, home, restart)
    dashboard = Dashboard(sessions, port)
    async with serve_http(app, listener, stopping), AsyncExitStack() as stack:
        if restart and restart.requested.is_set() and last not in (0, port):  # the page that asked is still at `last`
            await stack.enter_async_context(forwarding(last, sessions, dashboard.login_url))
        yield dashboard


def _free_listener(last: int) -> socket.socket:
    with suppress(ConfigError):  # another program has taken it
        return loopback_listener(last)
    return loopback_listener()


def dashboard_app(
    operations: Operations,
    sessions: SessionStore,
    port: int,
    stopping: asyncio.Event,
    home: str = "",
    restart: Restart | None = None,
) -> Guard:
    """Build the guarded application. `home` is the `--home` value for commands shown on pages."""
    assets = Assets()
    renderer = Renderer(assets, home, sessions.root)
    reads = SharedReads(operations, time.monotonic)
    hub = Hub(operations, stopping)
    doctor, join = DoctorRunner(operations, hub, wall_ms), JoinRunner(operations, hub, wall_ms)
    web = Web(operations, reads, renderer, hub, wall_ms, doctor, join, restart)

    async def live(request: Request) -> Response:
        page = next((page for page in PAGES if page.name == request.path_params["page"]), None)
        if page is None:
            raise HTTPException(404)
        return LiveResponse(web.hub, fragments_of(web, page, _query(request)), request.scope[ALIVE])

    routes = [
        Route("/live/{page}", live, methods=["GET"]),
        *(Route(page.url, _page(web, page)) for page in PAGES),
        *(_action_route(web, page, name, action) for page in PAGES for name, action in page.actions.items()),
        *(Route(path, partial(handle, web)) for page in PAGES for path, handle in page.resources.items()),
    ]
    app = Starlette(
        routes=routes,
        exception_handlers=dict.fromkeys((MeshError, HTTPException, Exception), partial(_error_page, web)),
    )
    return Guard(ErrorLogging(app), sessions, port, assets)


class ErrorLogging:
    """Logs unexpected exceptions, which Starlette re-raises after sending the error page."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            await self._app(scope, receive, send)
        except ClientDisconnect:
            return  # the client disconnected mid-request
        except Exception:
            log_event(LOG, logging.ERROR, LogEvent.FAULT, trace=True, work="a page of the dashboard")


def fragments_of(web: Web, page: Page, query: Query) -> list[LiveFragment]:
    """Return the page's live fragments, including the shell's status badge and navigation."""

    async def shell_variables(_web: Web, _query: Query) -> Context:
        return shell_context(PAGES, page, await web.reads.status(), web.now_ms())

    triggers = frozenset({RefreshTrigger.TICK, RefreshTrigger.NOTICES, RefreshTrigger.CONFLICTS})
    shell = [Fragment("state", triggers, shell_variables), Fragment("nav", triggers, shell_variables)]

    def bind_to_request(fragment: Fragment) -> LiveFragment:
        async def html() -> str:
            context = {"now_ms": web.now_ms(), **await fragment.context(web, query)}
            return web.render(f"fragments/{fragment.name}.html", context)

        cache_key = (fragment.name, page.name, *sorted(query.items()))  # open pages with equal keys share a rendering
        return LiveFragment(fragment.name, fragment.triggers, html, cache_key)

    return [bind_to_request(each) for each in (*shell, *page.fragments) if each.is_live(query)]


def _page(web: Web, page: Page) -> Callable[[Request], Awaitable[Response]]:

    async def show(request: Request) -> Response:
        query = _query(request)
        status = await web.reads.status()
        context: dict[str, object] = {
            **shell_context(PAGES, page, status, web.now_ms()),
            "title": page.title,
            "query": query,
            "stream": f"/live/{page.name}?{urlencode(query)}",  # keep the whole query, including `page=2`
            "theme": _theme(request),
        }
        for load_variables in (*(fragment.context for fragment in page.fragments), page.context):
            if load_variables is not None:
                context |= await load_variables(web, query)
        return HTMLResponse(web.render(f"pages/{page.name}.html", context))

    return show


def _action_route(web: Web, page: Page, name: str, action: Action) -> Route:
    async def act(request: Request) -> Response:
        try:
            return await action(web, request, await read_form(request))
        finally:
            web.reads.invalidate()  # the next page must show what the action changed, even if it then failed

    return Route(f"/{page.name}/{name}", act, methods=["POST"])


def _query(request: Request) -> Query:
    if len(request.url.query) > QUERY_CHARACTERS:
        raise HTTPException(414)
    return dict(request.query_params)


def _theme(request: Request) -> str:
    theme = request.cookies.get("meshnode-theme", "")
    return theme if theme in ("light", "dark") else ""


async def _error_page(web: Web, request: Request, error: Exception) -> Response:
    text, status = INTERNAL, 500
    if isinstance(error, MeshError) and not isinstance(error, InternalError):
        return action_response(web, request, error, kind="bad", status=http_status(type(error)))
    if isinstance(error, HTTPException):
        text, status = "Page not found." if error.status_code == 404 else error.detail, error.status_code
    return action_response(web, request, text, kind="bad", status=status)


@dataclass(frozen=True, slots=True)
class NavigationItem:
    title: str
    url: str
    current: bool
    count: int
    urgent: bool


def state_of(status: Status) -> State:
    if problem := next(problems(status), None):
        return State("bad" if problem.is_severe else "warn", problem_label(problem))
    peers = [peer for peer in status.peers if not peer.retired]
    if not peers:
        return State("idle", "no other devices yet")
    linked = sum(peer.linked for peer in peers)
    if not linked and status.state == UP_TO_DATE:
        return State("idle", f"0 of {len(peers)} connected")
    state = status.state if linked else "changes are waiting"
    return State(badge_of(status.state).kind, f"{linked} of {len(peers)} connected, {state}")


def shell_context(pages: Sequence[Page], current: Page, status: Status, now_ms: int) -> Context:
    """Return the shell's variables: the tabs, the pages of the Advanced tab if it is open, and the shortcuts."""

    def item(title: str, page: Page, covered: Sequence[Page]) -> NavigationItem:
        counts = [(each.count(status), each.urgent) for each in covered]
        is_urgent = any(number and urgent for number, urgent in counts)
        return NavigationItem(title, page.url, current in covered, sum(number for number, _ in counts), is_urgent)

    def pages_of(tab: str) -> list[Page]:
        return [page for page in pages if tab in (page.name, page.under)]

    advanced = pages_of(ADVANCED)
    return {
        "status": status,
        "state": state_of(status),
        "tabs": [item(page.tab, page, pages_of(page.name)) for page in pages if page.tab],
        "sections": [item(page.title, page, [page]) for page in advanced if page.key and current in advanced],
        "shortcuts": [page for page in pages if page.key],
        "now_ms": now_ms,
    }
