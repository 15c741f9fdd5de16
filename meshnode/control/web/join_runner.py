"""Runs a join for the dashboard. It outlives the request, so that a page that was reloaded can show how it ended."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from meshnode.api.interface import Operations
from meshnode.api.views.pairing import JoinView
from meshnode.control.responses import unless_stopped
from meshnode.control.web.live import Hub, RefreshTrigger
from meshnode.errors import BusyError, InternalError, MeshError
from meshnode.mesh.pairing.dialogue import join_unless_cancelled
from meshnode.util.log_events import LogEvent, log_event

LOG = logging.getLogger("meshnode.dashboard")
OUTCOME_MS: Final = 600_000  # how long an outcome is shown


class JoinRunner:
    def __init__(self, operations: Operations, hub: Hub, now_ms: Callable[[], int]) -> None:
        self._operations = operations
        self._hub = hub
        self._now_ms = now_ms
        self._task: asyncio.Task[None] | None = None
        self._cancelled = asyncio.Event()
        self._outcome: JoinView | MeshError | None = None
        self._ended_ms = 0

    @property
    def running(self) -> bool:
        return self._task is not None

    @property
    def outcome(self) -> JoinView | MeshError | None:
        """How the last join ended, if that was recently."""
        return self._outcome if self._now_ms() - self._ended_ms < OUTCOME_MS else None

    def begin(self, join: Callable[[], Awaitable[JoinView]]) -> None:
        """Start a join. Raises BusyError if one is running."""
        if self.running:
            raise BusyError("this device is already joining a mesh")
        self._cancelled.clear()
        self._outcome = None
        self._task = asyncio.create_task(self._run(join), name="meshnode-dashboard-join")

    def reset(self) -> None:
        """Cancel a running join, and forget how the last one ended."""
        self._cancelled.set()
        self._outcome = None

    async def _run(self, join: Callable[[], Awaitable[JoinView]]) -> None:
        joining = join_unless_cancelled(self._operations, join, self._cancelled)
        try:
            self._outcome = await unless_stopped(joining, self._hub.stopping)
        except MeshError as error:
            self._outcome = error
        except Exception:
            log_event(LOG, logging.ERROR, LogEvent.FAULT, trace=True, work="joining a mesh")
            self._outcome = InternalError("internal error; see the node's log")
        self._ended_ms = self._now_ms()
        self._task = None
        self._hub.wake(RefreshTrigger.TICK)
