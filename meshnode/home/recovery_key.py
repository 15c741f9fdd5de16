"""Reading the recovery key from a key file or from a file of its words (profile §9)."""

from __future__ import annotations

from pathlib import Path

from meshnode.errors import IdentityError
from meshnode.home.key_file import read_key, read_plain_text
from meshnode.home.mnemonic import decode_mnemonic
from meshnode.home.passphrase import Passphrase
from meshnode.model.site import SiteKey
from meshnode.util.file_guard import is_open_database


def read_recovery(path: Path, passphrase: Passphrase) -> SiteKey:
    """Read the recovery key. Raises IdentityError, which never includes the key or its words."""
    if is_open_database(path):  # reading it would drop SQLite's locks
        raise IdentityError(f"{path} is part of the node's open database, not a recovery key")
    text = read_plain_text(path)
    if text is None:  # not plain text, so it can only be a key file
        return read_key(path, passphrase)
    try:
        return SiteKey.from_seed(decode_mnemonic(text))
    except IdentityError as error:
        raise IdentityError(f"{path} holds neither a recovery key nor its words: {error}") from error
