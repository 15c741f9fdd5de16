"""Key files of mode 0600: a COSE_Key, or PKCS#8 encrypted with a passphrase (protocol §3).

An encrypted key may start with a line that names the system keyring entry for its passphrase.
"""

import secrets
from pathlib import Path
from typing import TYPE_CHECKING

from meshnode.codec import pkcs8
from meshnode.errors import CodecError, IdentityError, NotFoundError
from meshnode.home.passphrase import Passphrase
from meshnode.util.private_files import read_private, write_private

if TYPE_CHECKING:  # read-only commands do not load libsodium
    from meshnode.model.site import SiteKey

_KEY_FILE_BYTES = 4096  # read limit, in case the path is a device or the wrong file
_KEYRING_PREFIX = b"Passphrase kept by the keyring as: "


def read_key(path: Path, passphrase: Passphrase) -> SiteKey:
    """Read a key file. Raises IdentityError, which never includes the file's contents."""
    from meshnode.codec.ed25519 import private_from_cose
    from meshnode.model.site import SiteKey

    data = _read(path)
    try:
        if not pkcs8.is_sealed(data):
            return SiteKey.from_seed(private_from_cose(data))
        return SiteKey.from_seed(passphrase.open(path, lambda secret: pkcs8.open_seed(data, secret), _entry(data)))
    except CodecError as error:
        raise IdentityError(
            f"{path} is not a device key: restore it from a backup (`meshnode restore FILE`)"
        ) from error


def write_key(path: Path, seed: bytes, passphrase: bytes | None, entry: str | None = None) -> None:
    """Write a key file, encrypted if a passphrase is given. `entry` names the passphrase's keyring entry."""
    from meshnode.codec.ed25519 import private_to_cose

    if passphrase is None:
        write_private(path, private_to_cose(seed))
        return
    salt, iv = secrets.token_bytes(pkcs8.SALT_BYTES), secrets.token_bytes(pkcs8.IV_BYTES)
    header = b"" if entry is None else _KEYRING_PREFIX + entry.encode() + b"\n"
    write_private(path, header + pkcs8.seal_seed(seed, passphrase, salt=salt, iv=iv))


def read_plain_text(path: Path) -> str | None:
    """Return the file's contents if they are plain text, or None if they may be a key."""
    data = _read(path)
    return data.decode("ascii") if data.isascii() and not pkcs8.is_sealed(data) else None


def is_protected(path: Path) -> bool:
    return pkcs8.is_sealed(_read(path))


def keyring_entry_name(path: Path) -> str | None:
    return _entry(_read(path))


def _entry(data: bytes) -> str | None:
    first, _, _ = data.partition(b"\n")
    return first[len(_KEYRING_PREFIX) :].decode("ascii", "replace") if first.startswith(_KEYRING_PREFIX) else None


def _read(path: Path) -> bytes:
    try:
        return read_private(path, _KEY_FILE_BYTES)
    except NotFoundError as error:
        raise IdentityError(
            f"the key file {path} is missing: restore it from a backup (`meshnode restore FILE`)"
        ) from error
