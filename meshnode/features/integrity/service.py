"""The `check` operation, which verifies the database against its log."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from meshnode.api.views.common import CheckReport
from meshnode.features.integrity.report import check_and_repair, check_report
from meshnode.runtime.runtime import Runtime


class IntegrityService:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    async def check(self, *, repair: bool = False) -> CheckReport:
        if repair:
            return await self.repair_in_place(_no_connections)
        storage = self._runtime.storage
        return await storage.read_isolated(
            lambda tx: check_report(tx, storage.file.sqlite, self._runtime.membership(tx))
        )

    async def repair_in_place(self, reconnect: Callable[[], Awaitable[None]]) -> CheckReport:
        """Repair the open database, and request lost events from peers."""
        report = await check_and_repair(self._runtime.storage, self._runtime.membership, reconnect)
        await self._runtime.peers.ask()
        return report


async def _no_connections() -> None:
    """Do nothing, because a stopped node has no connections to reopen."""
