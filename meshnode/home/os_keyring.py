"""Storing passphrases in the system keyring, through the optional `keyring` package.

Entries are named by site id, which is unique and not secret.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from meshnode.errors import IdentityError, UsageError

SERVICE = "meshnode"


def save_passphrase(entry: str, passphrase: str) -> None:
    """Store a passphrase. Raises UsageError if the package is missing, IdentityError if the keyring fails."""
    with _keyring() as keyring:
        keyring.set_password(SERVICE, entry, passphrase)
        stored = keyring.get_password(SERVICE, entry) == passphrase
    if not stored:
        raise _unusable("the stored passphrase could not be read back")


def load_passphrase(entry: str) -> str | None:
    with _keyring() as keyring:
        stored: str | None = keyring.get_password(SERVICE, entry)
    return stored


def delete_passphrase(entry: str) -> None:
    with _keyring() as keyring:
        if keyring.get_password(SERVICE, entry) is not None:
            keyring.delete_password(SERVICE, entry)


@contextmanager
def _keyring() -> Iterator[Any]:
    try:
        import keyring
    except ImportError as error:
        raise UsageError("keyring support is not installed; run `pip install 'meshnode[keyring]'`") from error
    try:
        yield keyring
    except Exception as error:  # backends raise platform-specific errors
        raise _unusable(error) from error


def _unusable(why: object) -> IdentityError:
    reason = " ".join(str(why).split()) or type(why).__name__
    return IdentityError(f"cannot use the system keyring ({reason}); unlock or install one, or omit --keyring")
