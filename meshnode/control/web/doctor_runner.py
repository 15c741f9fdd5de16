"""Runs the doctor checks for the dashboard.

A run scans the database and probes the network, so there is only one at a time, shared by all open pages.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from meshnode.admin.doctor.service import CHECKS, select_checks
from meshnode.api.interface import Operations
from meshnode.api.views.doctor import FAIL, FindingView, worst
from meshnode.control.responses import unless_stopped
from meshnode.control.web.live import Hub, RefreshTrigger
from meshnode.errors import MeshError
from meshnode.util.log_events import LogEvent, log_event

LOG = logging.getLogger("meshnode.dashboard")
NAMES: Final = tuple(check.name for check in CHECKS)


@dataclass(frozen=True, slots=True)
class CheckResult:
    check: str
    findings: Sequence[FindingView]
    at_ms: int

    @property
    def verdict(self) -> str:
        return worst(self.findings)


class DoctorRunner:
    def __init__(self, operations: Operations, hub: Hub, now_ms: Callable[[], int]) -> None:
        self._operations = operations
        self._hub = hub
        self._now_ms = now_ms
        self._run: asyncio.Task[None] | None = None
        self.results: dict[str, CheckResult] = {}
        self.wanted: tuple[str, ...] = ()  # the checks of the current or last run
        self.done = 0  # how many of them have finished

    @property
    def running(self) -> bool:
        return self._run is not None and not self._run.done()

    @property
    def begun(self) -> bool:
        return self._run is not None

    @property
    def current(self) -> str:
        return self.wanted[self.done] if self.running and self.done < len(self.wanted) else ""

    def begin(self, names: Sequence[str] = ()) -> bool:
        """Start the named checks, or all.

        Return False if a run is in progress; raise UsageError for an unknown name.
        """
        wanted = tuple(check.name for check in select_checks(names))
        if self.running:
            return False
        self.wanted, self.done = wanted, 0
        self._run = asyncio.create_task(self._run_checks(wanted), name="meshnode-dashboard-doctor")
        self._hub.wake(RefreshTrigger.CHECKS)
        return True

    async def _run_checks(self, names: Sequence[str]) -> None:
        for name in names:
            if self._hub.stopping.is_set():
                return
            self.results[name] = CheckResult(name, await self._findings(name), self._now_ms())
            self.done += 1
            self._hub.wake(RefreshTrigger.CHECKS)
            await asyncio.sleep(0)
        # Deferred so that pages see `running` as False.
        asyncio.get_running_loop().call_soon(self._hub.wake, RefreshTrigger.CHECKS)

    async def _findings(self, name: str) -> Sequence[FindingView]:
        """Run one check. An error becomes a failed finding, so that the other checks still run."""
        try:
            found = await unless_stopped(self._operations.doctor([name]), self._hub.stopping)
        except MeshError as error:
            return [FindingView(check=name, verdict=FAIL, found=f"the check could not run: {error}")]
        except Exception:
            log_event(LOG, logging.ERROR, LogEvent.FAULT, trace=True, work=f"the check {name}")
            return [FindingView(check=name, verdict=FAIL, found="internal error in this check; see the node's log")]
        return found.findings
