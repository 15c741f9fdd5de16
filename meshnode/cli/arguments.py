"""Decorators that declare a command's arguments, and the arguments that several commands share."""

import argparse
import os
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from math import inf
from typing import Any, Final

from meshnode.errors import UsageError

type Run = Callable[[argparse.Namespace], Any]
"""A command: a function or coroutine function that may return an exit code. Its docstring is its help."""

_PATHS: Final = ("FILE", "DIR", "PATH", "FILE_OR_NAME")

NODE_OPTION = ContextVar("NODE_OPTION", default="")
"""The option, such as `--app diary`, that a suggested command needs to reach the same node as this one."""


class Arguments:
    """A decorator that gives a command the arguments which `add_to` adds to a parser. They keep their written order."""

    def __init__(self, add_to: Callable[[Any], object]) -> None:
        self.add_to = add_to

    def __call__[R: Run](self, run: R) -> R:
        vars(run).setdefault("arguments", []).insert(0, self)
        return run


def configure(parser: argparse.ArgumentParser, run: Run) -> None:
    """Make `parser` describe a command, parse its arguments, and return the command as the option `run`."""
    parser.description = run.__doc__
    parser.set_defaults(run=run)
    for each in vars(run).get("arguments", ()):
        each.add_to(parser)


def argument(name: str, **keywords: Any) -> Arguments:
    """Declare an argument with the keywords of argparse's `add_argument`."""
    if keywords.get("metavar") in _PATHS:  # PowerShell leaves `~` as it is, and so does any shell within quotes
        convert = keywords.get("type", str)
        keywords["type"] = lambda text: convert(os.path.expanduser(text))
    return Arguments(lambda parser: parser.add_argument(name, **keywords))


def flag(name: str, help: str, **keywords: Any) -> Arguments:
    return argument(name, action="store_true", help=help, **keywords)


def repeatable(name: str, metavar: str, help: str, **keywords: Any) -> Arguments:
    return argument(name, action="append", default=[], metavar=metavar, help=help, **keywords)


def number(
    name: str, kind: type[float], low: float, high: float = inf, *, above: bool = False, **keywords: Any
) -> Arguments:
    """Declare an option that takes a finite number from `low`, or with `above` greater than that, up to `high`."""
    upper = "" if high == inf else f" {'and at most' if above else 'to'} {high:g}"
    expected = f"{name} takes a number {'above' if above else 'from'} {low:g}{upper}"

    def parse(text: str) -> float:
        with suppress(ValueError):
            if low <= (value := kind(text)) <= high and value != inf and not (above and value == low):
                return value
        raise UsageError(f"{expected}, not {text[:40]!r}")

    return argument(name, type=parse, **keywords)


def descriptor(name: str, what: str, otherwise: str = "prompt", **keywords: Any) -> Arguments:
    """Declare an option that names the file descriptor of a secret."""
    help = f"read {what} from this file descriptor (default: {otherwise})"
    return argument(name, type=int, metavar="N", help=help, **keywords)


def together(*arguments: Arguments) -> Arguments:
    return Arguments(lambda parser: [each.add_to(parser) for each in arguments])


def one_of(*arguments: Arguments, required: bool = False) -> Arguments:
    return Arguments(lambda parser: together(*arguments).add_to(parser.add_mutually_exclusive_group(required=required)))


def has_subcommands(*, required: bool = True, **parser_keywords: Any) -> Arguments:
    """Offer the functions that name this command in `@subcommand`. The command itself runs if none is given."""

    def add_to(parser: argparse.ArgumentParser) -> None:
        runs = parser.get_default("run").subcommands
        actions = parser.add_subparsers(dest="action", metavar="|".join(runs), required=required)
        for name, run in runs.items():
            configure(actions.add_parser(name, **parser_keywords), run)

    return Arguments(add_to)


def subcommand[R: Run](command: Run, name: str) -> Callable[[R], R]:
    def register(run: R) -> R:
        vars(command).setdefault("subcommands", {})[name] = run
        return run

    return register


def add_global_options(parser: argparse.ArgumentParser, *, defaults: bool = False) -> None:
    """Declare the options of every command. Without `defaults`, values given before the command name are preserved."""
    absent = None if defaults else argparse.SUPPRESS
    home = "the node's folder (default: $MESHNODE_HOME or the user data folder)"
    together(
        argument("--home", metavar="DIR", default=absent, help=home),
        argument("--app", metavar="NAME", default=absent, help="use this application's node instead of --home"),
        argument("--output", choices=("table", "json", "jsonl"), default=absent, help="output format (default: table)"),
        descriptor("--passphrase-fd", "the passphrase of the keys", default=absent),
    ).add_to(parser.add_argument_group("global options"))


def table_name(text: str) -> str:
    """Return a valid table name. As an argument's `type`, it raises UsageError before the node is opened."""
    from meshnode.api.views.common import parse_table  # slow to load, and completion does without it

    parse_table(text)
    return text


def class_name(text: str) -> str:
    from meshnode.api.views.common import parse_class

    return parse_class(text).value


YES: Final = flag("--yes", "do not ask for confirmation")
OVERWRITE: Final = flag("--force", "overwrite an existing file")
TABLE: Final = argument("table", metavar="TABLE", type=table_name, help="the table: NAME, or SCHEMA.NAME")
ONLY_TABLE: Final = argument("--table", metavar="NAME", type=table_name, help="only this table (default: all tables)")
KEY: Final = argument("fields", metavar="COLUMN=TEXT|COLUMN:=JSON", nargs="+", help="all key columns of the row")
NAME: Final = argument("--name", default="", help="device name shown to other devices (default: the hostname)")
