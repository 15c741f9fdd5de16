"""Show help for a command, or write the manual pages.

`--man DIR` writes one page for the program and one per command. If DIR is a `man1` folder on the man path, such as
~/.local/share/man/man1, read them with `man meshnode` or `man meshnode-up`.
"""

from __future__ import annotations

import argparse
from pathlib import Path

from meshnode.cli.main import command_parser, main_parser, subcommands
from meshnode.errors import UsageError


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "words", nargs="*", metavar="COMMAND", help="command and optional subcommand (default: overview)"
    )
    parser.add_argument("--man", metavar="DIR", type=Path, help="write the manual pages to this folder")


def run(options: argparse.Namespace) -> None:
    if options.man is not None:
        if options.words:
            raise UsageError("--man writes all pages and cannot be combined with a command")
        from meshnode.cli.help.manpages import write_pages

        print(f"Wrote {write_pages(options.man)} manual pages to {options.man}.")
        return
    print(parser_of(options.words).format_help(), end="")


def parser_of(words: list[str]) -> argparse.ArgumentParser:
    """Return the parser of a command or subcommand. Raises UsageError if it does not exist."""
    if not words:
        return main_parser()
    parser: argparse.ArgumentParser = command_parser(words[0])[1]
    for word in words[1:]:
        choices = subcommands(parser)
        if word not in choices:
            known = f"choose from {', '.join(choices)}" if choices else "it has none"
            raise UsageError(f"`{parser.prog}` has no subcommand {word!r}: {known}")
        parser = choices[word]
    return parser
