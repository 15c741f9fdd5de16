"""Tracks the invites created in the dashboard, without their secrets (profile §10)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from meshnode.api.interface import Operations
from meshnode.api.views.pairing import InvitedView, InviteView

KEPT: Final = 12  # most recent invites tracked
WAITING: Final = ("open", "asks")


@dataclass(frozen=True, slots=True)
class TrackedInvite:
    """An invite's id and options. Only the page that created it has the secret."""

    id: str
    expires_ms: int
    confirm: bool


class Invites:
    """Recent invites. Final states are cached because the store eventually deletes finished invites."""

    def __init__(self) -> None:
        self._made: dict[str, TrackedInvite] = {}
        self._finished: dict[str, InvitedView] = {}

    def add(self, view: InviteView) -> None:
        self._made[view.id] = TrackedInvite(view.id, view.expires_ms, view.confirm)
        while len(self._made) > KEPT:
            oldest = next(iter(self._made))
            del self._made[oldest]
            self._finished.pop(oldest, None)

    async def look(self, operations: Operations) -> list[tuple[TrackedInvite, InvitedView]]:
        """Return each invite with its state, newest first."""
        states = []
        for invite in reversed(tuple(self._made.values())):
            view = self._finished.get(invite.id) or await operations.invited(invite.id)
            if view.state not in WAITING:  # neither open nor awaiting approval, so its state is final
                self._finished[invite.id] = view
            states.append((invite, view))
        return states
