"""The Settings page. Its form is derived from the settings that the node reports, so it names none of them."""

from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from meshnode.api.views.settings import SettingView
from meshnode.control.web.page_context import Context, Form, Page, Query, Web, is_htmx_request
from meshnode.features.settings.receipt_text import database_warning, receipt_lines
from meshnode.home.config_toml import parsed_value

CHECKBOX, LINES, TEXT = "checkbox", "lines", "text"
_SHOWN: Final = "shown."  # prefix of the hidden fields that say what the form showed

_json: Final = partial(json.dumps, ensure_ascii=False)


@dataclass(frozen=True, slots=True)
class SettingField:
    view: SettingView
    control: str
    text: str  # the value to edit: the one after a restart, if that differs
    default: str
    in_effect: str  # the current value if a restart would change it, and otherwise empty


def field_of(view: SettingView) -> SettingField:
    """Choose a control by the type of the setting's default. It shows the value that applies after a restart."""
    needs_restart = view.pending is not msgspec.UNSET
    value = view.pending if needs_restart else view.value
    if isinstance(view.default, list):
        control, text = LINES, "\n".join(value)
    else:
        control = CHECKBOX if isinstance(view.default, bool) else TEXT
        text = value if isinstance(value, str) else _json(value)
    return SettingField(view, control, text, _json(view.default), _json(view.value) if needs_restart else "")


def edited_values(fields: list[SettingField], form: Form) -> dict[str, Any]:
    """Return only the values that the user edited, so that saving keeps changes made elsewhere meanwhile."""
    values = {}
    for field in fields:
        name = field.view.setting
        if _SHOWN + name in form:  # a hidden field has the value that the form started with
            # Browsers do not submit an unchecked checkbox.
            value = _parsed(field, form.get(name, "false" if field.control == CHECKBOX else ""))
            if value != _parsed(field, form[_SHOWN + name]):
                values[name] = value
    return values


def _parsed(field: SettingField, text: str) -> Any:
    if field.control == LINES:
        return [line for line in text.replace("\r\n", "\n").split("\n") if line.strip()]
    return parsed_value(field.view.setting, text)


async def _form(web: Web, _query: Query) -> Context:
    config = await web.operations.config()
    return {"file": config.file, "fields": [field_of(each) for each in config.settings]}


async def _save(web: Web, request: Request, form: Form) -> Response:
    """Save the edited settings and show what changed. Warn if `database` now names a missing file."""
    before = await _form(web, {})
    receipt = await web.operations.set_config(edited_values(before["fields"], form))
    # The cached status lists the settings that need a restart.
    web.reads.invalidate()
    context = {
        **await _form(web, {}),
        "receipt": receipt,
        "lines": list(receipt_lines(receipt, _json)),
        "warning": await asyncio.to_thread(database_warning, receipt, Path(before["file"]).parent),
        "kind": "good",
        "back": "/settings",
    }
    template = "fragments/settings-saved.html" if is_htmx_request(request) else "settings-saved.html"
    return HTMLResponse(web.render(template, context))


PAGE: Final = Page(
    "settings",
    "Settings",
    "s",
    context=_form,
    actions={"save": _save},
    count=lambda status: len(status.restart_required),
)
