"""Render messages and remedies as HTML.

The node words each message once, for a terminal, with commands, flags, Python calls and settings in backquotes. A page
shows its own control in their place, if it has one.
"""

import re
import shlex
from typing import Final

from markupsafe import Markup

from meshnode.control.web.display import texts
from meshnode.control.web.display.controls import REPLACEMENTS, Control, fields_for, page_for, setting_control
from meshnode.model.problems import Remedy, addressed, as_problem

# Code, with the verb that suits only a command, and with parentheses that give another way to type the same.
_CODE: Final = re.compile(r"(?P<verb>\b[Rr]un )?`(?P<code>[^`]*)`(?P<other_way> \(`[^`]+`[^`()]*\))?")
_VERBS: Final = {"run ": "use ", "Run ": "Use ", None: ""}
_FLAGS: Final = re.compile(r"`(--[^`]*)`")


def format_remedy(remedy: Remedy | None, *, home: str = "") -> Markup:
    """Format a remedy as a button if a page can replace its command, and otherwise as a sentence."""
    if remedy is None:
        return Markup()
    if page := page_for(remedy.command):
        return Markup(' <a class="button remedy" href="{1}">Open {0}</a>').format(*page)
    return format_message(f" {texts.sentence(str(remedy))}", 1000, home=home)


def format_message(text: object, most: int = texts.SHOWN, *, home: str = "") -> Markup:
    """Format a message or error as one truncated line. `home` is empty for the default home."""
    if isinstance(text, Exception) and (problem := as_problem(text)).remedy:
        return format_message(f"{problem.description}.", most, home=home) + format_remedy(problem.remedy, home=home)
    html, rest = Markup(), texts.shown(text, most)
    while found := _CODE.search(rest):
        html += rest[: found.start()]
        if control := _control(found["code"], rest[found.end() :]):
            html += _VERBS[found["verb"]] + control
            rest = rest[found.end() :]
        else:
            html += (found["verb"] or "") + _code(found["code"], home)
            rest = rest[found.end("code") + 1 :]
    return html + rest


def _control(code: str, following: str) -> Markup | None:
    """Name what a page has in place of some code, or return None if only a terminal or a program can do that."""
    if control := REPLACEMENTS.get(code) or setting_control(code):
        return _named([control])
    if code.startswith("--"):
        return _named(fields_for(code) or [])
    program, _, command = code.partition(" ")
    page, fields = page_for(command), fields_for(command)
    if program != "meshnode" or page is None or fields is None:
        return None
    if any(fields_for(flags) is None for flags in _FLAGS.findall(following)):  # they belong to this command
        return None
    if command.startswith("config set ") and (setting := setting_control(command.split()[2])):
        return Markup("the setting {}").format(_named([setting]))
    link = Markup('the <a href="{1}">{0}</a> page').format(*page)
    return link + " with " + _named(fields) if fields else link


def _named(controls: list[Control]) -> Markup:
    linked, plain = Markup('“<a href="{1}">{0}</a>”'), Markup("“{0}”")
    return Markup(", ").join((linked if each.url else plain).format(*each) for each in controls)


def _code(code: str, home: str) -> Markup:
    """Format code. A command gets the `--home` that it needs."""
    if home and not code.startswith("meshnode join"):  # that runs on the new device
        code = addressed(code, f"--home {texts.shown(shlex.quote(home), 400)}")
    return Markup("<code>{}</code>").format(code)
