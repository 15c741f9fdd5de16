"""Render messages and remedies as HTML. A remedy is a button if a page can replace its command."""

import shlex
from typing import Final

from markupsafe import Markup

from meshnode.control.web.display import texts
from meshnode.model.problems import Remedy, addressed, as_problem

_PAGES: Final = {  # the title and URL of the page that replaces each command
    "conflicts": ("Conflicts", "/conflicts"),
    "history": ("Activity", "/activity"),
    **dict.fromkeys(("members", "invite", "role DEVICE authority"), ("Devices", "/members")),
    "table list": ("Tables", "/tables"),
    "notices": ("Notices", "/notices"),
    "config show": ("All settings", "/settings/all"),
}
# In a mere sentence these stay commands, since it may go on to name more flags, or another device.
_BUTTONS: Final = _PAGES | {
    **dict.fromkeys(("adopt", "release"), ("Databases", "/databases")),
    **dict.fromkeys(("retire", "invite approve", "nearby --open"), _PAGES["members"]),
    **dict.fromkeys(("status", "wait"), ("Overview", "/")),
    "request-sync": ("Connections", "/connections"),
    "revert": _PAGES["history"],
    "doctor": ("Doctor", "/doctor"),
}


def format_remedy(remedy: Remedy | None, *, home: str = "") -> Markup:
    # The last word may be an argument, such as a device, which the page lets the user choose.
    if remedy and (page := _BUTTONS.get(remedy.command) or _BUTTONS.get(remedy.command.rpartition(" ")[0])):
        return Markup(' <a class="button remedy" href="{1}">Open {0}</a>').format(*page)
    return format_message(f" {texts.sentence(str(remedy))}" if remedy else "", 1000, home=home)


def format_message(text: object, most: int = texts.SHOWN, *, home: str = "") -> Markup:
    """Format a message or error as one truncated line, with backquoted text as code.

    `home` is empty for the default home.
    """
    if isinstance(text, Exception) and (problem := as_problem(text)).remedy:
        return format_message(f"{problem.description}.", most, home=home) + format_remedy(problem.remedy, home=home)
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
