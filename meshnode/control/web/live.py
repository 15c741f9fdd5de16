"""Live updates: one server-sent event stream per page, carrying the HTML fragments that changed.

Nothing is queued. A stream renders only when it can send, so a slow or sleeping page gets the latest state and costs
one fragment of memory. Busy sources are sampled twice a second.
"""

import asyncio
import itertools
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from typing import Any, Final, NamedTuple

from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from meshnode.api.interface import Operations
from meshnode.codec.digest import blake3_256
from meshnode.errors import MeshError
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.supervisor import Work, report_success
from meshnode.util.tasks import ChangeNotifier, cancel_and_wait, shielded

LOG = logging.getLogger("meshnode.dashboard")
COARSE_TICKS: Final = 30  # ticks between refreshes of relative times
TICK_S: Final = 1.0  # polling interval for state without change notifications, such as connections and lag
MIN_INTERVAL_S: Final = 0.5  # minimum time between updates of a fragment or wake-ups from a source
SUBSCRIBED_S: Final = 1.0  # a subscription that has lasted this long works, although it may have nothing to say
HEARTBEAT_S: Final = 15.0  # keepalive interval of an idle stream
ALIVE_S: Final = 60.0  # how often an open page renews its session
ENDED: Final = "ended"  # the event sent when the session expires
SEND_S: Final = 30.0  # a stream is closed if the page does not read for this long
STREAMS: Final = 16  # most open pages
RETRY_MS: Final = 2000  # the browser's reconnect delay


class RefreshTrigger(StrEnum):
    TICK = "tick"  # every second
    CHANGES = "changes"  # rows changed
    NOTICES = "notices"  # a notice was raised
    CONFLICTS = "conflicts"  # a conflict was recorded or changed
    CHECKS = "checks"  # a doctor check started or finished
    COARSE = "coarse"  # every COARSE_TICKS, for relative times


@dataclass(frozen=True, slots=True)
class LiveFragment:
    name: str
    triggers: frozenset[RefreshTrigger]
    html: Callable[[], Awaitable[str]]
    cache_key: Hashable = None  # streams with equal keys share a rendering; None disables sharing


class Rendering(NamedTuple):
    state: tuple[int, ...]  # the counts of its triggers when it started
    at_s: float
    html: asyncio.Task[str | None]


