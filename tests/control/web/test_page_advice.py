"""No message advises a flag, a Python call or a setting's raw name for something that the dashboard can do.

Every text in the package that a page might show is rendered as a page would, so a new message is covered at once.
"""

import ast
import html
import re
from pathlib import Path

import pytest
from support.source_texts import strings

import meshnode
from meshnode.control.web.display import controls
from meshnode.control.web.display.messages import format_message
from meshnode.home.config import SETTINGS

pytestmark = pytest.mark.slow

PACKAGE = Path(meshnode.__file__).parent
NEVER_ON_A_PAGE = (
    *("cli/", "bench/", "testing/", "memory/", "_pyinstaller/", "control/attached/"),
    *("node/", "tables/typed/", "api/json_values.py", "runtime/runtime.py"),  # for the program that embeds a node
    "review/table_files/",  # importing and exporting
    *("recovery/backup/restore.py", "recovery/backup/unpack.py", "recovery/backup/home_swap.py"),
    "app_files/adoption/profiles/draft.py",
    "admin/status/summary.py:_CALLS",
    *("control/web/display/controls.py", "control/web/display/messages.py"),
)
# What no page can do. A flag or a call that is missing here must have an entry in `controls.py`.
TERMINAL_ONLY = {
    *("--home", "--help", "--output", "--passphrase-fd", "--keyring", "--no-mdns", "--seconds", "--force"),
    *("--repair", "--rejoin", "--recovery", "--at", "--undo", "--explain", "--key", "--all", "--hidden", "--encrypt"),
    *("--table", "--rename", "--own-numbers", "--version-check", "--no-version-check", "--draft-profile"),
    *("--leave-content", "--prefix"),
    "--merge",  # a page always merges, so it never gets the advice to do so
    *("node.database", "node.leave", "node.invite", "control=True", "leave_content=True", "own_numbers=True"),
}
RAW_SETTINGS = "|".join(name for name in SETTINGS if "_" in name)
ADVICE = re.compile(
    rf"(?<![\w-])--[a-z][a-z-]+|\b(?:node|db)\.[a-z_]+|\b\w+=(?:True|False)|\b\w+\((?:True|False)\)|\b(?:{RAW_SETTINGS})\b"
    r"|\bconfig set\b|\b[Rr]un the [A-Z][\w ]+ page"
)


def texts_of(path):
    name = path.relative_to(PACKAGE).as_posix()
    if name.startswith(NEVER_ON_A_PAGE):
        return
    for statement in ast.parse(path.read_bytes()).body:
        if f"{name}:{getattr(getattr(statement, 'target', None), 'id', '')}" not in NEVER_ON_A_PAGE:
            yield from ((name, text) for text in strings(statement, docstrings=False) if " " in text)


def advice_in(text):
    shown = html.unescape(re.sub("<[^>]*>", "", str(format_message(text, 10_000))))
    return set(ADVICE.findall(shown)) - TERMINAL_ONLY


def test_no_message_advises_what_a_page_can_do():
    texts = [each for path in sorted(PACKAGE.rglob("*.py")) for each in texts_of(path)]
    assert len(texts) > 1000
    assert [f"{name}: {sorted(found)} in {text!r}" for name, text in texts if (found := advice_in(text))] == []


@pytest.mark.parametrize(
    "text", ["add --whole", "use `--new-flag`", "call set_online(True) first", "raise max_links", "pass `whole=True`"]
)
def test_such_advice_is_noticed(text):
    assert advice_in(text)


def test_every_setting_has_a_label():
    assert list(controls.SETTING_LABELS) == list(SETTINGS)


def test_every_named_control_is_on_a_page():
    templates = "".join(each.read_text(encoding="utf-8") for each in PACKAGE.glob("control/web/templates/**/*.html"))
    labels = [*controls.FIELDS.values(), *(each.label for each in controls.REPLACEMENTS.values())]
    assert [label for label in labels if label not in templates] == []
