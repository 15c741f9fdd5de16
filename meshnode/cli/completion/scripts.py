"""Generates completion scripts by inserting a table of commands into each shell's template.

Names chosen by peers reach the shell as lines of text. The scripts quote them and never evaluate them.

For each command, the table has `values`, the kind of each option's value, `places`, the kind of each positional
argument, and `more`, which is 1 if the last argument repeats.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from importlib.resources import files

from meshnode.cli.completion.kinds import CompletionKind, argument_kinds, option_kind
from meshnode.cli.help.command_tree import Command, all_commands, build_command_tree

_ABOUT = 60  # maximum length of a candidate's description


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
