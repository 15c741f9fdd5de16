"""Generates completion scripts by inserting a table of commands into each shell's template.

Names chosen by peers reach the shell as lines of text. The scripts quote them and never evaluate them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from importlib.resources import files

from meshnode.cli.help.command_tree import Command, all_commands, build_command_tree
from meshnode.cli.registry import COMMANDS
from meshnode.features.doctor.service import CHECKS
from meshnode.home.config import POLICY, SETTINGS
from meshnode.model.policy import TableClass

FILES, FOLDERS, ANYTHING = "files", "folders", "anything"
# For the kinds in `completion_names.QUERIES`, the script calls `meshnode completion --words KIND`.
_BY_METAVAR = {
    "FILE": FILES,
    "DIR": FOLDERS,
    "TABLE": "tables",
    "DEVICE": "members",
}
_BY_COMMAND = {  # for ambiguous metavars
    ("conflicts", "--table"): "tables",
    ("request-sync", "--table"): "tables",
    ("verify", "--table"): "tables",
    ("table show", "NAME"): "tables",
    ("table alter", "NAME"): "tables",
    ("table class", "NAME"): "tables",
    ("table remove", "NAME"): "tables",
    ("conflicts show", "ID"): "conflicts",
    ("conflicts resolve", "--table"): "tables",
    ("conflicts resolve", "ID"): "conflicts",
    ("conflicts acknowledge", "ID"): "conflicts",
    ("pair", "DEVICE"): ANYTHING,  # not a member yet
    ("notices", "ID"): "notices",
}
_ABOUT = 60  # maximum length of a candidate's description


def _kind(command: Command, name: str, choices: Sequence[str], flag: str = "") -> str:
    """Return how to complete the value `name`: with one of the kinds above, or with "words" and a fixed list."""
    if words := choices or _words(command, name):
        return " ".join(("words", *words))
    return _BY_COMMAND.get((command.name, flag or name)) or _BY_METAVAR.get(name, ANYTHING)


def _words(command: Command, name: str) -> Sequence[str]:
    """Return fixed candidates that the parser does not declare as choices."""
    if name in ("KEY", "KEY VALUE"):
        return list(POLICY) if command.words[0] == "policy" else list(SETTINGS)
    known: dict[str, Sequence[str]] = {
        "CLASS": list(TableClass),
        "CHECK": [check.name for check in CHECKS],
        "COMMAND": [spec.name for spec in COMMANDS],
    }
    return known.get(name, ())


@dataclass(frozen=True, slots=True)
class CommandCompletion:
    name: str
    commands: list[tuple[str, str]]
    options: list[tuple[str, str]]
    values: list[str]  # each flag that takes a value, followed by its kind
    places: list[str]  # the kind of each positional argument
    repeats: bool  # the last of them; `more` in the scripts


def script(shell: str) -> str:
    table = "\n".join(line for entry in entries(build_command_tree()) for line in RENDERERS[shell](entry))
    template = files("meshnode.cli.completion").joinpath(f"template.{shell}").read_text(encoding="utf-8")
    return template.replace("@TABLE@", table)


def entries(root: Command) -> Iterator[CommandCompletion]:
    """Yield an entry for the program, then one for each command."""
    for command in all_commands(root):
        flags = [(flag, option) for option in command.options for flag in option.flags]
        places = [_kind(command, each.name, each.choices) for each in command.arguments]
        if command.name == "config set":
            places.append(ANYTHING)  # the value after the setting
        yield CommandCompletion(
            command.name,
            [(each.words[-1], each.about) for each in command.commands],
            [(flag, option.about) for flag, option in flags],
            [f"{flag} {_kind(command, each.value, each.choices, flag)}" for flag, each in flags if each.value],
            places,
            repeats=bool(command.arguments) and command.arguments[-1].many,
        )


def _bash(entry: CommandCompletion) -> Iterator[str]:
    """Yield a command's branch of the script's `case`, which sets its subcommands, options and argument kinds."""
    yield f"    '{entry.name}')"
    yield f"        verbs='{' '.join(word for word, _ in entry.commands)}'"
    yield f"        options='{' '.join(flag for flag, _ in entry.options)}'"
    yield f"        values=({' '.join(map(_quoted, entry.values))})"
    yield f"        places=({' '.join(map(_quoted, entry.places))}) more={int(entry.repeats)} ;;"


def _zsh(entry: CommandCompletion) -> Iterator[str]:
    """Yield a command's branch of the script's `case`. zsh takes each candidate as `word:description`."""
    yield f"    '{entry.name}')"
    yield f"        verbs=({' '.join(_quoted(f'{word}:{_about(about)}') for word, about in entry.commands)})"
    yield f"        flags=({' '.join(_quoted(f'{flag}:{_about(about)}') for flag, about in entry.options)})"
    yield f"        values=({' '.join(map(_quoted, entry.values))})"
    yield f"        places=({' '.join(map(_quoted, entry.places))}) more={int(entry.repeats)} ;;"


def _fish(entry: CommandCompletion) -> Iterator[str]:
    """Yield a command's branch of the script's `switch`. fish takes a description after a tab."""

    def listed(name: str, words: list[str]) -> str:
        return f"            set -g __meshnode_{name} {' '.join(_quoted(word, fish=True) for word in words)}".rstrip()

    yield f"        case '{entry.name}'"
    yield listed("verbs", [f"{word}\t{_about(about)}" for word, about in entry.commands])
    yield listed("options", [f"{flag}\t{_about(about)}" for flag, about in entry.options])
    yield listed("values", entry.values)
    yield listed("places", entry.places)
    yield listed("more", [str(int(entry.repeats))])


RENDERERS: dict[str, Callable[[CommandCompletion], Iterator[str]]] = {"bash": _bash, "zsh": _zsh, "fish": _fish}


def _about(text: str) -> str:
    """Shorten a help text for a completion menu."""
    return text if len(text) <= _ABOUT else text[: _ABOUT - 1].rstrip() + "…"


def _quoted(text: str, *, fish: bool = False) -> str:
    """Single-quote text for a shell. Unlike POSIX shells, fish interprets backslashes inside single quotes."""
    if fish:
        return "'" + text.replace("\\", "\\\\").replace("'", "\\'") + "'"
    return "'" + text.replace("'", "'\\''") + "'"
