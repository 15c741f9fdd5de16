"""Decide which peers to dial, at which addresses and when. No I/O (protocol §7.5, §11).

Each target has its own exponential backoff with full jitter, so that a mesh does not reconnect all at once after an
outage. New information about a target resets its backoff.

When two members see each other, the larger site id *yields*: it waits a moment for the other to dial. With more members
than `max_links`, a node prefers its neighbours on the *ring* of sorted site ids. A target's `name` is its site id or
static address. Its addresses are `seen` (announced now), `fixed` (configured), or those that `worked` before.
"""

from collections.abc import Callable, Iterable

import msgspec

from meshnode.errors import CloseCode
from meshnode.limits import ADDRESSES_PER_SITE, LIVE_CONNECTIONS
from meshnode.mesh.discovery.dial_state import (
    PERSISTENT_FAILURES,
    Attempt,
    DialAddress,
    DialPolicy,
    DialReason,
    DialState,
    DialTarget,
)
from meshnode.net.host.addresses import Address
from meshnode.net.transport.interface import Tunnel
from meshnode.net.transport.topology import distances, ring_neighbours


class _Occupancy(msgspec.Struct, frozen=True):
    sites: frozenset[bytes]  # connected or being dialed
    nearest: frozenset[bytes]  # this node's ring neighbours among them
    static_addresses: frozenset[DialAddress]  # being dialed as static peers
    member_addresses: frozenset[DialAddress]  # being dialed as members
    links_are_scarce: bool  # there are more members than `max_links`
    at_unannounced_limit: bool  # on attempts to members that mDNS has not announced

    def would_dial_twice(self, target: DialTarget) -> bool:
        """Return whether an address would be dialed as both a static peer and a member, creating two links."""
        of_other_kind = self.member_addresses if target.fixed else self.static_addresses
        return not of_other_kind.isdisjoint(target.addresses())


