"""Reads the passphrases of the device's keys and of a recovery key, from a file descriptor or a hidden prompt."""

import argparse
import getpass
import signal
import threading
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypedDict

from meshnode.cli.arguments import argument, descriptor, flag, together
from meshnode.cli.prompts import read_line
from meshnode.errors import UsageError, reason_of
from meshnode.home.key_file import is_protected, keyring_entry_name
from meshnode.home.passphrase import Passphrase, passphrase_required_error

_GIVEN = "given_passphrase"  # attribute that caches the Passphrase on the options
_BYTES = 4096  # line limit, above the maximum passphrase length
_RECOVERY_FD = "--recovery-passphrase-fd"

PROTECTION = together(
    flag("--passphrase", "protect the keys with a passphrase, entered twice or read from --passphrase-fd"),
    flag("--encrypt", "encrypt the database with a key derived from the device key"),
)
RECOVERY = together(
    argument("--recovery", metavar="FILE", help="sign with the recovery key; FILE holds the key or its words"),
    descriptor(_RECOVERY_FD, "the recovery key's passphrase"),
)


def passphrase_from_options(options: argparse.Namespace) -> Passphrase:
    """Return the passphrase source for opening or creating the home's keys.

    It is cached, because a command that asks for confirmation opens the home twice but must read the passphrase once.
    """
    given: Passphrase | None = getattr(options, _GIVEN, None)
    if given is None:
        given = _passphrase(options)
        setattr(options, _GIVEN, given)
    return given


def _passphrase(options: argparse.Namespace) -> Passphrase:
    """Choose the source: a descriptor, a new passphrase (--passphrase), or a prompt if the keys are protected."""
    number = options.passphrase_fd
    if number is not None:
        return Passphrase(lambda: read_descriptor(number, "--passphrase-fd"))
    # Not every command has this flag.
    if getattr(options, "passphrase", False):
        return Passphrase(new_passphrase)
    return Passphrase(ask=prompt_hidden)


def read_descriptor(number: int, option: str) -> str:
    try:
        line = read_line(number, _BYTES)
    except (OSError, OverflowError) as error:
        raise UsageError(f"{option} {number}: cannot read the file descriptor: {reason_of(error)}") from error
    if not line.rstrip(b"\r\n"):
        raise UsageError(f"{option} {number}: the passphrase is empty")
    return line.rstrip(b"\r\n").decode("utf-8", "surrogateescape")


def new_passphrase() -> str:
    first = prompt_hidden("New passphrase: ")
    if first is None:
        raise UsageError("no terminal to prompt for a passphrase: use `--passphrase-fd N`")
    if first != prompt_hidden("Repeat passphrase: "):
        raise UsageError("the passphrases do not match; nothing was changed")
    return first


def prompt_hidden(question: str) -> str | None:
    """Prompt without echo. Return None if there is no terminal."""
    with warnings.catch_warnings(), _interruptible():
        warnings.simplefilter("error", getpass.GetPassWarning)  # getpass warns when it would echo
        try:
            return getpass.getpass(question)
        except getpass.GetPassWarning, EOFError, OSError:
            return None


@contextmanager
def _interruptible() -> Iterator[None]:
    """Let Ctrl-C interrupt a prompt even when an event loop handles signals."""
    if threading.current_thread() is not threading.main_thread():  # only the main thread can set a handler
        yield
        return
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)


class Recovery(TypedDict):
    """The keyword arguments that make an operation sign with the recovery key."""

    recovery: str | None
    passphrase: str | None


def recovery_from_options(options: argparse.Namespace) -> Recovery:
    """Return the key's path and passphrase. The path is absolute because the node may run in another folder."""
    if options.recovery is None:
        return {"recovery": None, "passphrase": None}
    path = Path(options.recovery).expanduser().absolute()
    return {"recovery": str(path), "passphrase": _recovery_passphrase(path, options.recovery_passphrase_fd)}


def _recovery_passphrase(path: Path, number: int | None) -> str | None:
    """Read the key file's passphrase from a file descriptor or the terminal. Return None if none has to be entered."""
    if not is_protected(path):
        return None
    if number is not None:
        return read_descriptor(number, _RECOVERY_FD)
    if keyring_entry_name(path) is not None:
        return None  # the keyring has it
    answer = prompt_hidden(f"Passphrase for {path}: ")
    if answer is None:
        raise passphrase_required_error(path, "", _RECOVERY_FD)
    return answer
