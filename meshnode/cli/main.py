"""The `meshnode` entry point: imports only the requested command, and turns errors into one line and an exit code.

The exit codes are listed in `help/reference.py`.
"""

from __future__ import annotations

import argparse
import difflib
import importlib
import os
import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from types import ModuleType
from typing import NoReturn

from meshnode import __version__
from meshnode.cli.global_options import add_global_options
from meshnode.errors import MembershipError, MeshError, UsageError, reason_of

FAILED, MISUSED, INTERRUPTED = 1, 2, 130
DEBUG_VARIABLE = "MESHNODE_DEBUG"
_WITH_VALUE = ("--home", "--output", "--passphrase-fd")

_COMMANDS: tuple[tuple[str, str, str], ...] = (  # verb, module, what it does
    ("init", "start.init", "found a mesh on this device"),
    ("up", "start.up", "run the node in the foreground"),
    ("service", "start.service", "have the system run the node"),
    ("invite", "members.invite", "let another device in"),
    ("join", "start.join", "become a member of a mesh by an invite"),
    ("nearby", "members.nearby", "show devices close by that can be paired with, or be one"),
    ("pair", "members.pair", "become a member by a device close by, without an invite"),
    ("discover", "monitor.discover", "show who is around, and why each was dialed or not"),
    ("table", "tables.table", "add a table to the mesh, say its class, or list them"),
    ("adopt", "tables.adopt", "make the tables of an existing database sync, whoever writes them"),
    ("release", "tables.release", "give an adopted database back"),
    ("policy", "sync.policy", "show or change what may cross the mesh"),
    ("config", "sync.config", "show, check and change the settings"),
    ("put", "tables.put", "write one row"),
    ("get", "tables.get", "show one row"),
    ("rm", "tables.rm", "delete one row"),
    ("rows", "tables.rows", "show the rows of a table"),
    ("evict", "device.evict", "freeze a table below a time, and drop its older events"),
    ("clock", "device.clock", "show the clock, or repair future-dated changes"),
    ("rehydrate", "device.rehydrate", "ask for the history of a table again"),
    ("compact", "device.compact", "drop events that no row can need any more"),
    ("forget", "device.forget", "erase one row on this device, and keep nothing of it"),
    ("import", "tables.import_rows", "write rows from a CSV, TSV or JSONL file"),
    ("conflicts", "tables.conflicts", "show concurrent writes of one cell, and decide them"),
    ("watch", "tables.watch", "show changes as they happen"),
    ("events", "diagnose.events", "show the retained log, and check it"),
    ("export-events", "sync.export_events", "write what another device may not have into a file"),
    ("import-events", "sync.import_events", "take in such a file"),
    ("notices", "monitor.notices", "show what came up, or acknowledge it"),
    ("peers", "monitor.peers", "show the other members"),
    ("members", "members.members", "show who belongs to the mesh, in which role, and by whom"),
    ("vouch", "members.vouch", "let a device in by its public key, or in again"),
    ("role", "members.role", "say what a member may do"),
    ("retire", "members.retire", "end a device for good: lost, stolen, given away"),
    ("leave", "members.leave", "retire this very device"),
    ("status", "start.status", "show how this node is"),
    ("dashboard", "monitor.dashboard", "open the running node's dashboard in the browser"),
    ("doctor", "diagnose.doctor", "find out what is wrong, and what to do"),
    ("metrics", "monitor.metrics", "show what is measured, as Prometheus reads it"),
    ("sync-state", "monitor.sync_state", "show how far the delivery to and from each peer is"),
    ("frontier", "monitor.frontier", "show the causal frontier: evidence of order"),
    ("request-sync", "sync.request_sync", "ask peers for what may be missing, now"),
    ("verify", "diagnose.verify", "compare events and rows with a linked member"),
    ("backup", "device.backup", "write a verified backup of this device"),
    ("restore", "device.restore", "restore this device from a backup"),
    ("identity", "device.identity", "protect the keys, move this device, tell copies of it apart"),
    ("wait", "monitor.wait", "wait until everybody has everything"),
    ("digest", "diagnose.digest", "digest of tables, equal where rows are equal"),
    ("check", "diagnose.check", "recompute rows and clocks from the log"),
    ("bench", "diagnose.bench", "measure this machine and this node on it"),
    ("conform", "diagnose.conform", "run test vectors through this program"),
    ("help", "about.help", "explain a verb, or write the manual pages"),
    ("completion", "about.completion", "print the script by which a shell completes words"),
    ("demo", "start.demo", "three nodes on this device, from nothing to equal"),
)


_NO_NUMBER = re.compile(r"^argument (\S.*?): invalid (int|float) value: (.*)$", re.DOTALL)


def _no_number(found: re.Match[str]) -> str:
    """Reword an argparse error that names a Python type."""
    return f"{found[1]} takes {'a whole number' if found[2] == 'int' else 'a number'}, not {found[3]}"


