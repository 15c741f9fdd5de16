"""The Devices page: members, roles, retirement, nearby pairing, invites and join requests (protocol §9, §10)."""

from typing import Final

from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from meshnode.api.views.members import RecordView, is_only_authority, new_mesh_effects
from meshnode.control.web.display import roster
from meshnode.control.web.display.qr import qr_of
from meshnode.control.web.display.texts import shown
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import (
    OVERVIEW,
    Context,
    Form,
    Fragment,
    Page,
    Query,
    Web,
    action_response,
    is_htmx_request,
)
from meshnode.control.web.pages import join
from meshnode.errors import MembershipError, UsageError
from meshnode.limits import INVITE_TTL_MS
from meshnode.model.notice_kinds import LEFT_BEHIND
from meshnode.model.record import AUTHORITY, MEMBER, READER

TTLS: Final = (("15", "15 minutes"), ("60", "1 hour"), ("1440", "1 day"))  # minutes; the first is the default
_MINUTE_MS: Final = 60_000
_HOME: Final = "/members"

assert int(TTLS[0][0]) * _MINUTE_MS == INVITE_TTL_MS

ROWS: Final = 256  # the maximum mesh size
QUESTIONS: Final = 12  # join requests shown at once; more appear as these are answered
_TICK: Final = frozenset({RefreshTrigger.TICK})
_ROLES: Final = (AUTHORITY, MEMBER, READER)


async def _invite(web: Web, request: Request, form: Form) -> Response:
    """Create an invite. Its secret appears only in this response and cannot be fetched again."""
    minutes = form.get("minutes", TTLS[0][0])
    if minutes not in dict(TTLS):
        raise UsageError("invalid invite lifetime; choose one of the times on the page")
    view = await web.operations.invite(int(minutes) * _MINUTE_MS, confirm="confirm" in form)
    web.invites.add(view)
    context = {"invite": view, "qr": qr_of(view.invite), "now_ms": web.now_ms(), "scripted": is_htmx_request(request)}
    if is_htmx_request(request):
        return HTMLResponse(web.render("fragments/invite.html", context))
    return HTMLResponse(web.render("invite.html", {**context, "kind": "good", "back": _HOME}))


async def _withdraw(web: Web, request: Request, form: Form) -> Response:
    """Withdraw an invite. That also denies the device, if any, that was awaiting approval with it."""
    view = await web.operations.withdraw_invite(form.get("id", ""))
    who = (
        "" if view.who is None else f" The join request from {shown(view.who.name, 40)} ({view.who.short}) was denied."
    )
    return action_response(web, request, f"Invite {view.id[:8]} was withdrawn.{who}", back=_HOME)


async def _decide(web: Web, request: Request, form: Form) -> Response:
    yes = form.get("answer") == "yes"
    who = await web.operations.decide(form.get("site", ""), approve=yes)
    name = f"{shown(who.name, 40)} ({who.short})"
    text = f"{name} has joined." if yes else f"{name} was denied, and its invite is no longer valid."
    return action_response(web, request, text, back=_HOME)


async def _nearby_open(web: Web, request: Request, _form: Form) -> Response:
    await web.operations.nearby_open()
    return action_response(web, request, "Pairing is open to one nearby device for a short time.", back=_HOME)


async def _nearby_answer(web: Web, request: Request, form: Form) -> Response:
    yes = form.get("answer") == "yes"
    view = await web.operations.nearby_answer(form.get("code", ""), yes=yes)
    if not yes:
        return action_response(web, request, "Pairing cancelled: the digits did not match.", back=_HOME)
    text = "has joined." if view.state == "joined" else "may join: you have confirmed the digits."
    name = "The other device" if view.who is None else shown(view.who.name, 40)
    return action_response(web, request, f"{name} {text}", back=_HOME)


async def _nearby_close(web: Web, request: Request, _form: Form) -> Response:
    await web.operations.nearby_close()
    return action_response(web, request, "Nearby pairing is closed.", back=_HOME)


