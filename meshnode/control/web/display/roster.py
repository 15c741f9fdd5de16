"""The names and states of devices, and the actions that the Devices page offers (protocol §9).

These only guide the user. The node enforces the rules when it signs a record.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from meshnode.api.views.common import Status
from meshnode.api.views.members import MemberView
from meshnode.control.web.display.badges import State
from meshnode.control.web.display.texts import shown
from meshnode.model.formatting import first_names

NAMED: Final = 3  # most devices named in one sentence
ROLE_DESCRIPTIONS: Final = {
    "authority": "reads and writes; adds and retires devices and sets roles",
    "member": "reads and writes",
    "reader": "receives everything but cannot write",
}


@dataclass(frozen=True, slots=True)
class SiteLabel:
    site: str
    short: str
    name: str
    own: bool = False


class SiteLabels:
    def __init__(self, status: Status) -> None:
        own = SiteLabel(status.site, status.short, status.name, own=True)
        self.all = [own, *(SiteLabel(peer.site, peer.short, peer.name) for peer in status.peers)]
        self._by_site = {each.site: each for each in self.all}

    def of(self, site: str) -> SiteLabel:
        """Return a site's label. A site that was never a member has no name."""
        return self._by_site.get(site) or SiteLabel(site, site[:8], "")


def member_state(member: MemberView) -> State:
    if member.retired:
        return State("idle", "retired")
    if member.own:
        return State("good", "this device")
    if member.linked:
        return State("good", "connected")
    if member.via:  # another member relayed its progress report
        return State("idle", "relayed")
    if member.last_seen_ms is None:
        return State("warn", "never connected")
    return State("idle", "disconnected")


def rank_of(member: MemberView) -> str:
    """Describe an authority's seniority. Empty for other roles."""
    if member.seniority is None:
        return ""
    return "most senior" if member.seniority == 1 else f"seniority {member.seniority}"


def own_of(members: Sequence[MemberView]) -> MemberView | None:
    return next((each for each in members if each.own), None)


def cannot_manage_reason(members: Sequence[MemberView]) -> str:
    """Explain why this device cannot manage members and which devices can. Empty if it can."""
    own = own_of(members)
    if own is not None and own.seniority is not None:  # only authorities have a seniority
        return ""
    if own is None:
        why = "This device is no longer in the mesh, so it cannot manage it."
    elif own.retired:
        why = "This device was retired, so it cannot manage the mesh."
    else:
        why = f"This device is a {own.role}. Only authorities can add devices and set roles."
    authorities = [shown(each.name or each.short, 40) for each in members if each.seniority is not None]
    if not authorities:
        return f"{why} The mesh has no authority; appoint one with `meshnode role DEVICE authority --recovery FILE`."
    return f"{why} Manage devices on {first_names(authorities, NAMED)}. If a device is lost, open it here to retire it."


def cannot_edit_reason(member: MemberView, members: Sequence[MemberView]) -> str:
    """Explain why this device cannot change a member. Empty if it can."""
    own = own_of(members)
    if own is None or own.seniority is None:  # only authorities have a seniority, and 1 is the most senior
        return cannot_manage_reason(members)
    if member.retired:
        return "Retirement is permanent. The device can rejoin as a new one with a new invite."
    if member.own:
        return "To remove this device from the mesh, run `meshnode leave`."
    if member.seniority is not None and member.seniority < own.seniority:
        return "That authority is senior to this device, so its role cannot be changed from here."
    return ""
