"""Building blocks of a page: its declaration, cached reads, form parsing and action responses."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import parse_qsl

from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from meshnode.api.interface import Operations
from meshnode.api.views.common import Status, TableView
from meshnode.api.views.pairing import InvitedView, InviteView
from meshnode.control.restart import Restart
from meshnode.control.web.doctor_runner import DoctorRunner
from meshnode.control.web.join_runner import JoinRunner
from meshnode.control.web.live import Hub, RefreshTrigger
from meshnode.control.web.rendering import Renderer
from meshnode.control.web.throughput import EventCounter, SyncProgress, Throughput
from meshnode.errors import UsageError
from meshnode.store.tables.whole_files import TABLE as VERSION_TABLE

KEPT: Final = 12  # most recent invites tracked
WAITING: Final = ("open", "asks")

FORM_BYTES: Final = 1024 * 1024  # maximum size of a form
FORM_FIELDS: Final = 1000
FORM_S: Final = 30.0  # read timeout, so that an unfinished form cannot occupy a connection
FRESH_S: Final = 0.4  # minimum lifetime of a cached read
SHARE: Final = 10  # a read is cached for this multiple of its duration
OVERVIEW: Final = "mesh"  # the names of the pages whose tabs have further pages
ADVANCED: Final = "connections"

Query = Mapping[str, str]
Context = Mapping[str, Any]
Form = Mapping[str, str]
Action = Callable[["Web", Request, Form], Awaitable[Response]]
Resource = Callable[["Web", Request], Awaitable[Response]]


class Invites:
    """Recent invites. Final states are cached because the store eventually deletes finished invites."""

    def __init__(self) -> None:
        self._made: dict[str, InviteView] = {}
        self._finished: dict[str, InvitedView] = {}

    def add(self, view: InviteView) -> None:
        self._made[view.id] = replace(view, invite="")  # only the page that created it has the secret
        while len(self._made) > KEPT:
            oldest = next(iter(self._made))
            del self._made[oldest]
            self._finished.pop(oldest, None)

    async def look(self, operations: Operations) -> list[tuple[InviteView, InvitedView]]:
        """Return each invite with its state, newest first."""
        states = []
        for invite in reversed(tuple(self._made.values())):
            view = self._finished.get(invite.id) or await operations.invited(invite.id)
            if view.state not in WAITING:  # neither open nor awaiting approval, so its state is final
                self._finished[invite.id] = view
            states.append((invite, view))
        return states


class CachedQuery[T]:
    """A query result shared by all open pages for FRESH_S, or longer if the query is slow.

    Counting rows scans a table. Scaling the lifetime limits a query to a tenth of the node's time at any size.
    """

    def __init__(self, read: Callable[[], Awaitable[T]], now_s: Callable[[], float]) -> None:
        self._read = read
        self._now_s = now_s
        self._lock = asyncio.Lock()
        self._cached: tuple[float, T] | None = None  # (expiry time, result)
        self._invalidations = 0

    async def __call__(self) -> T:
        async with self._lock:
            began_s = self._now_s()
            if self._cached is not None and began_s < self._cached[0]:
                return self._cached[1]
            invalidations = self._invalidations
            result = await self._read()
            if invalidations == self._invalidations:  # otherwise the result may predate a change
                took_s = self._now_s() - began_s
                self._cached = (began_s + max(FRESH_S, SHARE * took_s), result)
            return result

    def invalidate(self) -> None:
        self._cached = None
        self._invalidations += 1


class SharedReads:
    def __init__(self, operations: Operations, now_s: Callable[[], float]) -> None:
        self._operations = operations
        self._now_s = now_s
        self._lock = asyncio.Lock()
        self.status = CachedQuery(operations.status, now_s)
        self.tables = CachedQuery(self._tables_of_users, now_s)
        self.files = CachedQuery(operations.adopted_files, now_s)
        self.members = CachedQuery(operations.members, now_s)
        self.progress = SyncProgress()
        self._throughput = Throughput()
        self._arrivals = EventCounter()

    async def _tables_of_users(self) -> list[TableView]:
        return [each for each in await self._operations.tables() if each.table.rpartition(".")[2] != VERSION_TABLE]

    def recent_event_count(self, newest: int) -> int:
        return self._arrivals.look(newest, self._now_s())

    def invalidate(self) -> None:
        for query in self.status, self.tables, self.files, self.members:
            query.invalidate()

    async def throughput(self) -> Throughput:
        """Return each connection's traffic rate between the last two samples."""
        async with self._lock:
            if self._throughput.due(self._now_s()):
                self._throughput.take(await self._operations.metrics(), self._now_s())
            return self._throughput


