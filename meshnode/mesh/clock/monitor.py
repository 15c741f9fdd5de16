"""Compare a running node's clock with its peers' clocks, and start recovery once one confirms it (protocol §16)."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from typing import Final

from meshnode.engine.core.context import Context
from meshnode.errors import StoreError
from meshnode.limits import CLOCK_OFFSET_NOTICE_MS
from meshnode.mesh.clock.recovery import is_ahead, recover_if_confirmed
from meshnode.runtime.storage import Storage
from meshnode.store.sqlite.database import Tx
from meshnode.sync.effects import PeerHello
from meshnode.util.supervisor import report_success

POLL_S: Final = 3.0
RETRY_S: Final = 30.0


class ClockMonitor:
    """Only a hello carries a peer's time, so the monitor reconnects whenever the last hellos are out of date."""

    def __init__(self, storage: Storage, reconnect: Callable[[bytes | None], Awaitable[None]]) -> None:
        self._storage = storage
        self._context = storage.engine.context
        self._reconnect = reconnect
        self._retry_at = math.inf
        self._disagreed = False  # whether a peer's clock has differed from ours since the last reconnect

    async def on_hello(self, peer_hello: PeerHello) -> None:
        """Repair an HLC that is ahead, if the peer's time confirms our system clock.

        The job is queued before the connection can send future-dated events. After a StoreError, `run` retries.
        """
        context, peer = self._context, peer_hello.hello.site
        self._disagreed |= abs(peer_hello.clock_offset_ms) >= CLOCK_OFFSET_NOTICE_MS

        def recover(context: Context, tx: Tx) -> bool:
            return recover_if_confirmed(context, tx, peer, peer_hello.hello.wall, peer_hello.holds_of_ours)

        try:
            if is_ahead(context) and await self._storage.transact(recover, peer):
                # The HLC was rewound, so this connection's hellos are out of date.
                await self._reconnect(peer)
        except StoreError:
            self._retry_at = time.monotonic() + RETRY_S  # for example, the disk is full
            raise

    async def run(self) -> None:
        """Watch for a corrected system clock, and for a peer's repair that may unblock ours. Runs until cancelled."""
        offset_ms, voids = self._wall_offset_ms(), self._context.membership.voids
        while True:
            await asyncio.sleep(POLL_S)
            clock_was_set = abs(self._wall_offset_ms() - offset_ms) >= CLOCK_OFFSET_NOTICE_MS
            # A repair signs a void record, so new voids may have cancelled another device's future-dated changes.
            # `_retry_at` is set after a failed recovery.
            retry = self._context.membership.voids != voids or time.monotonic() >= self._retry_at
            offset_ms, voids = self._wall_offset_ms(), self._context.membership.voids
            may_agree_now = clock_was_set and self._disagreed  # a peer's clock differed from ours before
            if may_agree_now or ((clock_was_set or retry) and is_ahead(self._context)):
                self._disagreed, self._retry_at = False, math.inf
                await self._reconnect(None)  # peers report their time only when they connect
            report_success()

    def _wall_offset_ms(self) -> float:
        """Return the wall clock minus the monotonic clock, which jumps when the system time is set."""
        return self._context.env.wall_ms() - time.monotonic() * 1000
