"""Commands, options and arguments as frozen values, extracted from the argparse parsers.

The manual pages and the command reference are built from this tree, so they cannot drift from the program.
"""

import argparse
from collections.abc import Iterator
from dataclasses import dataclass

from meshnode.cli.help.formatter import GLOBAL, first_clause
from meshnode.cli.main import command_parser, main_parser
from meshnode.cli.registry import COMMANDS


@dataclass(frozen=True, slots=True)
class Option:
    """An option. `value` is its metavar, or None if it takes no value."""

    flags: tuple[str, ...]
    value: str | None
    about: str
    shared: bool  # a global option


@dataclass(frozen=True, slots=True)
class Argument:
    name: str
    about: str


@dataclass(frozen=True, slots=True)
class Command:
    """The program, a command or a subcommand. `words` is its path, such as ("table", "add")."""

    words: tuple[str, ...]
    about: str
    description: str
    notes: str
    usage: str
    options: tuple[Option, ...]
    arguments: tuple[Argument, ...]
    commands: tuple[Command, ...] = ()

    @property
    def name(self) -> str:
        """The full command name; empty for the program itself."""
        return " ".join(self.words)


def build_command_tree() -> Command:
    """Build the whole tree. This imports every command module."""
    found = tuple(_command(command_parser(spec.name), (spec.name,), spec.summary) for spec in COMMANDS)
    parser = main_parser()
    return _command(parser, (), parser.description or "", found)


def all_commands(command: Command) -> Iterator[Command]:
    yield command
    for each in command.commands:
        yield from all_commands(each)


def _command(
    parser: argparse.ArgumentParser, words: tuple[str, ...], about: str, commands: tuple[Command, ...] = ()
) -> Command:
    """Convert a parser and its subparsers. `words` is the command's name, such as ("table", "add").

    `about` is its one-line summary. `commands` is given only for the program itself, whose parser has no subparsers.
    """
    notes = parser.epilog or ""
    parser.format_help()  # installs the formatter that format_usage() needs
    options, arguments = [], []
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            commands = tuple(_command(sub, (*words, name), first_clause(sub)) for name, sub in action.choices.items())
        elif action.option_strings:
            options.append(_option(action, shared=action.dest in GLOBAL))
        else:
            arguments.append(_argument(action))
    usage = " ".join(parser.format_usage().split()).removeprefix("usage: ")
    description = parser.description or ""
    return Command(words, about, description, notes, usage, tuple(options), tuple(arguments), commands)


def _option(action: argparse.Action, *, shared: bool) -> Option:
    choices = tuple(str(each) for each in action.choices or ())
    placeholder = _metavar(action) or "|".join(choices) or action.dest.upper()
    value = None if action.nargs == 0 else placeholder
    return Option(tuple(action.option_strings), value, _about(action), shared)


def _argument(action: argparse.Action) -> Argument:
    choices = tuple(str(each) for each in action.choices or ())
    name = _metavar(action) or ("|".join(choices) if choices else action.dest.upper())
    return Argument(name, _about(action))


def _metavar(action: argparse.Action) -> str:
    return action.metavar if isinstance(action.metavar, str) else ""


def _about(action: argparse.Action) -> str:
    """Return an argument's help text on one line, with placeholders such as `%(default)s` expanded."""
    return " ".join(((action.help or "") % vars(action)).split())