@dataclass(slots=True)
class BackupState:
    progress: tuple[str, int, int] | None = None  # while one is written: the step, its bytes done and their total


@dataclass(frozen=True, slots=True)
class Web:
    operations: Operations
    reads: SharedReads
    render: Renderer
    hub: Hub
    now_ms: Callable[[], int]
    doctor: DoctorRunner
    join: JoinRunner
    restart: Restart | None = None  # only `meshnode up` can restart its node
    invites: Invites = field(default_factory=Invites)
    backup: BackupState = field(default_factory=BackupState)


@dataclass(frozen=True, slots=True)
class Fragment:
    """A live part of a page: `fragments/NAME.html`, rendered with the variables from `context`."""

    name: str
    triggers: frozenset[RefreshTrigger]
    context: Callable[[Web, Query], Awaitable[Context]]
    is_live: Callable[[Query], bool] = field(default=lambda _query: True)  # if false, rendered only on page load


@dataclass(frozen=True, slots=True)
class Page:
    """A page: `pages/NAME.html`, served at `path` or else `/NAME`."""

    name: str
    title: str
    key: str  # shortcut letter, pressed after `g`; empty for a detail page
    path: str = ""
    fragments: Sequence[Fragment] = ()
    context: Callable[[Web, Query], Awaitable[Context]] | None = None  # variables rendered only on page load
    actions: Mapping[str, Action] = field(default_factory=dict)  # each is a POST to `/NAME/KEY`
    resources: Mapping[str, Resource] = field(default_factory=dict)  # further GET handlers, by path
    count: Callable[[Status], int] = field(default=lambda _status: 0)  # navigation badge; hidden if 0
    urgent: bool = False  # highlight the badge
    tab: str = ""  # the label of its tab, if it has one
    under: str = ""  # otherwise, the name of the page whose tab it belongs to

    @property
    def url(self) -> str:
        return self.path or f"/{self.name}"


async def read_form(request: Request) -> dict[str, str]:
    """Parse a form, keeping the last of repeated fields. Raises UsageError if it is too large or too slow."""
    body = bytearray()
    try:
        async with asyncio.timeout(FORM_S):
            async for chunk in request.stream():
                body += chunk
                if len(body) > FORM_BYTES:
                    raise UsageError(f"a form must be at most {FORM_BYTES:,} bytes")
    except TimeoutError:
        raise UsageError(f"the form was not received within {FORM_S:.0f} seconds") from None
    try:
        return dict(parse_qsl(body.decode(), keep_blank_values=True, max_num_fields=FORM_FIELDS))
    except ValueError as error:
        raise UsageError(f"the form cannot be read: {error}") from error


def is_htmx_request(request: Request) -> bool:
    return request.headers.get("hx-request") == "true"


def action_response(
    web: Web, request: Request, text: object, *, kind: str = "good", status: int = 200, back: str | None = None
) -> Response:
    """Return an action's result or error as a message for htmx, or else as a page with a Back link.

    `kind` is good, bad or info. Good messages disappear after a while, so use info for results needed later.
    """
    context = {"text": text, "kind": kind, "back": back or "/"}
    template = "fragments/result.html" if is_htmx_request(request) else "result.html"
    return HTMLResponse(web.render(template, context), status)


def changed_response(
    web: Web, request: Request, text: str, *, trigger: RefreshTrigger, back: str, kind: str = "good"
) -> Response:
    """Return the result of an action that has changed something, and refresh the open pages at once."""
    web.hub.wake(trigger)
    return action_response(web, request, text, kind=kind, back=back)
