"""Help and shell completion."""

import argparse
import sys
from pathlib import Path

from meshnode.cli.arguments import argument, flag
from meshnode.cli.main import command_parser, main_parser, subcommands
from meshnode.errors import UsageError

SHELLS = ("bash", "zsh", "fish")


@argument("words", nargs="*", metavar="COMMAND", help="command and optional subcommand (default: overview)")
@flag("--all", "list every command, global option and exit code")
@argument("--man", metavar="DIR", type=Path, help="write the manual pages to this folder")
def run_help(options: argparse.Namespace) -> None:
    """Show help for a command, or write the manual pages.

    `--man DIR` writes one page for the program and one per command. If DIR is a `man1` folder on the man path, such as
    ~/.local/share/man/man1, read them with `man meshnode` or `man meshnode-up`.
    """
    if options.man is not None:
        if options.words:
            raise UsageError("--man writes all pages and cannot be combined with a command")
        from meshnode.cli.help.manpages import write_pages

        print(f"Wrote {write_pages(options.man)} manual pages to {options.man}.")
        return
    parser = parser_of(options.words)
    if options.all:
        print(parser.format_help(), end="")
    else:
        parser.print_help()


def parser_of(words: list[str]) -> argparse.ArgumentParser:
    """Return the parser of a command or subcommand. Raises UsageError if it does not exist."""
    if not words:
        return main_parser()
    parser: argparse.ArgumentParser = command_parser(words[0])
    for word in words[1:]:
        choices = subcommands(parser)
        if word not in choices:
            known = f"choose from {', '.join(choices)}" if choices else "it has none"
            raise UsageError(f"`{parser.prog}` has no subcommand {word!r}: {known}")
        parser = choices[word]
    return parser


@argument("shell", nargs="?", choices=SHELLS, help="the shell to generate the script for")
def run_completion(options: argparse.Namespace) -> None:
    """Print a shell completion script for commands, options, tables and devices.

    Save it where your shell looks for completions:
      bash  ~/.local/share/bash-completion/completions/meshnode
      zsh   _meshnode, in a folder of $fpath
      fish  ~/.config/fish/completions/meshnode.fish

    Tables, devices and conflicts are read from the node's database, or omitted if it is not immediately readable.
    Completion never starts a node or waits for a lock. Regenerate the script after an upgrade.
    """
    if options.shell is None:
        raise UsageError(f"specify a shell: {', '.join(SHELLS)}")
    from argcomplete import shellcode

    sys.stdout.write(shellcode(["meshnode"], shell=options.shell, use_defaults=False))
