"""Dashboard test helpers: a fake mesh of any size, a server thread and a browser that reports page errors.

Tests with a browser are synchronous: Playwright's loop runs in their thread while the browser is open.
"""

import asyncio
import os
import re
import shutil
import threading
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

import msgspec

from meshnode import Node
from meshnode.admin.status.summary import with_states
from meshnode.api.interface import ALL_EVENTS
from meshnode.api.views.common import AdoptedFileView, NoticeView, PeerView, Status, Values
from meshnode.api.views.conflicts import ConflictCard
from meshnode.api.views.events import EVENTS_PER_PAGE, EventPage, EventQuery
from meshnode.api.views.history import ActivityPage, RowHistory
from meshnode.api.views.metrics import GAUGE, MetricView, labelled
from meshnode.api.views.replication import AskedView, SyncRequest
from meshnode.control.web.dashboard import Dashboard, serve_dashboard
from meshnode.runtime.storage import wall_ms
from support.memory_node import SITE, MemoryNode

if TYPE_CHECKING:  # the quick tests use this module without Playwright
    from playwright.sync_api import Browser, BrowserContext, ConsoleMessage, Page, Playwright, Request

TIMEOUT_MS = 30_000  # timeout for page operations
AXE_TAGS = ("wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice")
SCREENS = {"phone": {"width": 390, "height": 844}, "desktop": {"width": 1280, "height": 800}}
NAMES = ("lap", "nas", "phone", "studio", "tablet", "attic", "van", "office-printer", "cellar", "garden-shed")


def peer(number: int, **values: Any) -> PeerView:
    """Build a peer. The same number always gives the same device."""
    site = f"{(number * 2654435761 + 12345) % 2**32:08x}{number:024x}"
    name = NAMES[number % len(NAMES)] + (f"-{number}" if number >= len(NAMES) else "")
    fields: dict[str, Any] = {"linked": True, "opened_by_us": number % 2 == 0, "software": "meshnode/1.0.0"}
    fields |= {"address": f"192.168.7.{number % 250}:4747", "last_seen_ms": wall_ms()}
    return PeerView(**{"site": site, "short": site[:8], "name": name, "role": "member", **fields, **values})


class MeshInMemory(MemoryNode):
    """Reports the peers in `peers_now` and the status fields in `said`. Records sync requests in `asked`."""

    def __init__(self, peers: Sequence[PeerView] = (), **values: Any) -> None:
        super().__init__()
        self.peers_now = list(peers)
        self.said = values
        self.passed: dict[tuple[str, ...], float] = {}
        self.passes: Callable[[], None] = lambda: None
        self.asked: list[str | None] = []

    async def status(self) -> Status:
        fields: dict[str, Any] = {
            "running": True,
            "site": SITE,
            "short": SITE[:8],
            "name": "desk",
            "mesh_tag": "ab" * 4,
            "home": "/home/ada/mesh",
            "database": "/home/ada/mesh/meshnode.db",
            "role": "authority",
            "software": "meshnode/1.0.0",
            "port": 4747,
            "tables": 4,
            "rows": 100_000,
            "rows_more": True,
            "events": 1_482_113,
            "discovery": "on",
            "started_ms": wall_ms() - 9**7,
        }
        return with_states(Status(**{**fields, "peers": list(self.peers_now), **self.said}), wall_ms())

    async def adopted_files(self) -> list[AdoptedFileView]:
        return (await self.status()).files

    async def metrics(self) -> list[MetricView]:
        self.passes()
        return [labelled("meshnode_link_bytes", GAUGE, "Passed.", ["peer", "direction"], self.passed)]

    async def request_sync(self, peer: str | None = None, *, table: str | None = None) -> SyncRequest:
        self.asked.append(peer)
        chosen = [each for each in self.peers_now if peer in (None, each.site)]
        views = [AskedView(site=e.site, short=e.short, name=e.name, linked=e.linked, id="x", table="*") for e in chosen]
        return SyncRequest(asked=views)

    def follow_notices(self, *, kind: str | None = None, everything: bool = False) -> AsyncIterator[NoticeView]:
        return nothing()

    async def events(
        self, query: EventQuery = ALL_EVENTS, *, after: int = 0, before: int | None = None, limit: int = EVENTS_PER_PAGE
    ) -> EventPage:
        return EventPage(events=[], position=0, more=False)

    async def history(self, table: str, key: Values, *, before: str | None = None, limit: int = 0) -> RowHistory:
        return RowHistory(table=table, key=key, entries=[])

    async def activity(self, table: str | None = None, *, before: str | None = None, limit: int = 0) -> ActivityPage:
        return ActivityPage(transactions=[])

    async def explain_conflicts(self, conflict_ids: Sequence[str]) -> list[ConflictCard]:
        return []

    def changed(self, number: int, **values: Any) -> None:
        """Update the fields of one peer."""
        self.peers_now[number] = msgspec.structs.replace(self.peers_now[number], **values)


