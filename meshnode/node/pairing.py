"""`Pairing`: an application's handle for adding a device, or for joining from one."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from functools import partial

from meshnode.api.interface import Operations
from meshnode.api.views.pairing import ANY_DEVICE, PairingState
from meshnode.errors import ClosedError, MeshError, PairingError
from meshnode.limits import INVITE_TTL_MS, NEARBY_TTL_MS
from meshnode.mesh.pairing.attempt import Attempt, ended
from meshnode.node.callbacks import Call, Subscription, checked, report_error
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import CLOSED_MESSAGE
from meshnode.util.tasks import racing, start_tracked

_Steps = Callable[[Attempt], Awaitable[PairingState]]


class Pairing:
    """Pairs this device with another, and reports each `PairingState` to the callback given to `node.pairing`.

    Any thread may call its methods, which return at once. Errors are reported as states, except for ClosedError from
    starting on a closed node. Starting again cancels the attempt in progress.
    """

    def __init__(
        self,
        node: Operations,
        runtime: Runtime,
        deliver: Callable[[Call], object],
        callback: Callable[[PairingState], object],
    ) -> None:
        self.state = PairingState("idle", "")
        """The state that was last reported."""
        self._node = node
        self._runtime = runtime
        self._callback = checked(callback)
        self._subscription = Subscription(deliver, self._report, None)
        self._attempt = Attempt(node)
        self._turn = asyncio.Lock()  # an attempt starts once the previous one has reported its end
        self._tasks: set[asyncio.Task[None]] = set()

    def invite(self, *, role: str = "member", confirm: bool = False, ttl_ms: int = INVITE_TTL_MS) -> None:
        """Create an invite for the other device's `join`. The arguments are those of `Node.invite`."""
        self._start(lambda attempt: attempt.invite(role, ttl_ms, confirm=confirm))

    def invite_nearby(self, *, role: str = "member", ttl_ms: int = NEARBY_TTL_MS) -> None:
        """Wait for a device on this network to call `join_nearby`. Both users then compare six digits."""
        self._start(lambda attempt: attempt.invite_nearby(role, ttl_ms))

    def join(self, invite: str, *, leave_members: bool = False, timeout_s: float = 60.0) -> None:
        """Join with an invite, and keep the rows of both sides. The arguments are those of `Node.join`."""
        join = partial(self._node.join, invite, leave_members=leave_members, timeout_s=timeout_s)
        self._start(lambda attempt: attempt.join(join))

    def join_nearby(self, device: str = "", *, leave_members: bool = False, timeout_s: float = 60.0) -> None:
        """Join through the device that has called `invite_nearby`. `device` selects one by name, id or `host:port`."""
        pair = partial(self._node.pair, device or ANY_DEVICE, leave_members=leave_members, timeout_s=timeout_s)
        self._start(lambda attempt: attempt.join(pair))

    def answer(self, yes: bool) -> None:
        """Answer the question in `state`. This has no effect if there is none, or if it is out of date."""
        question = self.state
        self._call_on_loop(lambda: self._attempt.answer(question, yes))

    def cancel(self) -> None:
        """End the attempt, and withdraw its invite. If it is too late for that, the final state is "paired"."""
        self._call_on_loop(lambda: self._attempt.cancelled.set())

    def close(self) -> None:
        """Cancel, and stop the callbacks for good. Call this when the window that shows the state closes."""
        self._subscription.cancel()
        self.cancel()

    def _call_on_loop(self, call: Call) -> None:
        assert self._runtime.loop is not None
        with suppress(RuntimeError):  # the loop was closed
            self._runtime.loop.call_soon_threadsafe(call)

    def _start(self, steps: _Steps) -> None:
        def start() -> None:
            self._attempt.cancelled.set()
            self._attempt = Attempt(self._node)
            start_tracked(self._subscription.run(self._states(self._attempt, steps)), self._tasks)

        if self._runtime.closed:
            raise ClosedError(CLOSED_MESSAGE)
        self._call_on_loop(start)

    async def _states(self, attempt: Attempt, steps: _Steps) -> AsyncIterator[PairingState]:
        async with self._turn:
            # In its own task, so that a slow callback does not delay it and `close` does not cut it short.
            start_tracked(self._run(attempt, steps), self._tasks)
            while not (state := await attempt.states.get()).is_final:
                yield state
            yield state

    async def _run(self, attempt: Attempt, steps: _Steps) -> None:
        try:
            async with racing(steps(attempt), self._runtime.closing.wait()) as (result, _):
                self._runtime.check_open()
                final = result.result()
        except MeshError as error:
            final = ended(error)
        except Exception as error:  # the window must not wait forever
            report_error(error, "pairing")
            final = ended(PairingError("internal error"))
        attempt.states.put_nowait(final)

    def _report(self, state: PairingState) -> None:
        self.state = state  # on the application's thread, so that `answer` refers to what the user sees
        self._callback(state)
