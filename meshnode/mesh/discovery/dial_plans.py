"""Run one dial plan per transport, each with its own backoff, racing a target's addresses (protocol §7.9, §11).

The QUIC plan ignores the other transports' links, so it keeps looking for a LAN path. The other plans count every link.
"""

import asyncio
import logging
import random
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import replace

from meshnode.errors import CloseCode, MalformedError, MeshError, TransportError
from meshnode.home.config import Config
from meshnode.mesh.discovery.dial_plan import DialPlan
from meshnode.mesh.discovery.dial_state import Attempt, DialAddress, DialPolicy, DialReason, DialState
from meshnode.model.iroh_address import PREFIX as IROH_PREFIX
from meshnode.model.iroh_address import IrohAddress, parse_iroh_address_untrusted
from meshnode.model.transports import PUBLIC_RELAYS, TRANSPORT_HYPERSWARM, TRANSPORT_IROH, TRANSPORT_QUIC
from meshnode.net.host.addresses import Address, parse_address, parse_peer
from meshnode.net.transport.happy_eyeballs import STAGGER_S, race
from meshnode.net.transport.interface import Route, Tunnel
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.supervisor import report_success
from meshnode.util.tasks import ChangeNotifier

LAN_HEAD_START_S = 1.0  # lets a LAN path connect before iroh is tried
logger = logging.getLogger("meshnode.net")

# Dials one address and returns the peer's site once the link is live, or raises TransportError. It calls its third
# argument as soon as the peer is authenticated, because resolving a duplicate link can take longer (protocol §7.5). It
# must be safe to cancel.
Dial = Callable[[DialAddress, bytes | None, Callable[[], None]], Awaitable[bytes]]


