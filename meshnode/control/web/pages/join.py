"""The Join page, which moves this device into another mesh, by comparing digits or with an invite (protocol §10.5)."""

from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from meshnode.api.views.pairing import JoinView, leaving_text
from meshnode.control.web.display.texts import shown
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import OVERVIEW, Context, Form, Fragment, Page, Query, Web, action_response


async def _warning(web: Web, _query: Query) -> Context:
    names = [each.name for each in await web.reads.members() if not (each.own or each.retired)]
    return {"leaving": leaving_text(names) if names else ""}


async def progress(web: Web, _query: Query) -> Context:
    return {"joining": await web.operations.join_status()}


async def by_invite(web: Web, request: Request, form: Form) -> Response:
    view = await web.operations.join(form.get("invite", "").strip(), leave_members="leave" in form)
    return _joined(web, request, view)


async def _by_digits(web: Web, request: Request, form: Form) -> Response:
    """Pair with a nearby device. While this request waits, the page's live part asks about the digits."""
    view = await web.operations.pair(form.get("device", "").strip(), leave_members="leave" in form)
    return _joined(web, request, view)


async def _answer(web: Web, _request: Request, form: Form) -> Response:
    """Pass on whether the digits match. The response to `_by_digits` reports the outcome, so this one is empty."""
    await web.operations.pair_answer(form.get("code", ""), yes=form.get("answer") == "yes")
    return Response(status_code=204)


def _joined(web: Web, request: Request, view: JoinView) -> Response:
    text = f"This device has joined the mesh of {shown(view.inviter_name, 40)}."
    backup = f" Its previous state is backed up in {shown(view.backup, 500)}." if view.backup else ""
    return action_response(web, request, text + backup, kind="info")


PAGE: Final = Page(
    "join",
    "Join a mesh",
    "j",
    fragments=(Fragment("joining", frozenset({RefreshTrigger.TICK}), progress),),
    context=_warning,
    actions={"pair": _by_digits, "answer": _answer},
    under=OVERVIEW,
)
