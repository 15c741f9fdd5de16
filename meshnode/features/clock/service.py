"""Report on this device's clock, and repair it on request."""

from __future__ import annotations

from typing import TYPE_CHECKING

from meshnode.api.views.clock import ClockRepair, ClockStatus
from meshnode.engine.members.authority import HOW_TO_REPAIR
from meshnode.features.clock.future_data import FutureData
from meshnode.limits import EARLIEST_PLAUSIBLE_MS, SKEW_MS
from meshnode.model.formatting import time_text
from meshnode.model.membership import Membership
from meshnode.model.site import SiteKey
from meshnode.store.delivery import peers
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:
    from meshnode.engine.core.context import Context


def read_clock(tx: Tx, membership: Membership, now_ms: int) -> ClockStatus:
    """Return the state of the clock."""
    return ClockStatus(wall_ms=now_ms, hlc=meta.read_clock(tx)[:], warning=clock_warning(tx, membership, now_ms))


def clock_warning(tx: Tx, membership: Membership, now_ms: int) -> str:
    """Return how a wrong clock affects this device's writes, or "" if no clock looks wrong."""
    if now_ms < EARLIEST_PLAUSIBLE_MS:
        return f"the system clock shows {time_text(now_ms)}; set it, or this device will reject its peers' changes"
    future, hlc = FutureData(tx, membership, now_ms), meta.read_clock(tx)
    if hlc > future.limit:
        return (
            f"this device dates its changes {time_text(hlc.physical)}, but its system clock shows {time_text(now_ms)}. "
            f"Peers reject changes from the future. {HOW_TO_REPAIR}; otherwise set it"
        )
    if others := future.other_authors():
        return (
            f"future-dated changes by {', '.join(others)} override newer ones. Run `meshnode clock --repair` there, "
            "or retire that device"
        )
    active = [peer for peer in peers.read_all(tx).values() if membership.retired(peer.site) is None]
    if active and all(peer.clock_offset_ms < -SKEW_MS for peer in active):
        return (
            "this device's clock was ahead of every peer's at last contact; they reject its changes until clocks agree"
        )
    return ""


def repair_clock(context: Context, recovery_key: SiteKey | None) -> ClockRepair:
    """Trust the system clock and reissue everything that this device dated later. Runs on the writer thread."""
    from meshnode.features.clock.recovery import recover  # read-only commands must not load the engine

    events, records = context.transact(lambda tx: recover(context, tx, recovery_key))
    return ClockRepair(events=events, records=records)