class DialPlans:
    """Passes changes to all plans. A transport that is not enabled is never dialed."""

    def __init__(
        self,
        own_site: bytes,
        config: Config,
        dial: Dial,
        *,
        on_worked: Callable[[bytes, DialAddress], None],
        on_failed: Callable[[Attempt, str], None],
    ) -> None:
        delay_s = LAN_HEAD_START_S if TRANSPORT_QUIC in config.transports else 0.0
        self.quic = DialPlan(own_site, random.random, max_links=config.max_links)
        self._iroh = DialPlan(own_site, random.random, DialPolicy(delay_s=delay_s), max_links=config.max_links)
        self._hyperswarm = DialPlan(own_site, random.random, max_links=config.max_links)
        plans = {TRANSPORT_QUIC: self.quic, TRANSPORT_IROH: self._iroh, TRANSPORT_HYPERSWARM: self._hyperswarm}
        self._enabled = [plan for name, plan in plans.items() if name in config.transports]
        self._dial = dial
        self._members: set[bytes] = set()
        self._iroh_addresses: dict[bytes, IrohAddress | None] = {}  # None if the site has stopped using iroh
        self._static_iroh: dict[bytes, IrohAddress] = {}  # by iroh id
        self._own_relay = next((url for url in config.iroh_relays if url != PUBLIC_RELAYS), "")
        self.dialers = [
            Dialer(plan, self._dial_with_hints, now=time.monotonic, on_worked=on_worked, on_failed=on_failed)
            for plan in self._enabled
        ]

    def wake(self) -> None:
        for dialer in self.dialers:
            dialer.wake()

    def set_members(self, sites: Iterable[bytes]) -> None:
        before, self._members = self._members, set(sites)
        self._update_plans(lambda plan, now: plan.set_members(self._members, now))
        # A plan ignores the addresses of non-members, so pass on those that arrived before the membership did.
        for site in (self._members - before) & self._iroh_addresses.keys():
            self.set_iroh_address(site, self._iroh_addresses[site])

    def set_static_peers(self, texts: Iterable[str]) -> None:
        peers = [parse_peer(text) for text in texts]
        self._static_iroh = {each.id: each for each in peers if isinstance(each, IrohAddress)}
        self.quic.set_static_peers([each for each in peers if isinstance(each, Address)], time.monotonic())
        # The plan gets only the ids. Hints are added when dialing.
        self._iroh.set_static_peers(map(IrohAddress, self._static_iroh), time.monotonic())

    def set_tunnels(self, tunnels: Iterable[Tunnel]) -> None:
        self._hyperswarm.set_static_peers(tunnels, time.monotonic())
        self.wake()

    @property
    def owners(self) -> dict[DialAddress, bytes]:
        return self.quic.owners | self._iroh.owners

    def set_stored_addresses(self, site: bytes, texts: Iterable[str]) -> None:
        """Set a site's stored addresses, newest first.

        An iroh address among them is from an invite, so it is used only if no other is known for the site.
        """
        addresses = []
        for text in texts:
            if not text.startswith(IROH_PREFIX):
                addresses.append(parse_address(text))
            elif site not in self._iroh_addresses:
                with suppress(MalformedError):
                    self.set_iroh_address(site, parse_iroh_address_untrusted(text))
        self.quic.set_stored_addresses(site, addresses, time.monotonic())

    def set_iroh_address(self, site: bytes, address: IrohAddress | None) -> None:
        """Set or remove a member's iroh address, and dial it without backoff."""
        self._iroh_addresses[site] = address
        self._iroh.replace_addresses(site, [] if address is None else [IrohAddress(address.id)], time.monotonic())
        self.wake()

    def set_max_links(self, max_links: int) -> None:
        self._update_plans(lambda plan, _now: plan.set_max_links(max_links))

    def linked(self, site: bytes, route: Route) -> None:
        for plan in self._enabled:
            if plan is not self.quic or route is Route.LAN:
                plan.linked(site, time.monotonic())

    def unlinked(self, site: bytes, code: CloseCode | None, why: str, *, ours: bool) -> None:
        self._update_plans(lambda plan, now: plan.unlinked(site, now, code, why, ours=ours))

    def redial(self, site: bytes) -> None:
        self._update_plans(lambda plan, now: plan.redial(site, now))

    def mark_unresponsive(self, site: bytes) -> None:
        self._update_plans(lambda plan, now: plan.mark_unresponsive(site, now))

    def mark_responsive(self, site: bytes) -> None:
        self._update_plans(lambda plan, _now: plan.mark_responsive(site))

    def network_changed(self) -> None:
        self._update_plans(lambda plan, now: plan.network_changed(now))

    def reasons(self) -> dict[bytes | DialAddress, DialReason]:
        """Explain the state of every target, combining all transports. Tunnels are left out."""
        reasons, *others = (plan.reasons(time.monotonic()) for plan in self._enabled)
        for other in others:
            for name, reason in other.items():
                reasons[name] = _combined(reasons[name], reason) if name in reasons else reason
        return {name: reason for name, reason in reasons.items() if not isinstance(name, Tunnel)}

    def _update_plans(self, change: Callable[[DialPlan, float], None]) -> None:
        for plan in self._enabled:
            change(plan, time.monotonic())
        self.wake()

    async def _dial_with_hints(self, address: DialAddress, site: bytes | None, on_proven: Callable[[], None]) -> bytes:
        """Dial an address. For an iroh id, look up the latest hints first, because the plan stores only the id."""
        if isinstance(address, IrohAddress) and site is not None:
            address = self._iroh_addresses.get(site) or address
        if isinstance(address, IrohAddress) and not (address.relay or address.direct):
            address = self._with_static_hints(address)
        return await self._dial(address, site, on_proven)

    def _with_static_hints(self, address: IrohAddress) -> IrohAddress:
        """Locate a static peer by its configured hints, its signed address, or else this node's own relay."""
        if address.id not in self._static_iroh:
            return address
        for known in (self._static_iroh[address.id], *self._iroh_addresses.values()):
            if known is not None and known.id == address.id and (known.relay or known.direct):
                return known
        return replace(address, relay=self._own_relay)


def _combined(first: DialReason, other: DialReason) -> DialReason:
    """Report two transports as one: the first's state, unless only the other is connected or has an address."""
    if first.state is DialState.LINKED:
        return first
    shown = other if other.state is DialState.LINKED or first.state is DialState.NO_ADDRESS else first
    errors = dict.fromkeys(filter(None, (first.error, other.error)))
    return replace(shown, error="; ".join(errors), addresses=(*first.addresses, *other.addresses))


