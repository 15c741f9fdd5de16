"""Adapts the node's messages, which are written for a terminal, to the dashboard.

A command that a page can replace becomes a link to that page. Any other command gets the `--home` that it needs.
"""

from __future__ import annotations

import re
import shlex
from typing import Final

from markupsafe import Markup, escape

from meshnode.control.web.display import texts

_PAGES: Final = (  # the commands that each page replaces, its title and its URL
    (r"conflicts( --all)?", "Conflicts", "/conflicts"),
    (r"history|revert", "Activity", "/activity"),
    (r"status|peers", "Overview", "/"),
    (r"members|invite( .*)?|nearby --open|(vouch|retire)( \S+)?|role \S+ \w+", "Devices", "/members"),
    (r"join( INVITE)? --merge", "Join", "/join"),
    (r"(adopt|release)( FILE)?", "Databases", "/databases"),
    (r"table (list|show \S+)|get .* --explain", "Tables", "/tables"),
    (r"request-sync", "Connections", "/connections"),
    (r"doctor( .*)?", "Doctor", "/doctor"),
    (r"notices( --all)?", "Notices", "/notices"),
    (r"config show", "All settings", "/settings/all"),
)
_ANSWERS: Final = re.compile(  # how to answer a file's question by a command, for which the Databases page has a form
    r"(: |, or )(run `meshnode adopt`( again)?|adopt it again) (with `--(existing|missing) |and name the table).*"
)
_PHRASES: Final = (  # whole phrases, because a single word such as "members" may be the name of a table
    (r"\b(retire|another|other|connected) member(s?)\b", r"\1 device\2"),
    (r"\brun `meshnode config set (\w+) ([^`]+)`", r"set `\1` to `\2` with `meshnode config show`"),
    (r"\bafter `meshnode wait`", "once this device is up to date"),
    (r", and see the choices with `show ID`", ""),
    (r"\brun `meshnode adopt`( again)? with `--local ", "add it with `meshnode adopt`, and under Options keep local `"),
    (r"\brun `meshnode adopt` with `--root [^`]+`", "choose Review setup with `meshnode adopt`"),
    (r"\brun `meshnode adopt FILE --schema [^`]+ --whole [^`]+`", "add it as a whole file with `meshnode adopt`"),
    (r"\badd `--id-block 1024`", "choose Keep ids small under Options"),
    (r"`--whole` syncs any file", "You can sync the whole file instead"),
    (r"sync the file with `--whole`", "sync the whole file"),
    (r"\brun `meshnode nearby --open` on it", "choose Add a device there, and start pairing"),
)
_CODE: Final = re.compile(r"(?P<verb>\b(?:[Rr]un|with) )?`(?P<code>[^`]*)`")
_VERBS: Final = {"run ": "use ", "Run ": "Use ", "with ": "on "}
_ELSEWHERE: Final = re.compile(r" (there|on)\b")  # after a command that is for another device
_MORE_FLAGS: Final = re.compile(r"( again)? with `--")  # after a command that needs more than its page offers
_LOCAL_COMMAND: Final = re.compile(r"meshnode (?!join\b|pair\b|demo\b|--home\b)")


def format_message(text: object, most: int = texts.SHOWN, *, home: str = "") -> Markup:
    """Format a message as one truncated line, with backquoted text as code. `home` is empty for the default home."""
    line = _ANSWERS.sub(r"\1answer with `meshnode adopt`", texts.shown(text, most))
    for phrase, plain in _PHRASES:
        line = re.sub(phrase, plain, line)
    html, end = Markup(), 0
    for found in _CODE.finditer(line):
        html += escape(line[end : found.start()]) + _link_or_code(found, home)
        end = found.end()
    return html + line[end:]


def without_answers(problem: str) -> str:
    """Return a file's problem without the command that answers it, for display beside the form that does."""
    return _ANSWERS.sub("", problem)


def _link_or_code(found: re.Match[str], home: str) -> Markup:
    verb, code = found["verb"] or "", found["code"]
    for commands, title, url in _PAGES:
        if re.fullmatch(f"meshnode ({commands})", code) and not _MORE_FLAGS.match(found.string, found.end()):
            is_elsewhere = _ELSEWHERE.match(found.string, found.end())
            page = title if is_elsewhere else Markup('<a href="{}">{}</a>').format(url, title)
            return Markup("{}the {} page").format(_VERBS.get(verb, ""), page)
    if home and (prefix := _LOCAL_COMMAND.match(code)):  # commands such as `join` run on another device
        code = f"meshnode --home {texts.shown(shlex.quote(home), 400)} {code[prefix.end() :]}"
    return Markup("{}<code>{}</code>").format(verb, code)
