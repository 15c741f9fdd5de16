"""The colours of the states in `api.states`."""

from dataclasses import dataclass
from typing import Final

from meshnode.api import states
from meshnode.model.problems import Remedy

_KINDS: Final = {
    states.UP_TO_DATE: "good",
    states.SYNCING: "busy",
    states.TABLES_DIFFER: "warn",
    states.VERSIONS_DIFFER: "warn",
    states.PAUSED: "warn",
    states.INCOMPLETE: "warn",
    states.CONFLICT: "warn",
    states.NEEDS_UPGRADE: "bad",
    states.STALLED: "bad",
    states.FAILED: "bad",
    states.CANNOT_SYNC: "bad",
}


@dataclass(frozen=True, slots=True)
class State:
    kind: str  # good, busy, info, warn, bad, idle
    text: str
    remedy: Remedy | None = None


def badge_of(state: str) -> State:
    """Return the badge of a state. Only one that needs a user is amber or red."""
    return State(_KINDS.get(state, "idle"), state)
