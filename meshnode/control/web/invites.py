"""Tracks the invites created in the dashboard, without their secrets (profile §10)."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from meshnode.api.interface import Operations
from meshnode.api.views.pairing import InvitedView, InviteView

KEPT: Final = 12  # most recent invites tracked
WAITING: Final = ("open", "asks")


class Invites:
    """Recent invites. Final states are cached because the store eventually deletes finished invites."""

    def __init__(self) -> None:
        self._made: dict[str, InviteView] = {}
        self._finished: dict[str, InvitedView] = {}

    def add(self, view: InviteView) -> None:
        self._made[view.id] = replace(view, invite="")  # only the page that created it has the secret
        while len(self._made) > KEPT:
            oldest = next(iter(self._made))
            del self._made[oldest]
            self._finished.pop(oldest, None)

    async def look(self, operations: Operations) -> list[tuple[InviteView, InvitedView]]:
        """Return each invite with its state, newest first."""
        states = []
        for invite in reversed(tuple(self._made.values())):
            view = self._finished.get(invite.id) or await operations.invited(invite.id)
            if view.state not in WAITING:  # neither open nor awaiting approval, so its state is final
                self._finished[invite.id] = view
            states.append((invite, view))
        return states
