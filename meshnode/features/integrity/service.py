"""The `check` operation, which verifies the database against its log, and the adopted files against the database."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable

from meshnode.api.views.common import CheckReport
from meshnode.features.integrity.check import check_node
from meshnode.features.integrity.findings import Findings
from meshnode.features.integrity.report import check_and_repair, view_of
from meshnode.runtime.files import FLUSH_S
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, whole_files


class IntegrityService:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    async def check(self, *, repair: bool = False) -> CheckReport:
        if repair:
            return await self.repair_in_place(_no_connections)
        return view_of(await self._find())

    async def repair_in_place(self, reconnect: Callable[[], Awaitable[None]]) -> CheckReport:
        """Repair the open database, and request lost events from peers."""

        async def check() -> Findings:
            # Sync the adopted files first. For a stopped node, the check reports any backlog, so wait for all of it.
            await self._runtime.files.flush(FLUSH_S if self._runtime.running else math.inf)
            return await self._find()

        report = await check_and_repair(self._runtime.storage, check, reconnect)
        await self._runtime.peers.ask()
        return report

    async def _find(self) -> Findings:
        """Check the database and then, unless it needs a rebuild, the adopted files against it."""
        runtime = self._runtime

        def find(tx: Tx) -> Findings:
            findings = check_node(tx, runtime.storage.file.sqlite, runtime.membership(tx).key_of)
            if not findings.needs_rebuild and adopted_files.read_all(tx):
                from meshnode.features.integrity.check_adopted import check_adopted  # loads the engine

                check_adopted(tx, runtime.home.path, findings, running=runtime.running)
            if not findings.needs_rebuild and whole_files.read_all(tx):
                from meshnode.features.integrity.check_whole import check_whole_files  # rarely needed

                check_whole_files(tx, runtime.home.path, runtime.membership(tx), findings)
            return findings

        return await runtime.storage.read_isolated(find)


async def _no_connections() -> None:
    """Do nothing, because a stopped node has no connections to reopen."""
