"""Encrypt the file of an app that attaches to an encrypted home. This code blocks."""

from pathlib import Path

from meshnode.errors import ConfigError, StoreError
from meshnode.home import file_keys
from meshnode.home.database_file import DatabaseFile, attached_database, database_of, file_key, is_encrypted
from meshnode.home.directory import Home
from meshnode.recovery.backup.encryption import encrypt_in_place


def prepare_file(path: Path, home: Home) -> DatabaseFile:
    """Return the app's file with its key, after encrypting a plain one. Raises LockedError without the passphrase."""
    key = file_key(database_of(home)) if _is_known_to_be_encrypted(home) else None
    if key and file_keys.is_plain(path):
        encrypt_in_place(path, key)
    return attached_database(path, key)


def _is_known_to_be_encrypted(home: Home) -> bool:
    try:
        return is_encrypted(home.database_path)
    except OSError, ConfigError, StoreError:
        return False  # a sandbox may allow only the control socket; `Projection` then refuses encrypted rows
