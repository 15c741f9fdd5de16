"""Pause a blob transfer while this node's rows travel to the same peer.

A transfer keeps the event loops of both nodes busy, and a writer thread waits for the GIL after every statement.
Sharing the connection fairly is therefore not enough to keep a row's latency low.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from meshnode.util.notifier import ChangeNotifier

LONGEST_PAUSE_S: Final = 0.04  # beyond this, the rows wait for something other than the transfer
RUN_PER_PAUSE: Final = 3  # the transfer runs this many times as long as it paused, so that rows cannot starve it


class Pacer:
    """Paces the transfers of one connection. `changed` rings when `rows_delivered` may have become true."""

    def __init__(self, changed: ChangeNotifier, rows_delivered: Callable[[], bool]) -> None:
        self._changed = changed
        self._rows_delivered = rows_delivered
        self._runs_until = 0.0  # a time of the event loop

    async def pause_for_rows(self) -> None:
        """Wait until the peer has acknowledged the rows, unless it is the transfer's turn."""
        now = asyncio.get_running_loop().time
        if self._rows_delivered():
            return
        begun = now()
        if begun < self._runs_until:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(LONGEST_PAUSE_S):
                await self._changed.until(self._rows_delivered)
        turn_s = min(now() - begun, LONGEST_PAUSE_S) * RUN_PER_PAUSE
        self._runs_until = max(self._runs_until, now() + turn_s)  # sending and receiving may both have paused
