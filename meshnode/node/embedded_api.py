"""What a program has of a node that runs inside it: typed tables, live queries, waiting for others."""

from __future__ import annotations

import asyncio

from meshnode.api.views.common import WaitResult
from meshnode.errors import BehindError
from meshnode.features.replication.peer_status import wait_result
from meshnode.features.tables.service import TypedTables
from meshnode.model.site import site_text
from meshnode.node.local import LocalNode
from meshnode.util.notifier import ChangeNotifier

WAIT_POLL_S = 1.0  # seconds at most between two looks of `wait`
_PAUSE_LOOKS = 10  # times as long as a look took, until the next one
_PAUSE_S = 0.1  # at most


class EmbeddedOperations(TypedTables, LocalNode):
    """These operations over a node's storage."""

    async def wait_synced(self, peer: str | None = None, *, timeout_s: float = 60.0) -> WaitResult:
        """Until a member, by name or site id, has all that this node holds and this node all of its; or every member.

        What a member has, only it can say: one that was not linked since this node came online is waited for,
        unless a linked member relays its signed progress report.
        BehindError after `timeout_s` seconds, which says who is behind and why; NotFoundError where there is no such
        member.
        """
        only = None if peer is None else await self.storage.read(lambda tx: self._others(tx, peer)[0].site)
        result = await self._until_complete(timeout_s, only=only, greeted=True)
        if not result.complete:
            who = "; ".join(f"{each.name or each.short}: {each.reason}" for each in result.behind)
            raise BehindError(f"not everything is everywhere after {timeout_s:g} s: {result.reason or who}")
        return result

    async def wait(self, *, timeout_s: float, live_only: bool = False) -> WaitResult:
        """Until everybody has everything, or `timeout_s` seconds are over."""
        return await self._until_complete(timeout_s, live_only=live_only)

    # --- for the running node to refine

    def _hurry(self) -> None:
        """Somebody waits for the others to have everything."""

    # --- how

    async def _until_complete(
        self, timeout_s: float, *, live_only: bool = False, only: bytes | None = None, greeted: bool = False
    ) -> WaitResult:
        loop = asyncio.get_running_loop()
        end, hurry_at = loop.time() + timeout_s, 0.0
        while True:
            rung, begun = self.storage.changed.listen(), loop.time()
            heard = {site_text(site) for site, each in self._heard().items() if each.offered is not None}
            current = {site_text(site) for site, each in self._heard().items() if each.report_current}
            views = [view for view in await self.peers() if only is None or view.site == site_text(only)]
            heard |= {view.site for view in views if view.via and view.site in current}
            unsure = {view.site for view in views} - heard if greeted else set()
            # That a peer's newest event is here says nothing of the rest: only the peer can.
            unsure |= {site_text(site) for site, each in self._heard().items() if each.linked and each.awaits_backlog}
            result = wait_result(views, live_only=live_only, unsure=unsure)
            left = end - loop.time()
            if result.complete or left <= 0 or self._ended():
                return result
            if loop.time() >= hurry_at:
                hurry_at = loop.time() + WAIT_POLL_S  # what it starts rings the bell too
                self._hurry()
            # Every ack rings: looking at all peers each time would take more of the node than delivering does.
            await asyncio.sleep(min((loop.time() - begun) * _PAUSE_LOOKS, _PAUSE_S, left))
            await ChangeNotifier.wait(rung, min(end - loop.time(), WAIT_POLL_S))
