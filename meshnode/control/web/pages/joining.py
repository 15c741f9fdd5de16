"""The part of the Members page that moves this device into another mesh (profile §10.5)."""

from __future__ import annotations

from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from meshnode.api.views.pairing import leaving_text
from meshnode.control.web.display.texts import shown
from meshnode.control.web.page_context import Action, Context, Form, Query, Web, action_response

_HOME: Final = "/members"


async def context(web: Web, _query: Query) -> Context:
    """Return the variables of `fragments/joining.html`."""
    names = [each.name for each in await web.reads.members() if not (each.own or each.retired)]
    return {"joining": await web.operations.join_status(), "leaving": leaving_text(names) if names else ""}


async def _join(web: Web, request: Request, form: Form) -> Response:
    view = await web.operations.join(form.get("invite", "").strip(), leave_members="leave" in form)
    web.reads.invalidate()
    text = f"This device is now a member of mesh {view.mesh_tag}, admitted by {shown(view.inviter_name, 40)}."
    backup = f" Its previous state is backed up in {shown(view.backup, 500)}." if view.backup else ""
    return action_response(web, request, text + backup, kind="info", back=_HOME)


ACTIONS: Final[dict[str, Action]] = {"join": _join}