async def _role(web: Web, request: Request, form: Form) -> Response:
    record = await web.operations.set_role(form.get("site", ""), form.get("role", ""))
    article = "an" if record.role == "authority" else "a"
    return action_response(web, request, f"{_named(record)} is now {article} {record.role}.", back=_back(form))


async def _vouch(web: Web, request: Request, form: Form) -> Response:
    record = await web.operations.vouch(form.get("subject", "").strip(), name=form.get("name", "").strip())
    return action_response(web, request, f"This device vouched for {_named(record)}.", back=_back(form))


async def _retire(web: Web, request: Request, form: Form) -> Response:
    """Retire a device, asking for a second confirmation if that would also remove others."""
    site, with_others = form.get("site", ""), form.get("company") == "yes"
    try:
        record = await web.operations.retire(site, alone=not with_others)
    except MembershipError as error:
        if with_others or not error.cascades:  # cascades: devices that only it admitted would be removed too
            raise
        template = "fragments/retire-cascade.html" if is_htmx_request(request) else "retire-cascade.html"
        context = {"text": str(error), "kind": "bad", "site": site, "back": _back(form)}
        return HTMLResponse(web.render(template, context))
    lost = f" Also removed: {', '.join(shown(each, 40) for each in record.lost)}." if record.lost else ""
    warnings = "".join(f" Warning: {shown(each, 500)}." for each in record.warnings)
    return action_response(web, request, f"{_named(record)} is retired.{lost}{warnings}", back=_back(form))


async def _new_mesh(web: Web, request: Request, form: Form) -> Response:
    view = await web.operations.move_to_new_mesh(form.get("site", ""))
    text = f"This device has moved to a new mesh without {shown(view.without, 40)}."
    backup = f"Its previous state is backed up in {shown(view.backup, 500)}."
    return action_response(web, request, f"{text} {backup}", kind="info", back=_HOME)


def _named(record: RecordView) -> str:
    return f"{shown(record.name, 40)} ({record.short})"


def _back(form: Form) -> str:
    """Return the URL of the form's member. The untrusted field is used only if it looks like an id."""
    site = form.get("site", "")
    return f"{_HOME}?device={site}" if site.isalnum() and site.isascii() else _HOME


async def _join_requests(web: Web, _query: Query) -> Context:
    status = await web.reads.status()
    return {"asking": status.asking[:QUESTIONS], "asking_more": max(len(status.asking) - QUESTIONS, 0)}


async def _following(web: Web, _query: Query) -> Context:
    return {"left_behind": await web.operations.notices(kind=LEFT_BEHIND)}


async def _pairing(web: Web, _query: Query) -> Context:
    status, members = await web.reads.status(), await web.reads.members()
    invites = await web.invites.look(web.operations)
    dashboard_ids = {invite.id for invite, _ in invites}
    elsewhere = [each for each in await web.operations.invites() if each.id not in dashboard_ids]
    return {
        "hindrance": roster.cannot_manage_reason(members),
        "online": status.online,
        "invites": invites,
        "elsewhere": elsewhere[:QUESTIONS],
        "elsewhere_more": max(len(elsewhere) - QUESTIONS, 0),
        "near": await web.operations.nearby(),
        "ttls": TTLS,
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
        "new_mesh_effects": "" if device is None else new_mesh_effects(device, members),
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
        "lonely": is_only_authority(members),
    }


PAGE: Final = Page(
    "members",
    "Devices",
    "d",
    fragments=(
        Fragment("asking", _TICK, _join_requests),
        Fragment("pairing", _TICK, _pairing),
        Fragment("joining", _TICK, join.progress),
        Fragment("device", _TICK, _device),
        Fragment("following", _TICK, _following),
        Fragment("members", _TICK, _members),
    ),
    actions={
        "invite": _invite,
        "invite-withdraw": _withdraw,
        "decide": _decide,
        "nearby-open": _nearby_open,
        "nearby-answer": _nearby_answer,
        "nearby-close": _nearby_close,
        "role": _role,
        "vouch": _vouch,
        "retire": _retire,
        "new-mesh": _new_mesh,
    },
    count=lambda status: len(status.asking),
    urgent=True,
    under=OVERVIEW,
)