class Dialer:
    """Runs attempts until cancelled. Call `wake` after changing the plan."""

    def __init__(
        self,
        plan: DialPlan,
        dial: Dial,
        *,
        now: Callable[[], float],
        on_worked: Callable[[bytes, DialAddress], None],
        on_failed: Callable[[Attempt, str], None],
        stagger_s: float = STAGGER_S,
    ) -> None:
        self._plan = plan
        self._dial = dial
        self._now = now
        self._on_worked = on_worked
        self._on_failed = on_failed
        self._stagger_s = stagger_s
        self._changed = asyncio.Event()
        self._unfinished: list[Attempt] = []

    def wake(self) -> None:
        self._changed.set()

    async def run(self) -> None:
        while self._unfinished:  # an exception has ended the last run
            self._plan.failed(self._unfinished.pop(), self._now(), why="internal error")
        async with asyncio.TaskGroup() as group:
            while True:
                self._changed.clear()
                for attempt in self._plan.due(self._now()):
                    self._unfinished.append(attempt)
                    group.create_task(self._run_attempt(attempt))
                due = self._plan.next_due()
                report_success()
                await ChangeNotifier.wait(self._changed, None if due is None else max(0.0, due - self._now()))

    async def _run_attempt(self, attempt: Attempt) -> None:
        try:
            address, site = await self._race(attempt)
        except MeshError as error:
            # Only a TransportError says which site answered, who closed and why. An empty one supplies the defaults.
            refused = error if isinstance(error, TransportError) else TransportError("")
            self._plan.failed(attempt, self._now(), refused.code, refused.site, str(error), ours=refused.ours)
            self._on_failed(attempt, str(error))
        else:
            self._plan.succeeded(attempt, address, site, self._now())
            self._on_worked(site, address)
        self._unfinished = [each for each in self._unfinished if each is not attempt]
        self.wake()

    async def _race(self, attempt: Attempt) -> tuple[DialAddress, bytes]:
        errors: list[TransportError] = []

        async def dial(address: DialAddress, on_proven: Callable[[], None]) -> tuple[DialAddress, bytes] | None:
            try:
                return address, await self._dial(address, attempt.expect_site, on_proven)
            except asyncio.CancelledError:
                errors.append(TransportError(f"{address.label}: dial cancelled"))
                raise
            except Exception as error:
                errors.append(self._attribute_error(attempt, address, _as_transport_error(address, error)))
                return None

        if (found := await race(attempt.addresses, dial, self._stagger_s)) is None:
            raise _most_informative(errors)
        return found

    def _attribute_error(self, attempt: Attempt, address: DialAddress, error: TransportError) -> TransportError:
        """Drop the close code if a different site answered, so that it does not prolong the target's backoff."""
        if attempt.expect_site is None or error.site in (None, attempt.expect_site):
            return error
        self._plan.record_wrong_identity(attempt, address, error.site)
        return TransportError(str(error), None, error.site)


def _as_transport_error(address: DialAddress, error: BaseException) -> TransportError:
    """Convert a failed dial's exception to a TransportError that names the address. Log it if it is a bug."""
    if isinstance(error, TransportError):  # the endpoint may already have added the address
        where = "" if str(error).startswith(f"{address.label}: ") else f"{address.label}: "
        return TransportError(f"{where}{error}", error.code, error.site, ours=error.ours)
    if isinstance(error, (MeshError, OSError)):
        return TransportError(f"{address.label}: {error}")
    log_event(logger, logging.ERROR, LogEvent.FAULT, trace=error, work=f"dialing {address.label}")
    return TransportError(f"{address.label}: internal error ({type(error).__name__})")


def _most_informative(errors: list[TransportError]) -> TransportError:
    """Return the most informative error, preferring a refusal to an unanswered dial."""
    if not errors:
        return TransportError("there is no address to dial")
    return next((error for error in errors if error.code not in (None, CloseCode.DONE)), errors[0])
