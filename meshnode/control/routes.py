"""The routes of the control API, one per operation. Clients load this module, so it imports no web framework."""

# `@operation` supplies the method bodies.
# mypy: disable-error-code="empty-body"

import asyncio
from collections.abc import AsyncIterator, Mapping
from functools import cached_property
from typing import Any, Final, get_args, get_type_hints

import msgspec

from meshnode.api.interface import OPERATIONS, Operations
from meshnode.api.operation import Operation, declared_in, operation
from meshnode.api.views.reconcile import VerifyProgress, VerifyReport
from meshnode.control import requests
from meshnode.control.address import DashboardView
from meshnode.errors import NotFoundError
from meshnode.util.tasks import cancel_and_wait


class ControlOperations(Operations):
    """A node's operations, and those that the control server answers itself."""

    @operation("server", reads=True)
    async def ping(self) -> requests.Pong:
        """Check that the node responds."""

    @operation("server", raises=(NotFoundError,))
    async def open_dashboard(self) -> DashboardView:
        """Return a dashboard link for a browser on this device. It works once and expires after a minute."""

    @operation("server")
    async def stop(self) -> requests.Pong:
        """Stop a node that `meshnode up` runs. Raises UsageError for one that is embedded in an application."""


class Route:
    """An operation over HTTP: a POST to `path` with JSON arguments, and also a GET if it only reads."""

    def __init__(self, operation: Operation) -> None:
        self.operation = operation
        self.name = operation.name.replace("_", "-")
        self.path = f"{requests.API}/{self.name}"
        self.reads = operation.reads
        self.streams = operation.streams or self.name == "verify"  # its progress callback becomes a stream

    @cached_property
    def takes(self) -> type[requests.Arguments]:
        """The type of the request body."""
        return requests.request_struct(self.operation)

    @cached_property
    def gives(self) -> Any:
        """The type of the response body, or of each line of a stream."""
        if self.name == "verify":  # its progress callback and its report become lines of one stream
            return VerifyLine
        result = get_type_hints(self.operation.declaration)["return"]
        return get_args(result)[0] if self.streams else result


_BY_NAME: Final = {each.name: Route(each) for each in (*declared_in(ControlOperations), *OPERATIONS)}
ROUTES: Final[Mapping[str, Route]] = {route.path: route for route in _BY_NAME.values()}

PING: Final = _BY_NAME["ping"]
OPEN_DASHBOARD: Final = _BY_NAME["open_dashboard"]
STOP: Final = _BY_NAME["stop"]
METRICS: Final = _BY_NAME["metrics"]  # a GET returns the Prometheus text format
VERIFY: Final = _BY_NAME["verify"]


def route_of(operation: Operation) -> Route:
    return _BY_NAME[operation.name]


class VerifyLine(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A progress update or, in the last line, the report."""

    progress: VerifyProgress | None = None
    report: VerifyReport | None = None


async def lines(operations: Operations, arguments: dict[str, Any]) -> AsyncIterator[VerifyLine]:
    """Yield progress and then the report. Closing the generator cancels the comparison."""
    updates: asyncio.Queue[VerifyProgress] = asyncio.Queue(1)

    def tell(progress: VerifyProgress) -> None:
        if updates.full():
            updates.get_nowait()  # a slow client gets only the latest update
        updates.put_nowait(progress)

    work = asyncio.ensure_future(operations.verify(**arguments, tell=tell))
    next_update: asyncio.Future[VerifyProgress] | None = None
    try:
        while not work.done():
            next_update = asyncio.ensure_future(updates.get())
            await asyncio.wait({work, next_update}, return_when=asyncio.FIRST_COMPLETED)
            if next_update.done():
                yield VerifyLine(progress=next_update.result())
            else:
                next_update.cancel()
        yield VerifyLine(report=work.result())
    finally:
        await cancel_and_wait(work, next_update)
