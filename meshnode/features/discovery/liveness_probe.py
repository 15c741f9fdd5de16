"""Probe links that may have died (profile §7.5, §11).

The idle timeout takes up to 45 s to detect a dead link. After a network change, a wake from sleep, or an announcement
with a new address or boot id, a PING detects it sooner so that the link can be replaced.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection

from meshnode.limits import LINK_ANSWER_S, LINK_PROBE_S
from meshnode.net.host.addresses import Address
from meshnode.net.transport.link import Link
from meshnode.util.tasks import cancel_and_wait


def announces_new_path(link_boot: bytes | None, link_address: str, boot: bytes, addresses: Collection[Address]) -> bool:
    """Return whether an announcement suggests that a connected peer has restarted (new boot id) or moved.

    `link_boot` and `link_address` describe the connection, and the other arguments the announcement. `link_boot` is
    None if the peer has not sent one.
    """
    return link_boot not in (None, boot) or any(address.text() != link_address for address in addresses)


class LivenessProber:
    """Runs one probe at a time per site, at most once a second, and reports to `on_silent` and `on_answer`."""

    def __init__(
        self,
        link_to: Callable[[bytes], Link | None],
        *,
        on_silent: Callable[[bytes], None],
        on_answer: Callable[[bytes], None],
    ) -> None:
        self._link_to = link_to
        self._on_silent = on_silent
        self._on_answer = on_answer
        self._probes: dict[bytes, asyncio.Task[None]] = {}

    def probe(self, site: bytes) -> None:
        """Probe the link to a site, unless a probe is already running."""
        if site not in self._probes and self._link_to(site) is not None:
            task = asyncio.get_running_loop().create_task(self._ping_until_answered(site))
            self._probes[site] = task
            task.add_done_callback(lambda _: self._probes.pop(site, None))

    async def stop(self) -> None:
        await cancel_and_wait(*self._probes.values())

    async def _ping_until_answered(self, site: bytes) -> None:
        """Ping until the link answers or closes. A link that recovers does not need replacing."""
        loop = asyncio.get_running_loop()
        begun, silent = loop.time(), False
        while (link := self._link_to(site)) is not None and not link.closed:
            if await link.ping(LINK_ANSWER_S):
                if silent:
                    self._on_answer(site)
                await asyncio.sleep(max(0.0, begun + LINK_PROBE_S - loop.time()))  # limits the rate of probes
                return
            # Report silence once, and not if a new link has replaced this one during the ping.
            if self._link_to(site) is link and not silent:
                silent = True
                self._on_silent(site)
