"""Storing passphrases in the system keyring, through the optional `keyring` package.

Entries are named by site id, which is unique and not secret.
"""

from __future__ import annotations

from typing import Any

from meshnode.errors import IdentityError, UsageError

SERVICE = "meshnode"


def save_passphrase(entry: str, passphrase: str) -> None:
    """Store a passphrase. Raises UsageError if the package is missing, IdentityError if the keyring fails."""
    keyring = _keyring()
    try:
        keyring.set_password(SERVICE, entry, passphrase)
        stored = keyring.get_password(SERVICE, entry) == passphrase
    except Exception as error:  # backends raise platform-specific errors
        raise _unusable(error) from error
    if not stored:
        raise _unusable("the stored passphrase could not be read back")


def load_passphrase(entry: str) -> str | None:
    """Return the stored passphrase, or None."""
    keyring = _keyring()
    try:
        stored: str | None = keyring.get_password(SERVICE, entry)
    except Exception as error:
        raise _unusable(error) from error
    return stored


def delete_passphrase(entry: str) -> None:
    """Delete the stored passphrase, if any."""
    keyring = _keyring()
    try:
        if keyring.get_password(SERVICE, entry) is not None:
            keyring.delete_password(SERVICE, entry)
    except Exception as error:
        raise _unusable(error) from error


def _keyring() -> Any:
    try:
        import keyring
    except ImportError as error:
        raise UsageError("keyring support is not installed; run `pip install 'meshnode[keyring]'`") from error
    return keyring


def _unusable(why: object) -> IdentityError:
    reason = " ".join(str(why).split()) or type(why).__name__
    return IdentityError(f"cannot use the system keyring ({reason}); unlock or install one, or omit --keyring")
