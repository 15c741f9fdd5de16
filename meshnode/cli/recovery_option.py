"""The --recovery option: a recovery key file, which may have its own passphrase (profile §9)."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import TypedDict

from meshnode.cli.passphrase import prompt_hidden, read_descriptor
from meshnode.home.key_file import is_protected, keyring_entry_name
from meshnode.home.passphrase import passphrase_required_error

_FLAG = "--recovery-passphrase-fd"


class Recovery(TypedDict):
    """The keyword arguments that make an operation sign with the recovery key."""

    recovery: str | None
    passphrase: str | None


def add_recovery_flag(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--recovery", metavar="FILE", help="sign with the recovery key; FILE holds the key or its words"
    )
    parser.add_argument(
        _FLAG,
        type=int,
        metavar="N",
        help="read the recovery key's passphrase from this file descriptor (default: prompt)",
    )


def recovery_from_options(options: argparse.Namespace) -> Recovery:
    """Return the key's path and passphrase. The path is absolute because the node may run in another folder."""
    if options.recovery is None:
        return {"recovery": None, "passphrase": None}
    path = Path(options.recovery).expanduser().absolute()
    return {"recovery": str(path), "passphrase": _passphrase(path, options.recovery_passphrase_fd)}


def _passphrase(path: Path, descriptor: int | None) -> str | None:
    """Read the key file's passphrase from a file descriptor or the terminal. Return None if none has to be entered."""
    if not is_protected(path):
        return None
    if descriptor is not None:
        return read_descriptor(descriptor, _FLAG)
    if keyring_entry_name(path) is not None:
        return None  # the keyring has it
    answer = prompt_hidden(f"Passphrase for {path}: ")
    if answer is None:
        raise passphrase_required_error(path, "", _FLAG)
    return answer
