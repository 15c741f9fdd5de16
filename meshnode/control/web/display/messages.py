"""Render messages and remedies as HTML. A remedy is a button if a page can replace its command."""

from __future__ import annotations

import shlex
from typing import Final

from markupsafe import Markup

from meshnode.control.web.display import texts
from meshnode.model.problems import Remedy, addressed

_PAGES: Final = {  # the title and URL of the page that replaces each command
    "conflicts": ("Conflicts", "/conflicts"),
    "history": ("Activity", "/activity"),
    **dict.fromkeys(("members", "invite", "role DEVICE authority"), ("Devices", "/members")),
    "table list": ("Tables", "/tables"),
    "notices": ("Notices", "/notices"),
    "config show": ("All settings", "/settings/all"),
}
# In a mere sentence these stay commands, since it may go on to name more flags, or another device.
_BUTTONS: Final = (
    _PAGES | dict.fromkeys(("adopt", "release"), ("Databases", "/databases")) | {"doctor": ("Doctor", "/doctor")}
)


def format_remedy(remedy: Remedy | None, *, home: str = "") -> Markup:
    if remedy and remedy.command in _BUTTONS:
        return Markup(' <a class="button remedy" href="{1}">Open {0}</a>').format(*_BUTTONS[remedy.command])
    return format_message(f" {texts.sentence(str(remedy))}" if remedy else "", 1000, home=home)


def format_message(text: object, most: int = texts.SHOWN, *, home: str = "") -> Markup:
    """Format a message as one truncated line, with backquoted text as code. `home` is empty for the default home."""
    html, rest = Markup(), texts.shown(text, most)
    while rest.count("`") > 1:
        words, code, rest = rest.split("`", 2)
        html += words + _code(code, home)
    return html + rest


def _code(code: str, home: str) -> Markup:
    """Format code. A command becomes a link to the page that replaces it, or gets the `--home` that it needs."""
    program, _, command = code.partition(" ")
    if program == "meshnode" and command in _PAGES:
        return Markup('the <a href="{1}">{0}</a> page').format(*_PAGES[command])
    if home and not command.startswith(("join", "pair")):  # those run on the new device
        code = addressed(code, f"--home {texts.shown(shlex.quote(home), 400)}")
    return Markup("<code>{}</code>").format(code)
