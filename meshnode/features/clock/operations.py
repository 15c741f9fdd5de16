"""Operations that inspect and repair the clock (profile §16)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from meshnode.api.views.clock import ClockRepair, ClockStatus
from meshnode.features.clock.service import read_clock, repair_clock
from meshnode.model.site import SiteKey
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import wall_ms


class ClockService:
    def __init__(
        self, runtime: Runtime, recovery_signer: Callable[[str | None, str | None], Awaitable[SiteKey | None]]
    ) -> None:
        self._runtime = runtime
        self._recovery_signer = recovery_signer

    async def clock(self) -> ClockStatus:
        return await self._runtime.storage.read(lambda tx: read_clock(tx, self._runtime.membership(tx), wall_ms()))

    async def repair_clock(self, *, recovery: str | None = None, passphrase: str | None = None) -> ClockRepair:
        key = await self._recovery_signer(recovery, passphrase)
        repair = await self._runtime.write_membership(lambda engine: repair_clock(engine.context, key))
        while await self._runtime.storage.write(lambda engine: engine.follow_schema()):
            pass  # the originals beat new writes until they are purged
        await self._runtime.peers.clock_changed()
        return repair
