"""Keep one live link per member, enforce the link limit and detect twins (protocol §7.5, §8.8).

A duplicate link either replaces the live one immediately or waits on standby. If each side dialed one, it waits for a
PING result. If this node dialed both, it waits for the acceptor to close one: handshakes can finish in a different
order on each side, so each side could otherwise close the other's choice. Standby lasts no longer than it takes to
detect a dead older link, including the time for which its acks were already overdue.

The node sees a replaced link end immediately, but its connection stays open briefly to detect a twin.
"""

import asyncio
from collections.abc import Callable
from enum import Enum

from meshnode.errors import CloseCode
from meshnode.net.transport.config import EndpointConfig
from meshnode.net.transport.interface import TOO_MANY_PEERS, CloseInfo, Connection, Route
from meshnode.net.transport.link import Link
from meshnode.net.transport.notice_throttle import NoticeThrottle
from meshnode.net.transport.topology import excess_links, link_to_evict
from meshnode.util.tasks import ChangeNotifier, start_tracked

_REPLACED = "replaced by another connection to the same device"
_TWIN = "another process uses this device's identity"
_MIN_PING_S = 0.25  # minimum PING timeout, since acks may be queued locally after this process stalled


class Keep(Enum):
    NEWER = "newer"  # one end dialed both: the older one is dead or about to be
    AS_ACCEPTED = "as-accepted"  # we dialed both concurrently, so the acceptor decides which is newer
    OLDER_IF_ALIVE = "older-if-alive"  # each side dialed one, and the smaller site id dialed the older
    NEWER_IF_ALIVE = "newer-if-alive"  # each side dialed one, and the smaller site id dialed the newer


def decide(
    own_site: bytes, peer_site: bytes, *, older_opened_by_us: bool, newer_opened_by_us: bool, overlapping: bool
) -> Keep:
    """Choose a link, such that both sides agree regardless of which link each saw first.

    `overlapping` means that the newer link was dialed before the older was confirmed, so the peer may have seen them in
    the opposite order.
    """
    if older_opened_by_us == newer_opened_by_us:  # one side dialed both
        return Keep.AS_ACCEPTED if newer_opened_by_us and overlapping else Keep.NEWER
    ours_wins = own_site < peer_site  # the link that the smaller site id dialed is preferred
    return Keep.OLDER_IF_ALIVE if older_opened_by_us == ours_wins else Keep.NEWER_IF_ALIVE


