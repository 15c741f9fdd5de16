"""The `meshnode` entry point: imports only the requested command, and turns errors into one line and an exit code.

The exit codes are listed in `help/reference.py`.
"""

import argparse
import atexit
import gc
import importlib
import os
import re
import sys
from collections.abc import Sequence
from types import CoroutineType
from typing import TYPE_CHECKING, NoReturn

from meshnode import __version__
from meshnode.cli.arguments import NODE_OPTION, Run, add_global_options, configure
from meshnode.cli.registry import COMMANDS
from meshnode.errors import InternalError, MembershipError, MeshError, UsageError, reason_of

if TYPE_CHECKING:
    from _typeshed import SupportsWrite

FAILED, MISUSED, INTERRUPTED = 1, 2, 130
DEBUG_VARIABLE = "MESHNODE_DEBUG"
_WITH_VALUE = ("--home", "--app", "--output", "--passphrase-fd")


_NUMBER_ERROR = re.compile(r"^argument (\S.*?): invalid (int|float) value: (.*)$", re.DOTALL)


def _reword_number_error(found: re.Match[str]) -> str:
    """Reword an argparse error that names a Python type. The groups are the option, the type and the value."""
    return f"{found[1]} takes {'a whole number' if found[2] == 'int' else 'a number'}, not {found[3]}"


class Parser(argparse.ArgumentParser):
    """An argument parser that raises one-line errors."""

    def error(self, message: str) -> NoReturn:
        reason = _NUMBER_ERROR.sub(_reword_number_error, message)
        raise UsageError(f"{reason} (see `{self.prog} --help`)")

    def format_help(self) -> str:
        from meshnode.cli.help.formatter import add_help_sections

        add_help_sections(self)
        return super().format_help()


class _MainParser(Parser):
    """The program's own parser. `--help` prints an overview, and `format_help` returns everything."""

    def print_help(self, file: SupportsWrite[str] | None = None) -> None:
        from meshnode.cli.help.formatter import overview

        print(overview(self), end="", file=file)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command line and return its exit code."""
    _use_utf8()
    _disable_core_dumps()
    if arguments is None:  # run as a program, so process-wide settings are ours to change
        gc.set_threshold(20_000)  # Python's default of 700 would collect after every few rows
        atexit.register(gc.freeze)  # collecting the loaded modules at exit would take a fifth of a short command's time
    if "_ARGCOMPLETE" in os.environ:  # set by the script that `meshnode completion` prints
        from meshnode.cli.completion.completer import complete

        complete()
    words = list(sys.argv[1:] if arguments is None else arguments)
    NODE_OPTION.set("")
    try:
        run, options = parsed(words)
        _select_app(options)
        code = run(options)
        if isinstance(code, CoroutineType):
            from meshnode.cli import connect

            code = connect.run(code)
        sys.stdout.flush()
        return int(code or 0)
    except InternalError as error:
        return _report_unexpected(error.__cause__, words) if error.__cause__ else _report_error(error, FAILED)
    except MembershipError as error:
        return _report_error(error, FAILED)  # a permission failure, not a bad command line
    except UsageError as error:
        return _report_error(error, MISUSED)
    except MeshError as error:
        return _report_error(error, FAILED)
    except KeyboardInterrupt:
        return INTERRUPTED
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # avoids a second error at exit
        return FAILED
    except Exception as error:
        return _report_unexpected(error, words)


def _report_unexpected(error: BaseException, words: list[str]) -> int:
    if isinstance(error, UnicodeEncodeError) and (wrong := _first_invalid_utf8(words)) is not None:
        return _report_error(UsageError(f"{wrong} is not UTF-8; names and text must be valid UTF-8"), MISUSED)
    if os.environ.get(DEBUG_VARIABLE):
        raise error
    return _report_error(MeshError(f"{_one_line(error)} (set {DEBUG_VARIABLE}=1 for a traceback)"), FAILED)


def _select_app(options: argparse.Namespace) -> None:
    """Have suggested commands repeat `--app`. Raises UsageError if it is invalid or combined with `--home`."""
    if options.app is None:
        return
    if options.home is not None:
        raise UsageError("--app and --home both select the node's folder: use only one")
    from meshnode.home.app_home import app_home

    app_home(options.app)  # raises for an invalid name
    NODE_OPTION.set(f"--app {options.app}")


def parsed(arguments: list[str]) -> tuple[Run, argparse.Namespace]:
    """Return the command and its options. Raises UsageError for an invalid command line."""
    head, command, tail = _split(arguments)
    options = main_parser().parse_args(head)
    if command is None:
        raise UsageError("no command given; see `meshnode --help`")
    command_parser(command).parse_args(tail, options)
    options.as_json = options.output in ("json", "jsonl")
    return options.run, options


def command_parser(command: str) -> Parser:
    """Import a command and return its parser. Raises UsageError for an unknown command."""
    modules = {spec.name: spec.module for spec in COMMANDS}
    if command not in modules:
        from meshnode.cli.help.suggestions import hint_for

        raise UsageError(f"unknown command {command!r}{hint_for(command)}")
    module = importlib.import_module(f"meshnode.cli.commands.{modules[command]}")
    parser = Parser(prog=f"meshnode {command}", allow_abbrev=False)
    configure(parser, getattr(module, f"run_{command.replace('-', '_')}"))
    for each in (parser, *subcommands(parser).values()):
        add_global_options(each)
    return parser


def subcommands(parser: argparse.ArgumentParser) -> dict[str, argparse.ArgumentParser]:
    groups = (each for each in parser._actions if isinstance(each, argparse._SubParsersAction))
    return {name: sub for group in groups for name, sub in group.choices.items()}


def _split(arguments: list[str]) -> tuple[list[str], str | None, list[str]]:
    """Split the arguments into leading options, the command name, and the command's own arguments."""
    at = 0
    while at < len(arguments) and arguments[at].startswith("-"):
        at += 2 if arguments[at] in _WITH_VALUE else 1
    if at >= len(arguments):
        return arguments, None, []
    return arguments[:at], arguments[at], arguments[at + 1 :]


