"""Everything that can be read of a node from its store: what verbs that only read use when no node runs.

Nothing of the writing side is imported here: it is most of what a verb would load before it answers.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from meshnode.api.views.common import PolicyView, RetirementPreview, WaitResult
from meshnode.api.views.members import MemberView
from meshnode.features.conflicts.conflict_queries import ConflictQueries
from meshnode.features.members import roster
from meshnode.features.replication.peer_status import wait_result
from meshnode.features.retention import risks
from meshnode.features.status.log_queries import LogQueries
from meshnode.features.status.service import StatusQueries
from meshnode.home.config import POLICY, Config
from meshnode.home.database_file import database_of
from meshnode.home.directory import Home
from meshnode.runtime import row_queries
from meshnode.runtime.storage import Storage


class ReadOnlyNode(StatusQueries, ConflictQueries, LogQueries):
    """Those of `api.interface.Operations` that write nothing."""

    async def policy(self) -> PolicyView:
        """The policy as the settings say it, and the classes of tables."""
        config, classes = await self._current_settings(), await self.storage.read(row_queries.table_classes)
        return PolicyView(classes=classes, **{name: getattr(config, name) for name in POLICY})

    async def members(self) -> list[MemberView]:
        """Every device that is or was a member."""
        heard = self._heard()
        return await self.storage.read(lambda tx: roster.member_views(self._mesh(tx, heard)))

    async def preview_retirement(
        self, subject: str, *, at_ms: int | None = None, alone: bool = True
    ) -> RetirementPreview:
        """Return what `retire` would revert here, with a warning if the replaced values may be lost."""
        heard = self._heard()
        return await self.storage.read(
            lambda tx: risks.preview_retirement(self._mesh(tx, heard), subject, at_ms, alone=alone)
        )

    async def wait(self, *, timeout_s: float, live_only: bool = False) -> WaitResult:
        """What is open now: without a running node nothing moves, so there is nothing to wait for."""
        result = wait_result(await self.peers(), live_only=live_only)
        return result if result.complete else _with_reason(result, "no node runs here: start it with `meshnode up`")

    # --- for the running node to refine

    async def _current_settings(self) -> Config:
        return self.home.config


@asynccontextmanager
async def open_read_only(home: Home) -> AsyncIterator[ReadOnlyNode]:
    """The store of a node that does not run, without its lock."""
    storage = await asyncio.to_thread(lambda: Storage.open(database_of(home), None))
    try:
        yield ReadOnlyNode(home, storage)
    finally:
        await storage.close()


def _with_reason(result: WaitResult, reason: str) -> WaitResult:
    return WaitResult(complete=False, members=result.members, behind=result.behind, reason=reason)
