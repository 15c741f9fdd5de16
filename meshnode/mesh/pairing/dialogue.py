"""The questions that pairing puts to a user, at a terminal or in an application.

These functions use only a node's operations, so they also work through the control socket.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NamedTuple

from meshnode.api.interface import Operations
from meshnode.api.views.members import MemberView
from meshnode.api.views.pairing import CandidateView, InvitedView, JoinStatus, JoinView, NearbyView
from meshnode.errors import NotFoundError, PairingError
from meshnode.util.tasks import racing

_WAIT_S: Final = 3600.0  # timeout of one long poll
_PROGRESS_S: Final = 0.1  # a merge runs on a thread, and its progress is sampled


async def follow_invite(
    node: Operations, invite_id: str, approve: Callable[[CandidateView], Awaitable[bool | None]]
) -> InvitedView:
    """Return an invite's final state. `approve` may return None to leave the decision to another program."""
    view = InvitedView(state="open")
    while view.state in ("open", "asks"):
        change = node.invited(invite_id, seen=view.state, timeout_s=_WAIT_S)
        if view.who is None:
            view = await change
            continue
        async with racing(approve(view.who), change) as (answer, changed):
            if not changed.done() and (approved := answer.result()) is not None:
                await node.decide(view.who.site, approve=approved)
            view = await changed
    return view


async def follow_nearby(node: Operations, compare: Callable[[CandidateView, str], Awaitable[bool]]) -> NearbyView:
    """Return the final state of nearby pairing, which must be open. `compare` gets the guest and the digits."""
    view = NearbyView(state="open")
    while view.state not in ("joined", "closed"):
        view = await node.nearby(seen=view.state, timeout_s=_WAIT_S)
        if view.state == "asks" and view.who is not None:
            change = node.nearby(seen="asks", timeout_s=_WAIT_S)
            async with racing(compare(view.who, view.code), change) as (answer, changed):
                if not changed.done():
                    with suppress(NotFoundError):  # the guest has just left
                        await node.nearby_answer(view.code, yes=answer.result())
    return view


async def follow_join(
    node: Operations, show: Callable[[JoinStatus], None], compare: Callable[[str, str], Awaitable[bool]]
) -> None:
    """Show the progress of `join` or `pair` until cancelled. `compare` gets the host's name and the digits."""
    before = JoinStatus()
    while True:
        await asyncio.sleep(_PROGRESS_S)
        status = await node.join_status()
        if status != before and status.code:
            with suppress(NotFoundError):  # the comparison has ended, and `pair` reports why
                await node.pair_answer(status.code, yes=await compare(status.name, status.code))
        elif status != before:
            show(status)
        before = status


async def join_unless_cancelled(
    node: Operations, join: Callable[[], Awaitable[JoinView]], cancelled: asyncio.Event
) -> JoinView:
    """Run `join` or `pair`. Raises PairingError if it is cancelled before the merge, which always runs to its end."""
    before = await node.status()
    async with racing(join(), cancelled.wait()) as (joining, _):
        if joining.done():
            return joining.result()
    after = await node.status()
    if (after.site, after.mesh_tag) == (before.site, before.mesh_tag):
        raise PairingError("pairing was cancelled on this device", outcome="cancelled")
    own = next(each for each in await node.members() if each.own)
    return JoinView(
        site=after.site,
        short=after.short,
        name=after.name,
        mesh_tag=after.mesh_tag,
        home=after.home,
        inviter=own.by_site,
        inviter_name=own.by,
    )


class Namesakes(NamedTuple):
    """The disconnected members that have a new device's name, and so may be its earlier installations."""

    junior: list[MemberView]  # which this authority can retire
    senior: list[MemberView]  # which it cannot


async def namesakes(node: Operations, new: CandidateView) -> Namesakes:
    """Find the members that a new device may replace."""
    found, is_junior = Namesakes([], []), False
    for member in await node.members():  # by seniority
        if member.own:
            is_junior = True
        elif member.name == new.name and member.site != new.site and not (member.retired or member.linked):
            (found.junior if is_junior else found.senior).append(member)
    return found


def format_pairing_code(code: str) -> str:
    """Group six digits in threes for reading aloud."""
    return f"{code[:3]} {code[3:]}"
