"""Every `meshnode ...` command that the package quotes is accepted by the command line parser."""

import ast
import re
import shlex
from pathlib import Path

import pytest
from support.source_texts import strings

import meshnode
from meshnode.cli.main import parsed
from meshnode.errors import UsageError

pytestmark = pytest.mark.slow

PACKAGE = Path(meshnode.__file__).parent
QUOTED = re.compile(r"(?:`|<code>)meshnode ([^`<]+)(?:`|</code>)")
PLACEHOLDER = re.compile(r"\{\{.*?\}\}|\{\w*\}|\b[A-Z][A-Z_]*\b|…")


def quoted_commands():
    texts = [text for path in PACKAGE.rglob("*.py") for text in strings(ast.parse(path.read_bytes()))]
    texts += [path.read_text(encoding="utf-8") for path in PACKAGE.rglob("*.html")]
    return {command for text in texts for command in QUOTED.findall(text)}


def fault(command):
    """Return the parser's complaint. Arguments may be left out or be placeholders; commands and flags must exist."""
    words = shlex.split(re.split(r" [|>&]", PLACEHOLDER.sub("1", command.removesuffix("…")))[0])
    try:
        parsed(words)
    except SystemExit as end:  # --help and --version
        return end.code or None
    except UsageError as error:
        if (missing := re.search(r"are required: (--[\w-]+)?", str(error))) and len(words) < 12:
            return fault(f"{command} {missing[1] or ''} X")
        return None if "'1'" in str(error) else str(error)
    return None


def test_every_quoted_command_parses():
    commands = quoted_commands()
    assert "check --repair" in commands
    assert {command: why for command in sorted(commands) if (why := fault(command))} == {}


def test_a_wrong_command_is_noticed():
    assert all(map(fault, ["mend", "check --mend", "identity mend", "retire --mend"]))
