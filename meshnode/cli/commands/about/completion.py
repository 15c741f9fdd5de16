"""Print a shell completion script for commands, options, tables and members.

Save it where your shell looks for completions:
  bash  ~/.local/share/bash-completion/completions/meshnode
  zsh   _meshnode, in a folder of $fpath
  fish  ~/.config/fish/completions/meshnode.fish

Tables, members and conflicts are read from the node's database, or omitted if it is not immediately readable.
Completion never starts a node or waits for a lock. Regenerate the script after an upgrade.
"""

from __future__ import annotations

import argparse
import sys

from meshnode.errors import UsageError

SHELLS = ("bash", "zsh", "fish")


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("shell", nargs="?", choices=SHELLS, help="the shell to generate the script for")
    parser.add_argument("--words", help=argparse.SUPPRESS)  # called by the scripts to get candidates


def run(options: argparse.Namespace) -> None:
    if options.words is not None:  # a hidden option: the script calls back with, for example, `--words tables`
        from meshnode.cli.completion.words import completion_words

        home = options.home
        if options.app is not None:
            from meshnode.home.app_home import app_home

            home = str(app_home(options.app))
        sys.stdout.write("".join(f"{word}\n" for word in completion_words(options.words, home)))
        return
    if options.shell is None:
        raise UsageError(f"specify a shell: {', '.join(SHELLS)}")
    from meshnode.cli.completion.scripts import script

    sys.stdout.write(script(options.shell))