class Hub:
    """State shared by all streams. Subscribes once to each source while any page is open."""

    def __init__(self, operations: Operations, stopping: asyncio.Event) -> None:
        self.stopping = stopping
        self.notifier = ChangeNotifier()
        self.seen = dict.fromkeys(RefreshTrigger, 0)  # how often each trigger has fired
        self._operations = operations
        self._streams = 0
        self._has_failed = False  # a subscription has, since the first page was opened
        self._followers: list[asyncio.Task[None]] = []
        self._renderings: dict[Hashable, Rendering] = {}

    @property
    def full(self) -> bool:
        return self._streams >= STREAMS

    @asynccontextmanager
    async def watching(self) -> AsyncIterator[None]:
        """Keep the subscriptions running while a page is open."""
        self._streams += 1
        if self._streams == 1:
            self._has_failed = False
            changes = partial(self._follow, RefreshTrigger.CHANGES, self._operations.changes)
            conflicts = partial(self._follow, RefreshTrigger.CONFLICTS, self._operations.conflict_changes)
            sources = (self._tick, changes, self._follow_notices, conflicts)
            start = partial(self._operations._supervisor.start, "updating the dashboard")
            self._followers = [start(partial(self._subscribe, each)) for each in sources]
        try:
            yield
        finally:
            self._streams -= 1
            if self._streams == 0:
                followers, self._followers = self._followers, []
                work: list[asyncio.Task[Any]] = [*followers, *(each.html for each in self._renderings.values())]
                self._renderings = {}
                await cancel_and_wait(*work)

    async def html(self, fragment: LiveFragment, *, first: bool) -> str | None:
        """Render a fragment, sharing the result among streams that wake together. Return None if rendering fails.

        A stream's `first` rendering is always fresh, since its page may reflect a change that fired no trigger.
        """
        now_s = asyncio.get_running_loop().time()
        trigger_counts = tuple(self.seen[each] for each in RefreshTrigger if each in fragment.triggers)
        cached = None if first else self._renderings.get(fragment.cache_key)
        if cached is not None and cached.state == trigger_counts and now_s - cached.at_s < MIN_INTERVAL_S:
            return await shielded(cached.html)
        for key, each in list(self._renderings.items()):
            if each.html.done() and now_s - each.at_s >= MIN_INTERVAL_S:  # too old to be shared again
                del self._renderings[key]
        task = asyncio.create_task(_html(fragment), name="meshnode-dashboard")
        if fragment.cache_key is not None:
            self._renderings[fragment.cache_key] = Rendering(trigger_counts, now_s, task)
        return await shielded(task)

    def wake(self, source: RefreshTrigger) -> None:
        self.seen[source] += 1
        self.notifier.notify()

    async def _subscribe(self, work: Work) -> None:
        """Run a subscription. After a failure, have the pages catch up with what they may have missed."""

        def confirm() -> None:
            if self._has_failed:
                for source in (RefreshTrigger.CHANGES, RefreshTrigger.NOTICES, RefreshTrigger.CONFLICTS):
                    self.wake(source)
            report_success()

        timer = asyncio.get_running_loop().call_later(SUBSCRIBED_S, confirm)
        try:
            await work()
        except Exception:
            self._has_failed = True
            raise
        finally:
            timer.cancel()

    async def _tick(self) -> None:
        for tick in itertools.count(1):
            await asyncio.sleep(TICK_S)
            if tick % COARSE_TICKS == 0:
                self.seen[RefreshTrigger.COARSE] += 1  # the `wake` below notifies the streams of both
            self.wake(RefreshTrigger.TICK)

    async def _follow_notices(self) -> None:
        async for _ in self._operations.follow_notices():
            self.wake(RefreshTrigger.NOTICES)

    async def _follow(self, source: RefreshTrigger, subscribe: Callable[[], AsyncIterator[Any]]) -> None:
        """Drain a source continuously, firing its trigger at once and then at most every MIN_INTERVAL_S."""
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle | None = None
        last_wake_s = -MIN_INTERVAL_S
        try:
            async with aclosing(subscribe()) as views:  # type: ignore[type-var]
                async for _ in views:
                    if timer is not None and timer.when() > loop.time():  # a pending wake-up covers this item too
                        continue
                    at_s = max(loop.time(), last_wake_s + MIN_INTERVAL_S)
                    timer, last_wake_s = loop.call_at(at_s, self.wake, source), at_s
        finally:
            if timer is not None:
                timer.cancel()


class LiveResponse(Response):
    """The event stream of one page, which lasts until the page closes, its session ends or the node stops.

    `alive` checks and renews the session, since an open page counts as activity.
    """

    def __init__(self, hub: Hub, fragments: Sequence[LiveFragment], alive: Callable[[], bool] = lambda: True) -> None:
        super().__init__()
        self._hub = hub
        self._fragments = fragments
        self._alive = alive

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        hub = self._hub
        if hub.full:
            await Response("too many open pages\n", 503, media_type="text/plain")(scope, receive, send)
            return
        async with hub.watching():
            disconnect = asyncio.ensure_future(_wait_for_disconnect(receive))
            stop = asyncio.ensure_future(hub.stopping.wait())
            streaming = asyncio.ensure_future(self._stream(send))
            try:
                await asyncio.wait({disconnect, stop, streaming}, return_when=asyncio.FIRST_COMPLETED)
            finally:
                await cancel_and_wait(disconnect, stop, streaming)
            if disconnect.cancelled() or disconnect.exception():  # no disconnect was seen
                with suppress(TimeoutError):
                    await _send(send, "", more=False)

    async def _stream(self, send: Send) -> None:
        """Send each fragment whose HTML has changed, and heartbeats, until the session ends or the node stops."""
        headers = [(b"content-type", b"text/event-stream; charset=utf-8"), (b"cache-control", b"no-store")]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await _send(send, f"retry: {RETRY_MS}\n\n")
        loop = asyncio.get_running_loop()
        throttle, rendered = Throttle(self._fragments), set[str]()
        sent_s = renewed_s = loop.time()
        while not self._hub.stopping.is_set():
            if loop.time() - renewed_s >= ALIVE_S:
                renewed_s = loop.time()
                if not self._alive():
                    await _send(send, event_text(ENDED, ""))
                    return
            notified = self._hub.notifier.listen()
            for fragment in throttle.take_due(self._hub.seen, loop.time()):
                html = await self._hub.html(fragment, first=fragment.name not in rendered)
                rendered.add(fragment.name)
                if html is not None and throttle.update(fragment, html, loop.time()):
                    await _send(send, event_text(fragment.name, html))
                    sent_s = loop.time()
            now_s = loop.time()
            if now_s - sent_s >= HEARTBEAT_S:
                await _send(send, ":\n\n")  # an empty comment keeps the connection open
                sent_s = now_s
            await ChangeNotifier.wait(
                notified, min(throttle.wait_s(self._hub.seen, now_s), sent_s + HEARTBEAT_S - now_s)
            )


