"""The Devices page: members, nearby pairing, invites and join requests."""

from __future__ import annotations

from typing import Final

from meshnode.control.web.display import roster
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import OVERVIEW, Context, Fragment, Page, Query, Web
from meshnode.control.web.pages import join, members_actions
from meshnode.model.record import AUTHORITY, MEMBER, READER

ROWS: Final = 256  # the maximum mesh size
QUESTIONS: Final = 12  # join requests shown at once; more appear as these are answered
_TICK: Final = frozenset({RefreshTrigger.TICK})
_ROLES: Final = (AUTHORITY, MEMBER, READER)


async def _join_requests(web: Web, _query: Query) -> Context:
    status = await web.reads.status()
    return {"asking": status.asking[:QUESTIONS], "asking_more": max(len(status.asking) - QUESTIONS, 0)}


async def _pairing(web: Web, _query: Query) -> Context:
    status, members = await web.reads.status(), await web.reads.members()
    invites = await web.invites.look(web.operations)
    dashboard_ids = {invite.id for invite, _ in invites}
    elsewhere = [each for each in await web.operations.invites() if each.id not in dashboard_ids]
    return {
        "hindrance": roster.cannot_manage_reason(members),
        "invites": invites,
        "elsewhere": elsewhere[:QUESTIONS],
        "elsewhere_more": max(len(elsewhere) - QUESTIONS, 0),
        "near": await web.operations.nearby(),
        "ttls": members_actions.TTLS,
        "own_name": status.name,
    }


async def _device(web: Web, query: Query) -> Context:
    members = await web.reads.members()
    device = next((each for each in members if each.site == query.get("device")), None)
    return {
        "device": device,
        "retirement": None if device is None else await web.operations.preview_retirement(device.site),
        "device_standing": None if device is None else roster.member_state(device),
        "device_by_own": device is not None and any(each.own and each.site == device.by_site for each in members),
        "device_rank": "" if device is None else roster.rank_of(device),
        "untouchable": "" if device is None else roster.cannot_edit_reason(device, members),
        "roles": [(role, roster.ROLE_DESCRIPTIONS[role]) for role in _ROLES],
        "gone": "device" in query and device is None,
    }


async def _members(web: Web, query: Query) -> Context:
    members = await web.reads.members()
    rows = [(each, roster.member_state(each), roster.rank_of(each)) for each in members[:ROWS]]
    return {
        "rows": rows,
        "rows_left": max(len(members) - ROWS, 0),
        "in_now": sum(not each.retired for each in members),
        "out_now": sum(each.retired for each in members),
        "able": not roster.cannot_manage_reason(members),
        "chosen": query.get("device", ""),
        "warnings": (await web.reads.status()).warnings,
        "lonely": roster.is_only_authority(members),
    }


PAGE: Final = Page(
    "members",
    "Devices",
    "d",
    fragments=(
        Fragment("asking", _TICK, _join_requests),
        Fragment("pairing", _TICK, _pairing),
        Fragment("device", _TICK, _device),
        Fragment("members", _TICK, _members),
    ),
    actions=members_actions.ACTIONS | {"join": join.by_invite},
    count=lambda status: len(status.asking),
    urgent=True,
    under=OVERVIEW,
)
