"""The recovery key as verbs are given it: a file, which may be under a passphrase of its own (profile §9)."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import TypedDict

from meshnode.cli.passphrase import prompt_hidden, read_descriptor
from meshnode.home.key_file import is_protected, keyring_entry_name
from meshnode.home.passphrase import passphrase_required_error

_FLAG = "--recovery-passphrase-fd"


class Recovery(TypedDict):
    """By which file the recovery key signs, as the operations take it."""

    recovery: str | None
    passphrase: str | None


def add_recovery_flag(parser: argparse.ArgumentParser) -> None:
    """The flag by which the recovery key signs instead of this device's own key."""
    parser.add_argument(
        "--recovery", metavar="FILE", help="sign with the recovery key instead: its file, or one with its words"
    )
    parser.add_argument(
        _FLAG,
        type=int,
        metavar="N",
        help="open descriptor on which the passphrase of that file is read (default: ask at the terminal)",
    )


def recovery_from_options(options: argparse.Namespace) -> Recovery:
    """The file, named so that a node which runs in another folder finds it, and what it is under, if anything."""
    if options.recovery is None:
        return {"recovery": None, "passphrase": None}
    path = Path(options.recovery).expanduser().absolute()
    return {"recovery": str(path), "passphrase": _passphrase(path, options.recovery_passphrase_fd)}


def _passphrase(path: Path, descriptor: int | None) -> str | None:
    if not is_protected(path):
        return None
    if descriptor is not None:
        return read_descriptor(descriptor, _FLAG)
    if keyring_entry_name(path) is not None:
        return None  # the keyring has it
    answer = prompt_hidden(f"Passphrase of {path}: ")
    if answer is None:
        raise passphrase_required_error(path, "", _FLAG)
    return answer