class Parser(argparse.ArgumentParser):
    """An argument parser that raises one-line errors."""

    def error(self, message: str) -> NoReturn:
        said = _NO_NUMBER.sub(_no_number, message)
        raise UsageError(f"{said} (see `{self.prog} --help`)")

    def format_help(self) -> str:
        """Format the help, importing the formatter on first use."""
        from meshnode.cli.help.formatter import add_help_sections

        add_help_sections(self, _COMMANDS)
        return super().format_help()


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command line and return its exit code."""
    _use_utf8()
    _leave_no_core()
    words = list(sys.argv[1:] if arguments is None else arguments)
    try:
        code = _run(words)
        sys.stdout.flush()
        return code
    except MembershipError as error:
        return _complain(error, FAILED)  # a permission failure, not a bad command line
    except UsageError as error:
        return _complain(error, MISUSED)
    except MeshError as error:
        return _complain(error, FAILED)
    except KeyboardInterrupt:
        return INTERRUPTED
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # avoids a second error at exit
        return FAILED
    except Exception as error:
        if isinstance(error, UnicodeEncodeError) and (wrong := _not_unicode(words)) is not None:
            return _complain(UsageError(f"{wrong} is not UTF-8; names and text must be valid UTF-8"), MISUSED)
        if os.environ.get(DEBUG_VARIABLE):
            raise
        return _complain(MeshError(f"{_one_line(error)} (set {DEBUG_VARIABLE}=1 for a traceback)"), FAILED)


def _run(arguments: list[str]) -> int:
    module, options = parsed(arguments)
    return int(module.run(options))


def parsed(arguments: list[str]) -> tuple[ModuleType, argparse.Namespace]:
    """Return the command's module and its options. Raises UsageError for an invalid command line."""
    head, verb, tail = _split(arguments)
    options = main_parser().parse_args(head)
    if verb is None:
        raise UsageError("no command given; see `meshnode --help`")
    module, parser = command_parser(verb)
    parser.parse_args(tail, options)
    return module, options


def command_parser(verb: str) -> tuple[ModuleType, Parser]:
    """Return a command's module and parser. Raises UsageError for an unknown command."""
    module = _command_module(verb)
    parser = Parser(prog=f"meshnode {verb}", description=module.__doc__, allow_abbrev=False)
    module.configure(parser)
    add_global_options(parser)
    return module, parser


def list_commands() -> tuple[tuple[str, str, str], ...]:
    """Each verb, the module that has it, and what it does."""
    return _COMMANDS


def _split(arguments: list[str]) -> tuple[list[str], str | None, list[str]]:
    """Split the arguments into leading options, the command name, and the command's own arguments."""
    at = 0
    while at < len(arguments) and arguments[at].startswith("-"):
        at += 2 if arguments[at] in _WITH_VALUE else 1
    if at >= len(arguments):
        return arguments, None, []
    return arguments[:at], arguments[at], arguments[at + 1 :]


def main_parser() -> Parser:
    """Build the parser for the top-level help and the options before the command."""
    parser = Parser(
        prog="meshnode",
        usage="meshnode [--home DIR] COMMAND … [--output table|json|jsonl]",
        description="A peer-to-peer mesh node: plain SQLite tables that sync.",
        epilog="See `meshnode COMMAND --help` or `meshnode help COMMAND` for details of a command.",
        allow_abbrev=False,
    )
    parser.add_argument("--version", action=_Version, nargs=0, help="show the version and exit")
    add_global_options(parser, defaults=True)
    return parser


class _Version(argparse.Action):
    def __call__(self, parser: argparse.ArgumentParser, *_rest: object) -> None:
        print(f"meshnode {__version__}")
        parser.exit()


def _command_module(verb: str) -> ModuleType:
    modules = {name: module for name, module, _ in _COMMANDS}
    if verb not in modules:
        near = difflib.get_close_matches(verb, modules, n=1)
        hint = f", did you mean {near[0]!r}?" if near else "; see `meshnode --help`"
        raise UsageError(f"unknown command {verb!r}{hint}")
    return importlib.import_module(f"meshnode.cli.commands.{modules[verb]}")


def _complain(error: MeshError, code: int) -> int:
    from meshnode.cli.output import printable
    from meshnode.util.log_events import redact_invites

    print(f"meshnode: {redact_invites(printable(str(error)))}", file=sys.stderr)
    return code


def _not_unicode(words: Sequence[str]) -> str | None:
    """Return the first argument that is not valid UTF-8. Python decodes invalid bytes as lone surrogates."""
    return next((word for word in words if any("\ud800" <= each <= "\udfff" for each in word)), None)


def _one_line(error: Exception) -> str:
    if isinstance(error, OSError):
        return ": ".join(filter(None, (str(error.filename or ""), reason_of(error))))
    return f"internal error: {type(error).__name__}: {error}"


def _use_utf8() -> None:
    """Write UTF-8 regardless of the locale."""
    for stream in (sys.stdout, sys.stderr):
        reconfigure = getattr(stream, "reconfigure", None)
        if reconfigure is not None:
            reconfigure(encoding="utf-8", errors="backslashreplace")


def _leave_no_core() -> None:
    """Disable core dumps, which would expose decrypted keys and rows."""
    with suppress(ImportError):  # not available on Windows
        import resource

        resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))


if __name__ == "__main__":
    sys.exit(main())
