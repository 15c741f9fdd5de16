"""Decides how to complete each argument: fixed words, names from the database, files, folders or nothing."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from meshnode.cli.help.command_tree import Command, Option

FILES, FOLDERS, ANYTHING = "files", "folders", "anything"
ASKED = ("tables", "members", "conflicts", "notices")
"""Kinds for which the script calls `meshnode completion --words KIND`."""
_BY_METAVAR = {
    "FILE": FILES,
    "DIR": FOLDERS,
    "TABLE": "tables",
    "SITE": "members",
    "PEER": "members",
    "SITE|NAME": "members",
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
    ("notices", "ID"): "notices",
}


@dataclass(frozen=True, slots=True)
class CompletionKind:
    """One of the kinds above, or the kind "words" with a fixed list of candidates."""

    name: str
    words: tuple[str, ...] = ()


def argument_kinds(command: Command, command_names: Sequence[str]) -> tuple[tuple[CompletionKind, ...], bool]:
    """Return the kind of each positional argument, and whether the last one repeats."""
    kinds = [_kind(command, each.name, each.choices, command_names) for each in command.arguments]
    if command.name == "config set":
        return (kinds[0], CompletionKind(ANYTHING)), True  # a setting, then its value
    return tuple(kinds), bool(command.arguments) and command.arguments[-1].many


def option_kind(command: Command, option: Option, command_names: Sequence[str]) -> CompletionKind | None:
    """Return the kind of an option's value, or None if it takes no value."""
    if option.value is None:
        return None
    override = _BY_COMMAND.get((command.name, option.flags[-1]))  # for options whose metavar is ambiguous
    return CompletionKind(override) if override else _kind(command, option.value, option.choices, command_names)


def _kind(command: Command, name: str, choices: tuple[str, ...], command_names: Sequence[str]) -> CompletionKind:
    """Return how to complete the argument `name`: by its choices, by fixed words, or by what its metavar means."""
    if choices:
        return CompletionKind("words", choices)
    known = _words(command, name, command_names)
    if known:
        return CompletionKind("words", tuple(known))
    return CompletionKind(_BY_COMMAND.get((command.name, name)) or _BY_METAVAR.get(name, ANYTHING))


def _words(command: Command, name: str, command_names: Sequence[str]) -> Sequence[str]:
    """Return fixed candidates that the parser does not declare as choices."""
    from meshnode.features.doctor.checks import CHECKS
    from meshnode.home.config import POLICY, SETTINGS
    from meshnode.model.policy import TableClass

    if name in ("KEY", "KEY VALUE"):
        return list(POLICY) if command.words[0] == "policy" else list(SETTINGS)
    known: dict[str, Sequence[str]] = {
        "CLASS": list(TableClass),
        "CHECK": [check.name for check in CHECKS],
        "COMMAND": command_names,
    }
    return [str(word) for word in known.get(name, ())]
