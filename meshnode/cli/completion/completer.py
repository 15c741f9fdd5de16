"""Answers the shell's completion requests with argcomplete, which also quotes the names that peers have chosen."""

import argparse
import os
from collections.abc import Iterable
from typing import Final

import argcomplete
from argcomplete.completers import BaseCompleter, DirectoriesCompleter, FilesCompleter

from meshnode.cli.completion.words import completion_words
from meshnode.cli.help.formatter import add_help_sections
from meshnode.cli.main import command_parser, main_parser
from meshnode.cli.registry import COMMANDS

# The values that are read from the database. The kinds are those of `completion_names.QUERIES`.
_KIND_BY_METAVAR: Final = {"TABLE": "tables", "DEVICE": "members"}
_KIND_BY_COMMAND: Final = {  # for ambiguous metavars
    ("conflicts", "--table"): "tables",
    ("request-sync", "--table"): "tables",
    ("verify", "--table"): "tables",
    ("forget", "TABLE|FILE"): "tables",
    ("table show", "NAME"): "tables",
    ("table alter", "NAME"): "tables",
    ("table class", "NAME"): "tables",
    ("table remove", "NAME"): "tables",
    ("conflicts show", "ID"): "conflicts",
    ("conflicts resolve", "--table"): "tables",
    ("conflicts resolve", "ID"): "conflicts",
    ("conflicts acknowledge", "ID"): "conflicts",
    ("pair", "DEVICE"): None,  # not a member yet
    ("notices", "ID"): "notices",
}


def complete() -> None:
    """Send the shell the candidates for the line that it has put in the environment, and exit."""
    typed = os.environ["COMP_LINE"].split()
    parser = main_parser()
    commands = parser.add_subparsers(prog=parser.prog)
    for spec in COMMANDS:
        if spec.name in typed:
            command = command_parser(spec.name)
            add_help_sections(command)  # describes the subcommands
            commands.add_parser(spec.name, help=spec.summary, parents=[command], add_help=False)
        else:  # importing every command would take half a second at each Tab
            commands.add_parser(spec.name, help=spec.summary)
    argcomplete.autocomplete(parser, always_complete_options=False, default_completer=_ValueCompleter())


class _ValueCompleter(BaseCompleter):
    """Completes the arguments that have no `choices`."""

    def __call__(
        self, *, prefix: str, action: argparse.Action, parser: argparse.ArgumentParser, parsed_args: argparse.Namespace
    ) -> Iterable[str]:
        command = parser.prog.removeprefix("meshnode ")
        metavar = str(action.metavar)
        name = action.option_strings[0] if action.option_strings else metavar
        if kind := _KIND_BY_COMMAND.get((command, name), _KIND_BY_METAVAR.get(metavar)):
            return completion_words(kind, parsed_args.home, parsed_args.app)
        if metavar == "KEY VALUE" and len(getattr(parsed_args, action.dest, None) or ()) % 2:
            return ()  # a value comes next
        return _local_candidates(command, metavar, prefix)


def _local_candidates(command: str, metavar: str, prefix: str) -> Iterable[str]:
    """Return the candidates that need no node. Each case imports its own module, to keep the others fast."""
    match metavar:
        case "FILE" | "PATH" | "FILE_OR_NAME":
            return FilesCompleter()(prefix)
        case "DIR":
            return DirectoriesCompleter()(prefix)
        case "COMMAND":
            return [spec.name for spec in COMMANDS]
        case "KEY" | "KEY VALUE":
            from meshnode.home.config import POLICY, SETTINGS

            return list(POLICY if command.startswith("policy") else SETTINGS)
        case "CLASS":
            from meshnode.model.policy import TableClass

            return list(TableClass)
        case "CHECK":
            from meshnode.admin.doctor.service import CHECKS

            return [check.name for check in CHECKS]
    return ()