def large_mesh(members: int) -> MeshInMemory:
    """Build a mesh with up-to-date, lagging, offline and stalled peers, and traffic on some connections."""
    peers = [peer(number) for number in range(members)]
    for at in range(members):
        if at % 5 == 1:
            peers[at] = msgspec.structs.replace(peers[at], behind=3 + at * 17, ahead=at % 3)
        if at % 7 == 2:
            peers[at] = msgspec.structs.replace(
                peers[at], linked=False, opened_by_us=None, last_seen_ms=wall_ms() - 9**8
            )
        if at == 13:
            peers[at] = msgspec.structs.replace(peers[at], stuck=True, note="stored delivery state cannot be read")
    node = MeshInMemory(peers)

    def passes() -> None:
        for at, each in enumerate(node.peers_now):
            if each.linked and at % 3 != 2:
                for way, number in (("sent", 900 * (at + 1) ** 2), ("received", 70_000 if at % 2 else 0)):
                    node.passed[each.short, way] = node.passed.get((each.short, way), 0.0) + number

    node.passes = passes
    return node


class Served:
    """Serves a node's dashboard in a separate thread and event loop until stopped.

    A real `Node` is started in that loop too. Port 0 selects a free port.
    """

    def __init__(self, node: MemoryNode | Node, *, clock: Callable[[], float] | None = None, port: int = 0) -> None:
        self._node = node
        self._port = port
        self._clock = clock
        self._loop = asyncio.new_event_loop()
        self._stop = asyncio.Event()
        self._up = threading.Event()
        self._dashboard: Dashboard | None = None
        self._thread = threading.Thread(target=self._run, name="dashboard")

    def __enter__(self) -> Self:
        self._thread.start()
        while not self._up.wait(0.1):
            assert self._thread.is_alive(), "the node did not start"
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.stop()

    def stop(self) -> None:
        """Stop serving, as on node shutdown."""
        if self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._stop.set)
            self._thread.join(20)
            self._loop.close()

    def login_url(self) -> str:
        """Return a single-use login URL."""
        return self.do(self._create_login_url())

    def do(self, work: Any) -> Any:
        """Run a coroutine in the node's loop and return its result."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(20)

    def begin(self, work: Any) -> Future[Any]:
        """Schedule a coroutine in the node's loop without waiting for it."""
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    @property
    def node(self) -> Any:
        return self._node

    @property
    def origin(self) -> str:
        """The address of the overview without its last slash, to which a page's path is appended."""
        return f"http://127.0.0.1:{self.port}{self.root}"

    @property
    def port(self) -> int:
        assert self._dashboard is not None
        return self._dashboard.port

    @property
    def root(self) -> str:
        assert self._dashboard is not None
        return self._dashboard._sessions.root

    async def _create_login_url(self) -> str:
        assert self._dashboard is not None
        return self._dashboard.grant_access()[0].url

    def _run(self) -> None:
        asyncio.set_event_loop(self._loop)
        self._loop.run_until_complete(self._serve())

    async def _serve(self) -> None:
        clock = {} if self._clock is None else {"clock": self._clock}
        async with AsyncExitStack() as entered:
            node = self._node
            if isinstance(node, Node):
                await entered.enter_async_context(node)
            dashboard = await entered.enter_async_context(serve_dashboard(node, self._port, **clock))
            self._dashboard = dashboard
            self._up.set()
            await self._stop.wait()