class Throttle:
    """Rate-limits the fragments of one stream and suppresses unchanged ones."""

    def __init__(self, fragments: Sequence[LiveFragment]) -> None:
        self._fragments = fragments
        self._seen: dict[str, dict[RefreshTrigger, int]] = {}
        self._rendered_s: dict[str, float] = {}
        self._sent: dict[str, bytes] = {}

    def take_due(self, seen: Mapping[RefreshTrigger, int], now_s: float) -> list[LiveFragment]:
        """Return the triggered fragments whose interval has passed, and mark them as rendered."""
        due_fragments = [
            fragment
            for fragment in self._fragments
            if self._is_triggered(fragment, seen) and self._left_s(fragment, now_s) <= 0
        ]
        for fragment in due_fragments:
            self._seen[fragment.name] = {trigger: seen[trigger] for trigger in fragment.triggers}
            self._rendered_s[fragment.name] = now_s
        return due_fragments

    def update(self, fragment: LiveFragment, html: str, now_s: float) -> bool:
        """Record the HTML as sent, and return whether it differs from what was last sent."""
        digest = blake3_256(html.encode("utf-8", "replace"))
        self._rendered_s[fragment.name] = now_s
        if self._sent.get(fragment.name) == digest:
            return False
        self._sent[fragment.name] = digest
        return True

    def wait_s(self, seen: Mapping[RefreshTrigger, int], now_s: float) -> float:
        """Return the time until the next triggered fragment is due, or HEARTBEAT_S if there is none."""
        left = [self._left_s(each, now_s) for each in self._fragments if self._is_triggered(each, seen)]
        return max(min(left, default=HEARTBEAT_S), 0.0)

    def _is_triggered(self, fragment: LiveFragment, seen: Mapping[RefreshTrigger, int]) -> bool:
        before = self._seen.get(fragment.name)
        return before is None or any(seen[wake] != before[wake] for wake in fragment.triggers)

    def _left_s(self, fragment: LiveFragment, now_s: float) -> float:
        rendered_s = self._rendered_s.get(fragment.name)
        return 0.0 if rendered_s is None else rendered_s + MIN_INTERVAL_S - now_s


def event_text(name: str, html: str) -> str:
    lines = html.replace("\r\n", "\n").replace("\r", "\n").split("\n")
    return f"event: {name}\n" + "".join(f"data: {line}\n" for line in lines) + "\n"


async def _html(fragment: LiveFragment) -> str | None:
    try:
        return await fragment.html()
    except MeshError:
        return None  # the node is stopping or busy; the page keeps its content
    except Exception:
        log_event(LOG, logging.ERROR, LogEvent.FAULT, trace=True, work=f"the fragment {fragment.name} of a page")
        return None


async def _send(send: Send, text: str, *, more: bool = True) -> None:
    message: dict[str, Any] = {"type": "http.response.body", "body": text.encode("utf-8", "replace"), "more_body": more}
    async with asyncio.timeout(SEND_S):
        await send(message)


async def _wait_for_disconnect(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
