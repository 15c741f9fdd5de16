"""The Join page, which moves this device into another mesh, by comparing digits or with an invite (protocol §10.5)."""

from functools import partial
from typing import Final

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from meshnode.api.views.pairing import JoinView
from meshnode.control.web.display.texts import sentence
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import OVERVIEW, Context, Form, Fragment, Page, Query, Web, is_htmx_request
from meshnode.errors import MeshError
from meshnode.model.problems import LEAVES_MEMBERS, as_problem

_STEPS: Final = {  # by phase; an empty one is about to begin
    "": "Pairing",
    "pairing": "Pairing",
    "backup": "Backing up",
    "reading": "Reading rows",
}


async def progress(web: Web, _query: Query) -> Context:
    """Return the progress of any join, including one that a command has started."""
    status = await web.operations.join_status()
    step = _STEPS.get(status.phase, "Signing rows")
    if status.total:
        text = f"{step}: {100 * status.done // status.total}%"
    else:
        text = sentence(status.message) if status.message else f"{step}…"
    return {
        "joining": status,
        "is_joining": bool(status.phase) or web.join.running,
        "joining_text": text,
        "can_cancel": web.join.running and status.phase == "pairing",
    }


async def _join(web: Web, query: Query) -> Context:
    outcome = web.join.outcome
    error = outcome if isinstance(outcome, MeshError) else None
    is_retired = (await web.reads.status()).retired  # it needs the forms again, however recently it has joined
    return {
        **await progress(web, query),
        "joined": outcome if isinstance(outcome, JoinView) and not is_retired else None,
        "join_error": error,
        # Only the node knows whether a join leaves anything behind, so the page asks once it has said so.
        "must_confirm": error is not None and as_problem(error).code == LEAVES_MEMBERS,
    }


async def _by_invite(web: Web, request: Request, form: Form) -> Response:
    web.join.begin(partial(web.operations.join, form.get("invite", "").strip(), leave_members="leave" in form))
    return _show_state(web, request)


async def _by_digits(web: Web, request: Request, form: Form) -> Response:
    web.join.begin(partial(web.operations.pair, form.get("device", "").strip(), leave_members="leave" in form))
    return _show_state(web, request)


async def _answer(web: Web, request: Request, form: Form) -> Response:
    await web.operations.pair_answer(form.get("code", ""), yes=form.get("answer") == "yes")
    return _show_state(web, request)


async def _reset(web: Web, request: Request, _form: Form) -> Response:
    web.join.reset()
    return _show_state(web, request)


def _show_state(web: Web, request: Request) -> Response:
    """Leave it to the page's live part to say what follows. Without JavaScript, load the page again."""
    web.hub.wake(RefreshTrigger.TICK)
    if is_htmx_request(request):
        return Response(headers={"HX-Reswap": "innerHTML show:window:top"})  # clears any earlier message
    return RedirectResponse(request.scope["root_path"] + PAGE.url, 303)


PAGE: Final = Page(
    "join",
    "Join a mesh",
    "j",
    fragments=(Fragment("join", frozenset({RefreshTrigger.TICK}), _join),),
    actions={"invite": _by_invite, "pair": _by_digits, "answer": _answer, "reset": _reset},
    under=OVERVIEW,
)
