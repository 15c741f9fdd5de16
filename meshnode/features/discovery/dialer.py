"""Execute the dial plan, racing the addresses of each target (profile §11)."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial

from meshnode.errors import CloseCode, MeshError, TransportError
from meshnode.features.discovery.dial_plan import DialPlan
from meshnode.features.discovery.dial_state import Attempt, DialAddress
from meshnode.net.quic.happy_eyeballs import STAGGER_S
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.notifier import ChangeNotifier
from meshnode.util.tasks import cancel_and_wait

logger = logging.getLogger("meshnode.net")

# Dials one address and returns the peer's site once the link is live, or raises TransportError. It calls its third
# argument as soon as the peer is authenticated, because resolving a duplicate link can take longer (profile §7.5). It
# must be safe to cancel.
Dial = Callable[[DialAddress, bytes | None, Callable[[], None]], Awaitable[bytes]]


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

    def wake(self) -> None:
        self._changed.set()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            while True:
                self._changed.clear()
                for attempt in self._plan.due(self._now()):
                    group.create_task(self._run_attempt(attempt))
                due = self._plan.next_due()
                await ChangeNotifier.wait(self._changed, None if due is None else max(0.0, due - self._now()))

    async def _run_attempt(self, attempt: Attempt) -> None:
        """Run one attempt, and report its result to the plan and the callbacks."""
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
        finally:
            self.wake()

    async def _race(self, attempt: Attempt) -> tuple[DialAddress, bytes]:
        """Dial the addresses with staggered starts and return the first that succeeds.

        No further address is started while an authenticated one is pending, since it would only add a duplicate link.
        """
        waiting = list(attempt.addresses)
        running: dict[asyncio.Task[bytes], DialAddress] = {}
        authenticated: set[DialAddress] = set()
        errors: list[TransportError] = []
        try:
            while waiting or running:
                if waiting and authenticated.isdisjoint(running.values()):
                    address = waiting.pop(0)
                    dial = self._dial(address, attempt.expect_site, partial(authenticated.add, address))
                    running[asyncio.ensure_future(dial)] = address
                # No timeout is needed once all have started: each dial has a handshake timeout.
                limit = self._stagger_s if waiting and authenticated.isdisjoint(running.values()) else None
                done, _ = await asyncio.wait(running, timeout=limit, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    address = running.pop(task)
                    error = TransportError("dial cancelled") if task.cancelled() else task.exception()
                    if error is None:
                        return address, task.result()
                    errors.append(self._attribute_error(attempt, address, _as_transport_error(address, error)))
        finally:
            await cancel_and_wait(*running)
        raise _most_informative(errors)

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
    # A refusal has a close code. DONE is an ordinary close, not a refusal.
    return next((error for error in errors if error.code not in (None, CloseCode.DONE)), errors[0])
