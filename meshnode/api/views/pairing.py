"""Result types for invites and nearby pairing (protocol §10)."""

from collections.abc import Sequence
from typing import Literal, get_args

import msgspec

from meshnode.errors import MeshError, PairingOutcome
from meshnode.model.formatting import quoted

ANY_DEVICE = "*"  # for `pair`: the only device that is open to pairing
_NAMES_LISTED = 8


class PairingView(msgspec.Struct, frozen=True, kw_only=True):
    """The base class of pairing results. Unknown fields are ignored, as for `View`."""


class InviteView(PairingView, frozen=True, kw_only=True):
    """A new invite. `invite` contains a secret and is returned only to the caller that created it."""

    invite: str
    expires_ms: int
    addresses: list[str] = []
    id: str = ""  # non-secret identifier, for `Node.invited`
    confirm: bool = False  # joining requires approval
    role: str = "member"  # of the device that joins

    def __repr__(self) -> str:
        return f"InviteView(invite=…, expires_ms={self.expires_ms}, addresses={self.addresses}, id={self.id!r})"


class CandidateView(PairingView, frozen=True, kw_only=True):
    """A device that has proved that it holds an invite. The device chose `name` itself."""

    site: str
    short: str
    name: str
    since_ms: int = 0
    expires_ms: int = 0  # deadline for approval


class OpenInviteView(PairingView, frozen=True, kw_only=True):
    """An invite that can still be used, without its secret."""

    id: str
    expires_ms: int
    confirm: bool = False
    who: CandidateView | None = None  # the device awaiting approval
    role: str = "member"  # of the device that joins


class InvitedView(PairingView, frozen=True, kw_only=True):
    """The state of an invite."""

    state: str  # open, asks (awaiting approval), joined, denied, withdrawn, burnt (too many wrong proofs), expired
    who: CandidateView | None = None  # the device that used it


class NearbyView(PairingView, frozen=True, kw_only=True):
    """The state of nearby pairing, which needs no invite (protocol §10)."""

    state: str  # closed, open, asks (compare the digits), agreed (awaiting the other device), joined
    until_ms: int = 0  # while open
    addresses: list[str] = []  # pairing addresses, while open
    announced: str = ""  # `on`, or why the device cannot be found by name
    code: str = ""  # six digits that must match on both screens
    who: CandidateView | None = None  # the joining device
    reason: str = ""  # why pairing closed without a new member
    outcome: PairingOutcome | None = None  # the kind of that reason


class NearbyDeviceView(PairingView, frozen=True, kw_only=True):
    """A device on this network that is open for pairing. These fields are unauthenticated."""

    name: str
    site: str
    short: str
    mesh_tag: str
    addresses: list[str]


class JoinView(PairingView, frozen=True, kw_only=True):
    """The result of joining a mesh."""

    site: str
    short: str
    name: str
    mesh_tag: str
    home: str
    inviter: str
    inviter_name: str
    backup: str = ""  # after a merge: the backup of the device as it was before


class JoinStatus(PairingView, frozen=True, kw_only=True):
    """The progress of `Node.join` or `Node.pair`."""

    phase: str = ""  # pairing, confirm (compare the digits), backup, reading, signing; empty if no join is running
    done: int = 0  # units of work in this phase
    total: int = 0
    message: str = ""  # why pairing is waiting
    code: str = ""  # six digits that must match on both screens
    name: str = ""  # the other device's self-reported name

    @property
    def progress_text(self) -> str:
        """A line about the merge, or "" in a phase that has no size."""
        return f"Merging ({self.phase}): {100 * self.done // self.total}%" if self.total else ""


class PairingState(msgspec.Struct, frozen=True):
    """A state of a `Pairing`. The last one is "paired", "cancelled", "timed out", "refused" or "failed"."""

    step: Literal["idle", "waiting", "confirm", "merging", "replace", "paired"] | PairingOutcome
    text: str  # in English, for the user; show it as plain text, since it may contain the other device's name
    invite: str = ""  # the secret to pass to the other device, while waiting for it
    digits: str = ""  # six digits that must match on both screens
    device: str = ""  # the other device's self-reported name
    addresses: list[str] = []  # for `join_nearby`, on a network without mDNS
    error: MeshError | None = None  # what went wrong; its message may name commands

    @property
    def is_question(self) -> bool:
        """Whether `text` is a question for `Pairing.answer`."""
        return self.step in ("confirm", "replace")

    @property
    def is_final(self) -> bool:
        """Whether the attempt has ended."""
        return self.step in ("paired", *get_args(PairingOutcome))

    def __repr__(self) -> str:
        return f"PairingState({self.step!r}, {self.text!r})"  # keeps the invite out of logs


def leaving_text(names: Sequence[str]) -> str:
    """Explain what happens to the other members, given by name, when this device joins another mesh."""
    listed = ", ".join(map(quoted, names[:_NAMES_LISTED])) + (" and more" if len(names) > _NAMES_LISTED else "")
    return (
        f"joining another mesh leaves the other devices ({listed}) behind. They keep their rows and their mesh, but "
        "no longer sync with this device, which takes along only the writes that it has received, except their rows "
        "in tables with an origin key. Each that is not there yet can follow with `meshnode join INVITE --merge`."
    )
