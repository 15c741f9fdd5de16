"""Operations that inspect and repair this device's clock (protocol §16)."""

from collections.abc import Awaitable, Callable

from meshnode.api.times import local_iso
from meshnode.api.views.clock import ClockRepair, ClockStatus
from meshnode.engine.members.authority import HOW_TO_REPAIR
from meshnode.limits import EARLIEST_PLAUSIBLE_MS, SKEW_MS
from meshnode.mesh.clock.recovery import FutureData
from meshnode.model.membership import Membership
from meshnode.model.site import SiteKey
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import wall_ms
from meshnode.store.delivery import peers
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx


class ClockService:
    def __init__(
        self, runtime: Runtime, recovery_signer: Callable[[str | None, str | None], Awaitable[SiteKey | None]]
    ) -> None:
        self._runtime = runtime
        self._recovery_signer = recovery_signer

    async def clock(self) -> ClockStatus:
        def read(tx: Tx) -> ClockStatus:
            membership, now_ms = self._runtime.membership(tx), wall_ms()
            return ClockStatus(
                wall_ms=now_ms, hlc=meta.read_clock(tx)[:], warning=clock_warning(tx, membership, now_ms)
            )

        return await self._runtime.storage.read(read)

    async def repair_clock(self, *, recovery: str | None = None, passphrase: str | None = None) -> ClockRepair:
        from meshnode.mesh.clock.recovery import recover  # read-only commands must not load the engine

        key = await self._recovery_signer(recovery, passphrase)  # None unless the recovery key was given
        events, records = await self._runtime.write_membership(
            lambda engine: engine.context.transact(lambda tx: recover(engine.context, tx, key))
        )
        while await self._runtime.storage.write(lambda engine: engine.follow_schema()):
            pass  # each step purges some of the future-dated originals, which would beat new writes
        await self._runtime.peers.clock_changed()  # replaces the connections opened under the wrong clock
        return ClockRepair(events=events, records=records)


def clock_warning(tx: Tx, membership: Membership, now_ms: int) -> str:
    """Return how a wrong clock affects this device's writes, or "" if no clock looks wrong."""
    if now_ms < EARLIEST_PLAUSIBLE_MS:
        return f"the system clock shows {local_iso(now_ms)}; set it, or this device will reject other devices' changes"
    future, hlc = FutureData(tx, membership, now_ms), meta.read_clock(tx)
    if hlc > future.limit:
        return (
            f"this device dates its changes {local_iso(hlc.physical)}, but its system clock shows {local_iso(now_ms)}. "
            f"Other devices reject changes from the future. {HOW_TO_REPAIR}; otherwise set it"
        )
    if others := future.other_authors():
        return (
            f"future-dated changes by {', '.join(others)} override newer ones. Run `meshnode clock --repair` there, "
            "or retire that device"
        )
    active = [peer for peer in peers.read_all(tx).values() if membership.retired(peer.site) is None]
    # The offset is the peer's clock minus ours.
    if active and all(peer.clock_offset_ms < -SKEW_MS for peer in active):
        return "this device's clock was ahead of all others at last contact; they reject its changes until clocks agree"
    return ""
