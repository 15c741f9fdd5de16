"""Result types for members and membership records (protocol §9)."""

from collections.abc import Sequence

from meshnode.api.views.common import View
from meshnode.model.formatting import first_names, quoted


class MemberView(View, frozen=True, kw_only=True):
    """A current or retired member, possibly this device. Lists put authorities first, by seniority."""

    site: str
    short: str
    name: str
    role: str  # authority, member or reader
    own: bool = False  # this device
    seniority: int | None = None  # 1 for the most senior authority; null for other roles
    by: str  # name of the authority that added it
    by_site: str
    since_ms: int  # when it was added, by that authority's clock
    retired: bool = False
    cutoff: tuple[int, int] | None = None  # a retired member's writes after this HLC are revoked
    retired_by: str = ""
    linked: bool = False
    last_seen_ms: int | None = None
    address: str | None = None
    software: str = ""
    via: str = ""  # name of the member that relayed its latest progress report
    acknowledged: tuple[str, ...] = ()  # names of the other active members that have the retirement
    unacknowledged: tuple[str, ...] = ()  # and of those that may still sync with the retired device


class RecordView(View, frozen=True, kw_only=True):
    """A membership record that was signed on this device, is in effect, and is being sent to all members."""

    record: str  # its id
    kind: str  # vouch, role or retirement
    site: str  # the record's subject
    short: str
    name: str
    by: str
    by_site: str
    issued: tuple[int, int]
    warnings: tuple[str, ...] = ()  # for a retirement: possible data loss
    role: str = ""  # for a role record
    cutoff: tuple[int, int] | None = None  # for a retirement
    lost: tuple[str, ...] = ()  # devices also removed, because only the retired device had vouched for them
    acknowledged: tuple[str, ...] = ()  # names of the other active members that have the retirement
    unacknowledged: tuple[str, ...] = ()  # and of those that may still sync with the retired device


class LeaveView(View, frozen=True, kw_only=True):
    """This device has left the mesh."""

    site: str
    short: str
    name: str
    cutoff: tuple[int, int]
    untold: tuple[str, ...] = ()  # members not yet notified
    told: tuple[str, ...] = ()  # members notified, which will relay it to the others


class NewMeshView(View, frozen=True, kw_only=True):
    """This device has moved to a mesh of its own, to shut out another."""

    mesh_tag: str
    without: str  # name of the device that is shut out
    to_pair: tuple[str, ...] = ()  # the other devices, which sync with that one until they join this mesh
    recovery_key: str  # path of the new mesh's key
    backup: str  # of the device as it was before


def new_mesh_effects(lost: MemberView, views: Sequence[MemberView]) -> str:
    """Explain a move to a new mesh without `lost` to the user who is to confirm it."""
    others = [each for each in views if not (each.own or each.retired or each == lost)]
    # Seniority 1 is the highest, and only authorities have any.
    seniors = [each for each in others if each.seniority and each.seniority < (lost.seniority or len(views) + 1)]
    text = "It is backed up first, and keeps its rows and files. The lost device's changes stay if they have arrived."
    if others:
        text += f" You must then pair {_names(others)} again, or the lost device still gets their changes."
    if seniors:
        text += f" It is simpler to retire the device on {_names(seniors)}, where no new mesh is needed."
    return text


def _names(views: Sequence[MemberView]) -> str:
    return first_names([quoted(each.name or each.short) for each in views])


def is_only_authority(views: Sequence[MemberView]) -> bool:
    """Return whether this device is the only authority and has a member that it could promote."""
    return (only := only_authority(views)) is not None and only.own


def only_authority(views: Sequence[MemberView]) -> MemberView | None:
    """Return the sole authority if there is exactly one and the mesh has other active members, else None."""
    authorities = [view for view in views if view.seniority is not None]  # only authorities have a seniority
    others = [view for view in views if not view.retired and view not in authorities]
    return authorities[0] if len(authorities) == 1 and others else None
