"""Actions of the Devices page: invites, approvals, nearby pairing, roles and retirement (profile §9, §10)."""

from __future__ import annotations

from typing import Final

from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from meshnode.api.views.members import RecordView
from meshnode.control.web.display.qr import qr_of
from meshnode.control.web.display.texts import shown
from meshnode.control.web.page_context import Action, Form, Web, action_response, is_htmx_request
from meshnode.errors import MembershipError, UsageError
from meshnode.limits import INVITE_TTL_MS

TTLS: Final = (("15", "15 minutes"), ("60", "1 hour"), ("1440", "1 day"))  # minutes; the first is the default
_MINUTE_MS: Final = 60_000
_HOME: Final = "/members"

assert int(TTLS[0][0]) * _MINUTE_MS == INVITE_TTL_MS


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


def _named(record: RecordView) -> str:
    return f"{shown(record.name, 40)} ({record.short})"


def _back(form: Form) -> str:
    """Return the URL of the form's member. The untrusted field is used only if it looks like an id."""
    site = form.get("site", "")
    return f"{_HOME}?device={site}" if site.isalnum() and site.isascii() else _HOME


ACTIONS: Final[dict[str, Action]] = {
    "invite": _invite,
    "invite-withdraw": _withdraw,
    "decide": _decide,
    "nearby-open": _nearby_open,
    "nearby-answer": _nearby_answer,
    "nearby-close": _nearby_close,
    "role": _role,
    "vouch": _vouch,
    "retire": _retire,
}
