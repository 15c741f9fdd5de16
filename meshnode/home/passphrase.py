"""Obtaining a home's passphrase from the caller, a prompt, or the system keyring, whose entries are named by site id.

It never appears in a command line, setting, log, error or file.
"""

import unicodedata
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from meshnode.errors import ErrorText, IdentityError, LockedError, MeshError, UsageError

Ask = Callable[[str], str | None]
"""Prompts the user and returns the answer, or None if prompting is not possible."""
Unseal = Callable[[bytes], bytes | None]
"""Decrypts with a passphrase, returning None if it is wrong."""

_BYTES = 1024  # maximum passphrase length

SERVICE = "meshnode"


def nobody(_question: str) -> None:
    """Decline to prompt. This is the default `Ask`."""


class Passphrase:
    """The source of the passphrase that protects a home's keys.

    `say` is the passphrase, or a function that returns it when first needed. Without it, the system keyring is tried,
    and then `ask` is called with a prompt and returns the passphrase or None.
    """

    __slots__ = ("_ask", "_cached", "_source")

    def __init__(self, say: str | Callable[[], str] | None = None, ask: Ask = nobody) -> None:
        self._source = say
        self._ask = ask
        self._cached: bytes | None = None  # cached after first use

    def __repr__(self) -> str:
        return "Passphrase(…)"

    @property
    def may_ask(self) -> bool:
        """Whether getting the passphrase may prompt the user, which must happen on the terminal's thread."""
        return self._cached is None and (self._ask is not nobody or callable(self._source))

    def said(self) -> bytes | None:
        """Return the passphrase for new keys, or None if they are to be unprotected."""
        if self._cached is None and self._source is not None:
            self._cached = normalize_passphrase(self._source if isinstance(self._source, str) else self._source())
        return self._cached

    def forget(self) -> None:
        """Discard the passphrase, so that new keys are unprotected."""
        self._cached = self._source = None

    def become(self, passphrase: bytes) -> None:
        """Use this passphrase for new keys."""
        self._cached = passphrase

    def open(self, path: Path, unseal: Unseal, entry: str | None) -> bytes:
        """Get the passphrase for `path` and return `unseal(passphrase)`. `entry` names its keyring entry, if any.

        Raises LockedError if no passphrase is available, and IdentityError if it is wrong.
        """
        known = self.said()
        if known is not None:
            plaintext = unseal(known)
            # A passphrase from the caller must be right. One that is cached from another file need not be.
            if plaintext is not None or self._source is not None:
                return self._accept(path, plaintext, known)
        stored, problem = _from_keyring(entry) if entry is not None else (None, "")
        plaintext = None if stored is None else unseal(stored)
        if stored is not None and plaintext is not None:
            return self._accept(path, plaintext, stored)
        answer = self._ask(f"Passphrase of {path}: ")
        if answer is None:
            raise passphrase_required_error(
                path, problem, "--passphrase-fd", " (in Python, `Home(folder, passphrase=…)`)"
            )
        passphrase = normalize_passphrase(answer)
        return self._accept(path, unseal(passphrase), passphrase)

    def _accept(self, path: Path, plaintext: bytes | None, passphrase: bytes) -> bytes:
        if plaintext is None:
            raise IdentityError(f"wrong passphrase for {path}; try again", text=ErrorText.CANNOT_UNLOCK)
        self._cached = passphrase
        return plaintext


def passphrase_required_error(path: Path, problem: str, flag: str, otherwise: str = "") -> LockedError:
    """Build the error for a protected file when prompting is not possible.

    `problem` says why the keyring did not help, and `otherwise` names an alternative to `flag`. Both may be empty.
    """
    return LockedError(
        f"{path} needs a passphrase{problem}; run this in a terminal, or pass `{flag} N` to read it from an open file "
        f"descriptor{otherwise}"
    )


def normalize_passphrase(text: str) -> bytes:
    """Encode a passphrase as NFC UTF-8, so that it matches however its accents were typed."""
    data = unicodedata.normalize("NFC", text).encode("utf-8", "surrogateescape")
    if not 0 < len(data) <= _BYTES:
        raise UsageError(f"a passphrase must have 1 to {_BYTES} bytes, got {len(data)}")
    return data


def _from_keyring(entry: str) -> tuple[bytes | None, str]:
    """Return the stored passphrase, or None and a reason. A failure is not fatal: the user can still type it.

    The reason continues the error "PATH needs a passphrase", which is raised if there is no way to prompt.
    """
    try:
        stored = load_passphrase(entry)
    except MeshError as error:
        return None, f" ({error})"
    if stored is None:
        return None, " that the system keyring no longer has"
    return normalize_passphrase(stored), ""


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
