"""One attempt to pair, on either side, as a series of states for an application's window."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from meshnode.api.interface import Operations
from meshnode.api.views.pairing import CandidateView, JoinStatus, JoinView, PairingState
from meshnode.errors import MeshError, NotFoundError, PairingError, PairingOutcome
from meshnode.mesh.pairing import dialogue
from meshnode.util.tasks import cancel_and_wait, racing

_INVITE_OUTCOMES: Final[dict[str, PairingOutcome]] = {"withdrawn": "cancelled", "expired": "timed out"}


class Attempt:
    """`invite`, `invite_nearby` and `join` put their intermediate states in `states`, and return the final one."""

    def __init__(self, node: Operations) -> None:
        self.states: asyncio.Queue[PairingState] = asyncio.Queue()
        self.cancelled = asyncio.Event()
        self._node = node
        self._show = self.states.put_nowait
        self._pending: tuple[PairingState, asyncio.Future[bool]] | None = None

    async def invite(self, role: str, ttl_ms: int, *, confirm: bool) -> PairingState:
        created = await self._node.invite(ttl_ms, confirm=confirm, role=role)
        text = "Enter this invite on the other device. Keep it secret: anyone who has it can join."
        self._show(PairingState("waiting", text, invite=created.invite))
        following = dialogue.follow_invite(self._node, created.id, self._approve)
        view = await self._finish(following, stop=lambda: self._node.withdraw_invite(created.id))
        if view.state == "joined" and view.who is not None:
            return await self._offer_replacement(view.who)
        return ended(PairingError(f"the invite is {view.state}", outcome=_INVITE_OUTCOMES.get(view.state, "refused")))

    async def invite_nearby(self, role: str, ttl_ms: int) -> PairingState:
        opened = await self._node.nearby_open(ttl_ms, role=role)
        self._show(PairingState("waiting", "Now join from the other device.", addresses=opened.addresses))
        following = dialogue.follow_nearby(self._node, lambda who, code: self._compare(who.name, code))
        view = await self._finish(following, stop=self._node.nearby_close)
        if view.state == "joined" and view.who is not None:
            return await self._offer_replacement(view.who)
        return ended(PairingError(view.reason, outcome=view.outcome or "failed"))

    async def join(self, start: Callable[[], Awaitable[JoinView]]) -> PairingState:
        self._show(PairingState("waiting", "Waiting for the other device…"))
        following = asyncio.create_task(dialogue.follow_join(self._node, self._show_progress, self._compare))
        try:
            joined = await dialogue.join_unless_cancelled(self._node, start, self.cancelled)
        finally:
            await cancel_and_wait(following)
        return _paired(joined.inviter_name)

    def answer(self, question: PairingState, yes: bool) -> None:
        """Answer a question, unless it is no longer the pending one."""
        if self._pending is not None:
            asked, answer = self._pending
            if asked is question and not answer.done():
                answer.set_result(yes)

    async def _finish[T](self, following: Awaitable[T], stop: Callable[[], Awaitable[object]]) -> T:
        """Await the node's result even after a cancellation, because a device may have joined just before."""
        async with racing(following, self.cancelled.wait()) as (result, _):
            if not result.done():
                with suppress(NotFoundError):  # the invite has just been used
                    await stop()
            return await result

    async def _offer_replacement(self, new: CandidateView) -> PairingState:
        earlier = await dialogue.namesakes(self._node, new)
        for old in earlier.junior:
            text = f"Does this replace the earlier device called {old.name}? If so, that one will be removed."
            question = PairingState("replace", text, device=old.name)
            async with racing(self._ask(question), self.cancelled.wait()) as (answer, _):
                if not (answer.done() and answer.result()):
                    continue
            try:
                await self._node.retire(old.site)
            except MeshError as error:
                text = f"Paired with {new.name}, but the earlier device could not be removed."
                return PairingState("paired", text, device=new.name, error=error)
        if earlier.senior:
            text = f"Paired with {new.name}. Only the recovery key can remove the earlier device of that name."
            return PairingState("paired", text, device=new.name)
        return _paired(new.name)

    async def _approve(self, who: CandidateView) -> bool:
        return await self._ask(PairingState("confirm", f"Let {who.name} join?", device=who.name))

    async def _compare(self, name: str, code: str) -> bool:
        text = f"Does {name} show the same digits, {dialogue.format_pairing_code(code)}?"
        return await self._ask(PairingState("confirm", text, device=name, digits=code))

    async def _ask(self, question: PairingState) -> bool:
        answer: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._pending = question, answer
        self._show(question)
        yes = await answer
        self._show(PairingState("waiting", f"Waiting for {question.device}…", device=question.device))
        return yes

    def _show_progress(self, status: JoinStatus) -> None:
        if status.total:
            self._show(PairingState("merging", status.progress_text))


def ended(error: MeshError) -> PairingState:
    """Return the final state of an attempt that did not succeed."""
    step = error.outcome if isinstance(error, PairingError) else "failed"
    return PairingState(step, error.text, error=error)


def _paired(name: str) -> PairingState:
    return PairingState("paired", f"Paired with {name}.", device=name)
