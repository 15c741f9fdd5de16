"""Generates completion scripts by inserting a table of commands into each shell's template.

Names chosen by peers reach the shell as lines of text. The scripts quote them and never evaluate them.

For each command, the table has `values`, the kind of each option's value, `places`, the kind of each positional
argument, and `more`, which is 1 if the last argument repeats.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from importlib.resources import files

from meshnode.cli.help.command_tree import Command, Option, all_commands, build_command_tree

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
_ABOUT = 60  # maximum length of a candidate's description


@dataclass(frozen=True, slots=True)
class CompletionKind:
    """One of the kinds above, or the kind "words" with a fixed list of candidates."""

    name: str
    words: tuple[str, ...] = ()


def argument_kinds(command: Command, command_names: Sequence[str]) -> tuple[tuple[CompletionKind, ...], bool]:
    """Return the kind of each positional argument, and whether the last one repeats."""
    kinds = [_argument_kind(command, each.name, each.choices, command_names) for each in command.arguments]
    if command.name == "config set":
        return (kinds[0], CompletionKind(ANYTHING)), True  # a setting, then its value
    return tuple(kinds), bool(command.arguments) and command.arguments[-1].many


def option_kind(command: Command, option: Option, command_names: Sequence[str]) -> CompletionKind | None:
    """Return the kind of an option's value, or None if it takes no value."""
    if option.value is None:
        return None
    override = _BY_COMMAND.get((command.name, option.flags[-1]))  # for options whose metavar is ambiguous
    return (
        CompletionKind(override) if override else _argument_kind(command, option.value, option.choices, command_names)
    )


def _argument_kind(
    command: Command, name: str, choices: tuple[str, ...], command_names: Sequence[str]
) -> CompletionKind:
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


@dataclass(frozen=True, slots=True)
class CommandCompletion:
    name: str
    commands: tuple[tuple[str, str], ...]
    options: tuple[tuple[str, str], ...]
    values: tuple[tuple[str, CompletionKind], ...]
    places: tuple[CompletionKind, ...]  # one per positional argument
    repeats: bool


def script(shell: str) -> str:
    table = "\n".join(line for entry in entries(build_command_tree()) for line in RENDERERS[shell](entry))
    template = files("meshnode.cli.completion").joinpath(f"template.{shell}").read_text(encoding="utf-8")
    return template.replace("@TABLE@", table)


def entries(root: Command) -> Iterator[CommandCompletion]:
    """Yield an entry for the program, then one for each command."""
    commands = [each.name for each in root.commands]
    for command in all_commands(root):
        option_kinds = [
            (flag, option_kind(command, option, commands)) for option in command.options for flag in option.flags
        ]
        positional_kinds, repeats = argument_kinds(command, commands)
        yield CommandCompletion(
            command.name,
            tuple((each.words[-1], each.about) for each in command.commands),
            tuple((flag, option.about) for option in command.options for flag in option.flags),
            tuple((flag, kind) for flag, kind in option_kinds if kind is not None),
            positional_kinds,
            repeats,
        )


def _bash(entry: CommandCompletion) -> Iterator[str]:
    """Yield a command's branch of the script's `case`, which sets its subcommands, options and argument kinds."""
    yield f"    '{entry.name}')"
    yield f"        verbs='{' '.join(word for word, _ in entry.commands)}'"
    yield f"        options='{' '.join(flag for flag, _ in entry.options)}'"
    yield f"        values=({' '.join(_quoted(f'{flag} {_kind(kind)}') for flag, kind in entry.values)})"
    yield f"        places=({' '.join(_quoted(_kind(kind)) for kind in entry.places)}) more={int(entry.repeats)} ;;"


def _zsh(entry: CommandCompletion) -> Iterator[str]:
    """Yield a command's branch of the script's `case`. zsh takes each candidate as `word:description`."""
    yield f"    '{entry.name}')"
    yield f"        verbs=({' '.join(_quoted(f'{word}:{_about(about)}') for word, about in entry.commands)})"
    yield f"        flags=({' '.join(_quoted(f'{flag}:{_about(about)}') for flag, about in entry.options)})"
    yield f"        values=({' '.join(_quoted(f'{flag} {_kind(kind)}') for flag, kind in entry.values)})"
    yield f"        places=({' '.join(_quoted(_kind(kind)) for kind in entry.places)}) more={int(entry.repeats)} ;;"


def _fish(entry: CommandCompletion) -> Iterator[str]:
    """Yield a command's branch of the script's `switch`. fish takes a description after a tab."""

    def listed(name: str, words: list[str]) -> str:
        return f"            set -g __meshnode_{name} {' '.join(_quoted(word, fish=True) for word in words)}".rstrip()

    yield f"        case '{entry.name}'"
    yield listed("verbs", [f"{word}\t{_about(about)}" for word, about in entry.commands])
    yield listed("options", [f"{flag}\t{_about(about)}" for flag, about in entry.options])
    yield listed("values", [f"{flag} {_kind(kind)}" for flag, kind in entry.values])
    yield listed("places", [_kind(kind) for kind in entry.places])
    yield listed("more", [str(int(entry.repeats))])


RENDERERS: dict[str, Callable[[CommandCompletion], Iterator[str]]] = {"bash": _bash, "zsh": _zsh, "fish": _fish}


def _kind(kind: CompletionKind) -> str:
    return " ".join((kind.name, *kind.words))


def _about(text: str) -> str:
    """Shorten a help text for a completion menu."""
    return text if len(text) <= _ABOUT else text[: _ABOUT - 1].rstrip() + "…"


def _quoted(text: str, *, fish: bool = False) -> str:
    """Single-quote text for a shell. Unlike POSIX shells, fish interprets backslashes inside single quotes."""
    if fish:
        return "'" + text.replace("\\", "\\\\").replace("'", "\\'") + "'"
    return "'" + text.replace("'", "'\\''") + "'"