class DialPlan:
    """The state of every target. Time and randomness are arguments.

    A site that has no target is not an active member, and is ignored.
    """

    def __init__(
        self,
        own_site: bytes,
        random: Callable[[], float],
        policy: DialPolicy | None = None,
        *,
        max_links: int = LIVE_CONNECTIONS,
    ) -> None:
        self._own_site = own_site
        self._max_links = max_links
        self._random = random
        self._policy = DialPolicy() if policy is None else policy
        self._targets: dict[bytes | DialAddress, DialTarget] = {}
        self._linked: dict[bytes, float] = {}  # site -> time of connection
        self._unresponsive: set[bytes] = set()  # connected sites that do not answer
        self._site_of: dict[DialAddress, bytes] = {}  # the sites found at static addresses
        self._redial: set[bytes] = set()  # sites to redial regardless of the running attempt's outcome

    # --- targets

    def set_members(self, sites: Iterable[bytes], now: float) -> None:
        wanted = {site for site in sites if site != self._own_site}
        for target in list(self._targets):
            if isinstance(target, bytes) and target not in wanted:
                del self._targets[target]
        self._redial &= wanted
        for site in sorted(wanted - self._targets.keys()):  # sorted for determinism
            self._targets[site] = DialTarget(due=self._first_due(site, now), yields=self._yields(site))
        for address, site in list(self._site_of.items()):
            if site not in wanted:
                del self._site_of[address]

    def set_static_peers(self, addresses: Iterable[DialAddress], now: float) -> None:
        """Set the static peers. Each is dialed unless it is known to belong to a connected member.

        Addresses that are no longer listed are forgotten, but their links stay open.
        """
        given = tuple(addresses)
        for name in [name for name in self._targets if isinstance(name, DialAddress) and name not in given]:
            del self._targets[name]
            self._site_of.pop(name, None)
        for address in given:
            target = self._targets.setdefault(address, DialTarget(fixed=(address,), due=now))
            target.is_own_address = False  # find out again, since the settings have changed

    def set_max_links(self, max_links: int) -> None:
        self._max_links = max_links

    def set_stored_addresses(self, site: bytes, addresses: Iterable[Address], now: float) -> None:
        """Set a site's stored addresses, newest first. They are dialed even without mDNS (protocol §11)."""
        target = self._targets.get(site)
        if target is not None:
            target.worked = tuple(dict.fromkeys(addresses))[:ADDRESSES_PER_SITE]
            target.due = min(target.due, self._first_due(site, now))

    def replace_addresses(self, site: bytes, addresses: Iterable[DialAddress], now: float) -> None:
        """Replace a site's stored addresses with newer ones, which resets the backoff."""
        target = self._targets.get(site)
        if target is not None:
            target.worked = tuple(addresses)
            target.supersede_attempt()
            self._reset_backoff(target, self._first_due(site, now), yields=self._yields(site))

    def record_announcement(self, site: bytes, boot: bytes, addresses: Iterable[Address], now: float) -> None:
        """Record a verified mDNS announcement. A new address or a restart (new `boot` id) resets the backoff."""
        target = self._targets.get(site)
        if target is None:
            return
        announced = tuple(dict.fromkeys(addresses))[:ADDRESSES_PER_SITE]
        has_changed = boot != target.boot or not set(announced) <= {*target.seen, *target.worked, *target.fixed}
        target.seen, target.boot = announced, boot
        if target.attempt is not None and not set(announced) <= set(target.attempt.addresses):
            target.supersede_attempt()
        if has_changed:
            self._reset_backoff(target, self._first_due(site, now), yields=self._yields(site))

    def forget_announcement(self, site: bytes) -> None:
        """Forget a site's announced addresses, keeping those that have worked before."""
        target = self._targets.get(site)
        if target is not None:
            target.seen = ()

    def network_changed(self, now: float) -> None:
        for target in self._targets.values():
            target.supersede_attempt()
            target.is_own_address = False  # the address may be another device's in this network
            self._reset_backoff(target, now + self._random() * self._policy.initial_s)

    def redial(self, site: bytes, now: float) -> None:
        """Redial a site without backoff after its link was closed deliberately.

        The attempt that created that link may not have reported yet. Its result must not delay the redial.
        """
        # A static address whose site is not known yet (None) may be this site's too.
        if any(target.dialing and self._site_at(name) in (site, None) for name, target in self._targets.items()):
            self._redial.add(site)
        self._reset_site_backoff(site, now)

    def _reset_site_backoff(self, site: bytes, now: float) -> None:
        for target in self._targets_of(site):
            self._reset_backoff(target, self._first_due(site, now), yields=self._yields(site))

    def _reset_backoff(self, target: DialTarget, due: float, *, yields: bool = False) -> None:
        """Forget a target's failures and dial it at `due`, but not too soon after its last attempt."""
        target.failures, target.yields = 0, yields
        target.due = max(due, target.last_attempt_at + self._policy.news_s)

    def _first_due(self, site: bytes, now: float) -> float:
        """Return when to dial a newly seen site. One side waits longer, so that the two rarely dial at once."""
        wait = self._policy.yield_s if self._yields(site) else 0.0
        return now + self._policy.delay_s + wait * (0.5 + self._random() / 2)

    def _yields(self, site: bytes) -> bool:
        return self._own_site > site

    # --- outcomes

    def linked(self, site: bytes, now: float) -> None:
        """Record a live link. Must be called for incoming and outgoing links."""
        self._linked.setdefault(site, now)
        self._unresponsive.discard(site)

    def mark_unresponsive(self, site: bytes, now: float) -> None:
        """Redial a site while its silent link stays open, because the idle timeout is slow to confirm a dead link."""
        if site in self._linked and site not in self._unresponsive:
            self._unresponsive.add(site)
            for target in self._targets_of(site):  # do not yield: the peer may not have noticed
                target.supersede_attempt()
                self._reset_backoff(target, now)

    def mark_responsive(self, site: bytes) -> None:
        self._unresponsive.discard(site)

    def record_inbound_address(self, site: bytes, address: Address) -> None:
        """Add a peer's source address as a dial address. A node dials and listens on the same socket."""
        target = self._targets.get(site)
        if target is not None and address not in target.addresses():
            target.worked = (*target.worked, address)[:ADDRESSES_PER_SITE]

    def unlinked(
        self, site: bytes, now: float, code: CloseCode | None = None, why: str = "", *, ours: bool = False
    ) -> None:
        """Schedule a redial after a site's last link ended: soon after a loss, later after a refusal."""
        since = self._linked.pop(site, now)
        self._unresponsive.discard(site)
        for target in self._targets_of(site):
            # Only a link that lasted resets the backoff, or a peer that accepts and then closes would be dialed in a
            # loop.
            if now - since >= self._policy.settled_s:
                target.failures = 0
            self._back_off(target, now, code, why, ours)

    def succeeded(self, attempt: Attempt, address: DialAddress, site: bytes, now: float) -> None:
        """Record a successful attempt, and try its address first next time."""
        if address in self._targets:  # static, even if dialed for a member
            self._site_of[address] = site
        if isinstance(attempt.target, DialAddress) and attempt.target in self._targets:
            self._site_of[attempt.target] = site
        member = self._targets.get(site)
        if member is not None and not isinstance(address, Tunnel):  # a tunnel is dialed only while it is open
            member.worked = tuple(dict.fromkeys((address, *member.worked)))[:ADDRESSES_PER_SITE]
            member.elsewhere.pop(address, None)
        attempted = self._targets.get(attempt.target)
        if attempted is not None:
            attempted.finish_attempt(attempt)
        for target in self._targets_of(site):
            # `linked` and `unlinked` normally take over from here. Keep a longer backoff that is already set, and retry
            # eventually if neither is called.
            target.due, target.yields = max(target.due, now + self._policy.settled_s), False
        self._redial_if_requested(site, now)

    def record_wrong_identity(self, attempt: Attempt, address: DialAddress, site: bytes) -> None:
        """Record that a different site answered at this address. The attempt continues with its other addresses."""
        target = self._targets.get(attempt.target)
        if target is not None:
            target.record_wrong_identity(address, site)

    def failed(
        self,
        attempt: Attempt,
        now: float,
        code: CloseCode | None = None,
        site: bytes | None = None,
        why: str = "",
        *,
        ours: bool = False,
    ) -> None:
        """Record that an attempt failed at every address.

        `site` is the site that answered, if any. `ours` is True if this node refused the connection.
        """
        target = self._targets.get(attempt.target)
        if target is not None and isinstance(attempt.target, DialAddress) and site is not None:
            self._site_of[attempt.target] = site
            # A peer list shared by all devices includes this node. Another process with our site key closes with a
            # different code.
            target.is_own_address = site == self._own_site and code is CloseCode.DUPLICATE
        # `finish_attempt` is false for a superseded attempt, whose failure must not delay its successor.
        if target is not None and target.finish_attempt(attempt):
            self._back_off(target, now, code, why, ours)
        self._redial_if_requested(self._site_at(attempt.target), now)

    def _redial_if_requested(self, site: bytes | None, now: float) -> None:
        """Cancel the backoff that a finished attempt has set, if `redial` was called while it ran."""
        if site is not None and site in self._redial:
            self._redial.discard(site)
            self._reset_site_backoff(site, now)

    def _targets_of(self, site: bytes) -> list[DialTarget]:
        """Return the site's own target and the static targets at which it was found."""
        names: list[bytes | DialAddress] = [site, *(at for at, owner in self._site_of.items() if owner == site)]
        return [self._targets[name] for name in names if name in self._targets]

    def _back_off(self, target: DialTarget, now: float, code: CloseCode | None, why: str, ours: bool) -> None:
        """Schedule a retry, much later after a refusal that is likely to last. `ours` means that this node closed."""
        if ours and code is CloseCode.LIMIT:  # our own max_links is not a failure; a slot may free up soon
            target.error, target.yields = "", False
            target.due = now + self._policy.settled_s * (0.5 + self._random() / 2)
            return
        target.error, target.yields = why, False
        # A duplicate is not a failure, because the other link is or was alive (protocol §7.5).
        target.failures += code is not CloseCode.DUPLICATE
        is_persistent = code in PERSISTENT_FAILURES
        policy = self._policy
        first, cap = (policy.lasting_s, policy.lasting_cap_s) if is_persistent else (policy.initial_s, policy.cap_s)
        # Exponential backoff with full jitter, except that a persistent refusal waits at least half of it.
        bound = min(cap, first * 2.0 ** min(max(target.failures - 1, 0), 16))
        target.due = now + bound * (0.5 + self._random() / 2 if is_persistent else self._random())

    # --- scheduling

    def due(self, now: float) -> list[Attempt]:
        """Return the attempts to start now. Each counts as running until `succeeded` or `failed` is called."""
        room = self._policy.at_once - self._active_attempts()
        attempts: list[Attempt] = []
        occupancy = self._occupancy()
        for name in self._in_order(now, occupancy):
            if len(attempts) >= room:
                break
            target = self._targets[name]
            if self._may_begin(name, target, occupancy):
                site = name if isinstance(name, bytes) else None
                target.attempt, target.last_attempt_at = Attempt(name, site, target.addresses()), now
                attempts.append(target.attempt)
                occupancy = self._occupancy()
        return attempts

    def next_due(self) -> float | None:
        if self._active_attempts() >= self._policy.at_once:
            return None
        occupancy = self._occupancy()
        ready = (target.due for name, target in self._targets.items() if self._may_begin(name, target, occupancy))
        return min(ready, default=None)

    def _active_attempts(self) -> int:
        return sum(target.active_attempts for target in self._targets.values())

    def _likely_online(self, name: bytes | DialAddress, target: DialTarget) -> bool:
        """Return whether the target is announced, static or recently connected, rather than only remembered."""
        return bool(target.seen or target.fixed) or name in self._unresponsive

    def _occupancy(self) -> _Occupancy:
        """Summarize links and attempts once for all targets, since up to 256 are checked on every change."""
        sites = set(self._linked)
        static_addresses, member_addresses = set[DialAddress](), set[DialAddress]()
        unannounced = 0
        for name, target in self._targets.items():
            if target.active_attempts and not self._likely_online(name, target):
                unannounced += target.active_attempts
            if target.dialing:
                site = self._site_at(name)
                if site is not None:
                    sites.add(site)
                (static_addresses if target.fixed else member_addresses).update(target.addresses())
        scarce = self._max_links < sum(isinstance(name, bytes) for name in self._targets)
        nearest = ring_neighbours(self._own_site, sites)
        at_unannounced_limit = unannounced >= self._policy.unannounced_at_once
        return _Occupancy(
            frozenset(sites),
            nearest,
            frozenset(static_addresses),
            frozenset(member_addresses),
            scarce,
            at_unannounced_limit,
        )

    def _in_order(self, now: float, occupancy: _Occupancy) -> list[bytes | DialAddress]:
        """Return the due targets, longest waiting first, or nearest on the ring first if links are scarce."""
        due = [name for name, target in self._targets.items() if target.due <= now]
        if not occupancy.links_are_scarce:
            return sorted(due, key=lambda name: self._targets[name].due)
        steps = distances(self._own_site, (name for name in self._targets if isinstance(name, bytes)))
        # A static address with an unknown site may be the nearest, so it comes first.
        return sorted(due, key=lambda name: steps.get(self._site_at(name) or b"", 0))

    def _may_begin(self, name: bytes | DialAddress, target: DialTarget, occupancy: _Occupancy) -> bool:
        """Return whether to dial now. Attempts at targets that may be offline are limited, to leave room for others."""
        return self._is_dialable(name, target, occupancy) and (
            not occupancy.at_unannounced_limit or self._likely_online(name, target)
        )

    def _is_dialable(self, name: bytes | DialAddress, target: DialTarget, occupancy: _Occupancy) -> bool:
        """Return whether a target may be dialed once it is due. A link that has stopped answering counts as none."""
        site = self._site_at(name)
        if target.is_own_address or target.dialing or (site in self._linked and site not in self._unresponsive):
            return False
        if not target.addresses() or occupancy.would_dial_twice(target):
            return False
        return not occupancy.links_are_scarce or self._has_slot(site, occupancy)

    def _site_at(self, name: bytes | DialAddress) -> bytes | None:
        """Return a target's site id, or None for a static address whose site is not known yet."""
        return name if isinstance(name, bytes) else self._site_of.get(name)

    def _has_slot(self, site: bytes | None, occupancy: _Occupancy) -> bool:
        """Return whether a link to this site fits `max_links`, or would replace one that is farther on the ring.

        An unknown site may be a nearer neighbour, so it is dialed unless `max_links` is 1: a sole link is not evicted.
        """
        other_links = len(occupancy.sites) - (site in occupancy.sites)
        if other_links < self._max_links:
            return True
        if site is None:
            return self._max_links > 1
        # A new ring neighbour may displace a link, provided that some link is not to a neighbour.
        neighbours = ring_neighbours(self._own_site, (*occupancy.nearest, site))
        links_to_neighbours = sum(other in occupancy.sites for other in neighbours - {site})
        return site in neighbours and other_links > links_to_neighbours

    # --- diagnostics

    @property
    def owners(self) -> dict[DialAddress, bytes]:
        return dict(self._site_of)

    def reasons(self, now: float) -> dict[bytes | DialAddress, DialReason]:
        occupancy = self._occupancy()
        return {name: self._explain(name, now, occupancy) for name in self._targets}

    def _explain(self, name: bytes | DialAddress, now: float, occupancy: _Occupancy) -> DialReason:
        target = self._targets[name]
        return DialReason(
            self._state(name, target, now, occupancy),
            max(0.0, target.due - now),
            target.failures,
            target.error,
            target.addresses(),
            target.wrong_identities(),
        )

    def _state(self, name: bytes | DialAddress, target: DialTarget, now: float, occupancy: _Occupancy) -> DialState:
        """Return whether a target is connected or being dialed, or else the first reason why it is not."""
        site = self._site_at(name)
        if site in self._linked:
            return DialState.LINKED
        if target.dialing:
            return DialState.DIALING
        if target.is_own_address:
            return DialState.OWN
        if not target.addresses():
            return DialState.NO_ADDRESS
        if occupancy.would_dial_twice(target):
            return DialState.DOUBLED
        # The only remaining obstacle is `max_links`.
        if not self._is_dialable(name, target, occupancy):
            return DialState.NO_PLACE
        if target.due <= now:
            return DialState.QUEUED
        return DialState.YIELDING if target.yields else DialState.WAITING
