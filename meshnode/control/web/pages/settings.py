"""The Settings page, with the few settings that people change, and All settings, with every one that the node has."""

import asyncio
import json
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from meshnode.admin.settings.receipt_text import path_warning
from meshnode.api.views.settings import SettingView
from meshnode.control.web.display.controls import SETTING_LABELS
from meshnode.control.web.display.texts import sentence, typed_path
from meshnode.control.web.display.values import element_id
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import (
    ADVANCED,
    Context,
    Form,
    Fragment,
    Page,
    Query,
    Web,
    action_response,
    is_htmx_request,
)
from meshnode.errors import UsageError
from meshnode.home.config_toml import parsed_value
from meshnode.model.formatting import as_code

CHECKBOX, LINES, TEXT = "checkbox", "lines", "text"
_SHOWN: Final = "shown."  # prefix of the hidden fields that say what the form showed
_PATHS: Final = ("database", "sync_folder", "iroh_relay_token_file")
_COMMON: Final = {  # each with its explanation
    "name": "What your other devices call this one. If empty, it is the computer's name.",
    "sync_folder": (
        "For devices that are never online together. Enter the full path of a folder that they share, such as one in "
        "Dropbox or on a USB stick, on each of them. Its files are encrypted. Leave it empty to use none."
    ),
    "history_days": "How far back changes can be undone. 0 keeps all history.",
    "mdns_enabled": "Your devices connect without being given an address.",
    "announce_on_untrusted_wifi": "Turn this off to announce this device only on trusted networks.",
    "trusted_ssids": "Their exact names.",
}

_json: Final = partial(json.dumps, ensure_ascii=False)


@dataclass(frozen=True, slots=True)
class SettingField:
    view: SettingView
    label: str
    is_advanced: bool  # it is shown with its name in config.toml, and its default
    about: str
    control: str
    text: str  # the value to edit: the one after a restart, if that differs
    default: str
    in_effect: str  # the current value if a restart would change it, and otherwise empty

    @property
    def mark(self) -> str:
        """An HTML id that changes with the setting, so that updates replace the user's entry only then."""
        return element_id(repr(self.view))


def field_of(view: SettingView, about: str = "") -> SettingField:
    """Choose a control by the type of the setting's default. It shows the value that applies after a restart."""
    needs_restart = view.pending is not msgspec.UNSET
    value = view.pending if needs_restart else view.value
    if isinstance(view.default, list):
        control, text = LINES, "\n".join(value)
    else:
        control = CHECKBOX if isinstance(view.default, bool) else TEXT
        text = value if isinstance(value, str) else _json(value)
    in_effect = _json(view.value) if needs_restart else ""
    return SettingField(
        view=view,
        label=SETTING_LABELS[view.setting],
        is_advanced=not about,
        about=about or sentence(view.about),
        control=control,
        text=text,
        default=_json(view.default),
        in_effect=in_effect,
    )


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
    return parsed_value(field.view.setting, text.strip() if field.view.setting in _PATHS else text)


async def _all(web: Web, _query: Query) -> Context:
    config = await web.operations.config()
    return {"file": config.file, "fields": [field_of(each) for each in config.settings]}


async def _common(web: Web, _query: Query) -> Context:
    config = await web.operations.config()
    views = {each.setting: each for each in config.settings}
    fields = [field_of(views[name], about) for name, about in _COMMON.items() if name in views]
    return {"file": config.file, "fields": fields}


async def _folder(web: Web, _query: Query) -> Context:
    """Return the sync folder's problem. A missing folder can be saved, because its drive may be unplugged."""
    return {"folder_problem": (await web.reads.status()).folder_problem}


async def _pending(web: Web, _query: Query) -> Context:
    status = await web.reads.status()
    return {"status": status, "pending": as_code(status.restart_required), "restart": web.restart}


async def _restart(web: Web, request: Request, _form: Form) -> Response:
    if web.restart is None:
        raise UsageError("this node runs inside an application: restart that")
    await web.operations.reload()  # raises if config.toml is invalid, since the node would then stay down
    web.restart.requested.set()
    return action_response(web, request, "Restarting…", kind="info", back=PAGE.url)


async def _save(web: Web, request: Request, form: Form) -> Response:
    """Save the edited settings of either page and show what changed. Warn if `database` now names a missing file."""
    page, load = (PAGE, _common) if "common" in form else (ALL_PAGE, _all)
    before = await load(web, {})
    values = edited_values(before["fields"], form)
    if page is PAGE and values.get("sync_folder"):
        values["sync_folder"] = typed_path(values["sync_folder"], "~/Dropbox/meshnode")
    receipt = await web.operations.set_config(values)
    if web.restart is not None:
        web.restart.problem = ""
    # This response already shows the status, which lists the settings that need a restart.
    web.reads.invalidate()
    context = {
        **await load(web, {}),
        "receipt": receipt,
        "warning": await asyncio.to_thread(path_warning, receipt, Path(before["file"]).parent),
        "kind": "good",
        "back": page.url,
    }
    template = "fragments/settings-saved.html" if is_htmx_request(request) else "settings-saved.html"
    return HTMLResponse(web.render(template, context))


_TICK: Final = frozenset({RefreshTrigger.TICK})
_RESTART: Final = Fragment("restart", _TICK, _pending)
PAGE: Final = Page(
    "settings",
    "Settings",
    "s",
    fragments=(Fragment("folder", _TICK, _folder), _RESTART, Fragment("settings-fields", _TICK, _common)),
    actions={"save": _save, "restart": _restart},
    count=lambda status: len(status.restart_required),
    tab="Settings",
)
ALL_PAGE: Final = Page(
    "all-settings",
    "All settings",
    "l",
    path="/settings/all",
    fragments=(_RESTART, Fragment("settings-fields", _TICK, _all)),
    under=ADVANCED,
)