def main_parser() -> Parser:
    parser = _MainParser(
        prog="meshnode",
        usage="meshnode [--home DIR | --app NAME] COMMAND … [--output table|json|jsonl]",
        description="A peer-to-peer mesh node: plain SQLite tables that sync.",
        epilog="If something is wrong, run `meshnode doctor` first. For details of a command, see "
        "`meshnode COMMAND --help` or `meshnode help COMMAND`.",
        allow_abbrev=False,
    )
    parser.add_argument(
        "--version", action="version", version=f"meshnode {__version__}", help="show the version and exit"
    )
    add_global_options(parser, defaults=True)
    return parser


def _report_error(error: MeshError, code: int) -> int:
    """Print an error without invite secrets. Return `code`."""
    from meshnode.cli.output import print_note, printable
    from meshnode.util.log_events import redact_invites

    print_note(f"meshnode: {redact_invites(printable(str(error)))}")
    return code


def _first_invalid_utf8(words: Sequence[str]) -> str | None:
    """Return the first argument that is not valid UTF-8. Python decodes invalid bytes as lone surrogates."""
    return next((word for word in words if any("\ud800" <= each <= "\udfff" for each in word)), None)


def _one_line(error: BaseException) -> str:
    if isinstance(error, OSError):
        return ": ".join(filter(None, (str(error.filename or ""), reason_of(error))))
    return f"internal error: {type(error).__name__}: {error}"


def _use_utf8() -> None:
    for stream in (sys.stdout, sys.stderr):
        reconfigure = getattr(stream, "reconfigure", None)  # a replaced stream, such as a StringIO, has none
        if reconfigure is not None:
            reconfigure(encoding="utf-8", errors="backslashreplace")


def _disable_core_dumps() -> None:
    """Disable core dumps, which would expose decrypted keys and rows."""
    if sys.platform != "win32":
        import resource

        resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))


if __name__ == "__main__":
    sys.exit(main())