def chromium_program() -> str:
    """Prefer the headless shell: the full browser spends much CPU time on its own interface for each new context."""
    return "chromium-headless-shell" if shutil.which("chromium-headless-shell") else "chromium"


def chromium(playwright: Playwright, launcher: Path | None = None) -> Browser:
    """Launch the Chromium on PATH, through a script if one is given. Its sandbox does not work as root."""
    from playwright.sync_api import expect

    expect.set_options(timeout=TIMEOUT_MS)
    root = hasattr(os, "geteuid") and os.geteuid() == 0
    return playwright.chromium.launch(
        executable_path=launcher or shutil.which(chromium_program()), args=["--no-sandbox"] if root else []
    )


class ErrorRecorder:
    """Records console warnings and errors, uncaught exceptions and cross-origin requests."""

    def __init__(self, context: BrowserContext) -> None:
        self.wrong: list[str] = []
        self.expects_loss = False  # ignore connection errors when the test stops the node on purpose
        self._origin = ""
        context.on("console", self._console)
        context.on("weberror", lambda error: self.wrong.append(f"error: {error.error}"))
        context.on("request", self._request)

    def at(self, origin: str) -> None:
        """Set the only origin that the page may load from."""
        self._origin = origin

    def _console(self, message: ConsoleMessage) -> None:
        lost = self.expects_loss and message.text.startswith(("Failed to load resource", "[object Event]"))
        if message.type in ("error", "warning") and not lost:
            self.wrong.append(f"console: {message.text}")

    def _request(self, request: Request) -> None:
        if not request.url.startswith((self._origin + "/", "data:")):
            self.wrong.append(f"request: {request.url}")


@contextmanager
def visiting(browser: Browser, served: Served, **options: Any) -> Iterator[tuple[Page, ErrorRecorder]]:
    """Yield a logged-in page in a new browser context. Fail if `ErrorRecorder` recorded a problem."""
    context = browser.new_context(**options)
    context.set_default_timeout(TIMEOUT_MS)
    watch = ErrorRecorder(context)
    try:
        login_url = served.login_url()
        watch.at(login_url.partition("/enter")[0])
        page = context.new_page()
        page.goto(login_url)
        page.wait_for_url("**/")
        page.wait_for_selector("h1")
        yield page, watch
        assert not watch.wrong, watch.wrong
    finally:
        context.close()


def violations(page: Page) -> list[str]:
    """Return the accessibility violations that axe finds."""
    from axe_playwright_python.sync_playwright import Axe

    options = {"runOnly": {"type": "tag", "values": list(AXE_TAGS)}, "resultTypes": ["violations"]}
    found = Axe().run(page, options=options).response["violations"]
    return [f"{each['id']}: {each['help']}: {[node['html'][:200] for node in each['nodes'][:3]]}" for each in found]


def overflows(page: Page) -> bool:
    """Return whether the page is wider than the viewport."""
    return bool(page.evaluate("document.documentElement.scrollWidth > document.documentElement.clientWidth"))


def look(page: Page, name: str) -> None:
    """Check that the page fits both screens, and shows nothing internal. Save it in MESHNODE_SCREENSHOTS, if set."""
    assert not re.search(":meshnode-|meshnode_origin", page.locator("main").inner_text())
    for screen, size in SCREENS.items():
        page.set_viewport_size(size)
        assert not overflows(page), (name, screen)
        if folder := os.environ.get("MESHNODE_SCREENSHOTS"):
            page.screenshot(path=Path(folder, f"{name}-{screen}.png"), caret="initial")


async def nothing() -> AsyncIterator[Any]:
    """Block forever without yielding."""
    await asyncio.Event().wait()
    yield