class LinkRegistry:
    """Live, standby and recently replaced links, by site."""

    def __init__(
        self, own_site: bytes, config: EndpointConfig, notices: NoticeThrottle, hand_over: Callable[[Link], None]
    ) -> None:
        self._own_site = own_site
        self._config = config
        self._limit = config.live_links
        self._notices = notices
        self._hand_over = hand_over
        self._live: dict[bytes, Link] = {}
        self._standby: dict[bytes, list[Link]] = {}
        self._replaced: dict[bytes, Connection] = {}
        self._boot_waiters: dict[Link, asyncio.Event] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._stopped = False

    def live(self) -> list[Link]:
        return list(self._live.values())

    def link_to(self, site: bytes) -> Link | None:
        return self._live.get(site)

    def allow(self, most: int) -> None:
        self._limit = most
        for site in excess_links(self._own_site, self._live, most):
            self._evict(site, "the connection limit (`max_links`) was lowered")

    def stop(self) -> None:
        """Cancel pending decisions and stop activating standby links."""
        self._stopped = True
        for task in self._tasks:
            task.cancel()

    def enter(self, link: Link) -> None:
        """Make a member's link live, or put it on standby until the duplicate is resolved."""
        older = self._live.get(link.site)
        if older is None:
            self._make_live(link)
            return
        keep = decide(
            self._own_site,
            link.site,
            older_opened_by_us=older.opened_by_us,
            newer_opened_by_us=link.opened_by_us,
            # A connection begins with its handshake, and a link once both sides are authenticated.
            overlapping=link.connection.begun < older.begun,
        )
        if (older.route is Route.LAN) != (link.route is Route.LAN):  # the LAN is preferred (protocol §7.9)
            keep = Keep.NEWER if link.route is Route.LAN else Keep.OLDER_IF_ALIVE
        if keep is Keep.NEWER:
            self._replace(older, link)
            return
        self._standby.setdefault(link.site, []).append(link)
        start_tracked(self._resolve_duplicate(older, link, keep), self._tasks)

    def boot_known(self, link: Link) -> None:
        event = self._boot_waiters.get(link)
        if event is not None:
            event.set()

    def ended(self, link: Link) -> None:
        waiting = self._standby.get(link.site, [])
        if link in waiting:
            waiting.remove(link)
        if self._live.get(link.site) is link:
            del self._live[link.site]
            self._reconsider_standby(link.site)

    def _reconsider_standby(self, site: bytes) -> None:
        for waiting in self._standby.pop(site, []):
            if not self._stopped and not waiting.closed:
                self.enter(waiting)

    def _make_live(self, link: Link) -> None:
        if not self._make_room(link):
            return
        self._live[link.site] = link
        link.live = True
        self._hand_over(link)

    def _make_room(self, link: Link) -> bool:
        """Return whether the link fits the limit, evicting another if needed. If not, close it."""
        # None means that there is room. The new link's own site means that it may not displace any other.
        evicted = link_to_evict(self._own_site, self._live, link.site, self._limit)
        if evicted is None:
            return True
        # A node that `yields` gives its slots to closer members, so being full is normal and needs no notice.
        may_evict = self._config.yields
        if may_evict and evicted != link.site:
            self._evict(evicted, "the connection slot is needed for a member with a closer site id")
            return True
        if not may_evict:
            self._notices.post(
                "too-many-peers", link.site, f"connection refused: the limit of {self._limit} is reached"
            )
        link.close(CloseCode.LIMIT, TOO_MANY_PEERS)
        return False

    def _evict(self, site: bytes, why: str) -> None:
        farther = self._live.pop(site)
        farther.live = False
        farther.close(CloseCode.LIMIT, why)

    async def _resolve_duplicate(self, older: Link, newer: Link, keep: Keep) -> None:
        """Close one of two links to a site, or both if they lead to twins (protocol §7.5).

        `keep` is the preference. A link that fails its PING loses regardless.
        """
        loop, ping_s = asyncio.get_running_loop(), self._config.duplicate_ping_s
        deadline = loop.time() + ping_s
        may_be_twins = older.instance != newer.instance  # they lead to different processes
        # The time for which the older link has already been silent counts towards its timeout.
        older_timeout_s = max(min(_MIN_PING_S, ping_s), ping_s - older.unanswered_s)
        if keep is Keep.NEWER_IF_ALIVE and not may_be_twins:
            keep_newer = await newer.ping(ping_s)
        elif not await older.ping(older_timeout_s):
            keep_newer = True
        else:
            keep_newer = keep is not Keep.OLDER_IF_ALIVE
            if keep_newer or may_be_twins:
                await asyncio.sleep(deadline - loop.time())  # time for the acceptor's choice, or for both boot ids
            if may_be_twins and await self._close_if_twins(older, newer):
                return
        if keep_newer:
            self._keep_one(kept=newer, ended=older)
        else:
            self._keep_one(kept=older, ended=newer)

    async def _close_if_twins(self, one: Link, other: Link) -> bool:
        """Close both links and return True if their boot ids differ and both answer (protocol §8.8)."""
        boots = {one.reported_boot, other.reported_boot}
        if None in boots or len(boots) == 1:
            return False
        alive = await asyncio.gather(*(link.ping(self._config.duplicate_ping_s) for link in (one, other)))
        if not all(alive):
            return False
        self._notices.post("twin", one.site, "two running processes use this site's identity")
        for link in (one, other):
            link.close(CloseCode.TWIN, _TWIN)
        return True

    def _keep_one(self, kept: Link, ended: Link) -> None:
        """Leave `kept` live and close `ended`. Does nothing unless one is still live and the other on standby."""
        live, waiting = self._live.get(kept.site), self._standby.get(kept.site, [])
        if live is ended and kept in waiting:
            waiting.remove(kept)
            self._replace(ended, kept)
        elif live is kept and ended in waiting:
            waiting.remove(ended)
            ended.close(CloseCode.DUPLICATE, _REPLACED)

    def _replace(self, older: Link, newer: Link) -> None:
        """Activate `newer` and end `older`, keeping its connection open until the twin check finishes."""
        connection = older.connection
        previous = self._replaced.pop(older.site, None)
        if previous is not None:  # only one replaced connection per site stays open
            previous.close(CloseCode.DUPLICATE, _REPLACED)
        self._live.pop(older.site, None)
        older.live = False
        # Detach the link from its connection, so that the node sees it end while the connection stays open.
        connection.sink = None
        older.ended(CloseInfo(CloseCode.DUPLICATE, _REPLACED, local=True))
        if older.boot is None:  # without a boot id to compare, there is no twin check
            connection.close(CloseCode.DUPLICATE, _REPLACED)
        else:
            self._replaced[older.site] = connection
            start_tracked(self._look_for_twin(connection, older.boot, newer), self._tasks)
        self._make_live(newer)
        self._reconsider_standby(newer.site)

    async def _look_for_twin(self, connection: Connection, boot: bytes, newer: Link) -> None:
        """Close a replaced `connection`, whose peer had the id `boot`, after checking for a twin (protocol §8.8).

        If `newer` has another boot id, the peer may just have restarted. It has a twin only if the old connection still
        answers after `duplicate_ping_s`. Then `newer` is closed too.
        """
        boot_arrived = self._boot_waiters[newer] = asyncio.Event()
        loop = asyncio.get_running_loop()
        due = loop.time() + self._config.duplicate_ping_s
        code = CloseCode.DUPLICATE
        try:
            await ChangeNotifier.wait(boot_arrived, due - loop.time())
        finally:
            self._boot_waiters.pop(newer, None)
        if newer.boot is not None and newer.boot != boot:
            await asyncio.sleep(due - loop.time())
            if await connection.ping(self._config.duplicate_ping_s):
                code = CloseCode.TWIN
                self._notices.post("twin", newer.site, "two running processes use this site's identity")
                newer.close(code, _TWIN)
        connection.close(code, _REPLACED if code is CloseCode.DUPLICATE else _TWIN)
        if self._replaced.get(newer.site) is connection:
            del self._replaced[newer.site]
