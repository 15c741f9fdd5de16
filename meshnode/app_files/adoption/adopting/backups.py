"""The copies of an application's file that are made before the node changes it."""

from pathlib import Path

from meshnode.app_files.adoption.state.session import Host
from meshnode.app_files.sqlite import app_file
from meshnode.errors import StoreError
from meshnode.home import encrypted_sqlite3, file_keys
from meshnode.home.database_file import create_private
from meshnode.mesh.retention.adoption_copies import BACKUPS, unused_path
from meshnode.store.sqlite.connection import copy_pages
from meshnode.store.sqlite.database import BUSY_MS


def back_up(host: Host, path: Path, home: Path, now_ms: int) -> Path:
    """Copy the file into a folder of the home that only this user can read, and return the copy's path."""
    folder, copy = home / BACKUPS, unused_path(path, home, now_ms)
    key = file_keys.of_file(path)
    try:
        folder.mkdir(mode=0o700, exist_ok=True)
        create_private(copy)
        with app_file.open_file(path, BUSY_MS / 1000) as db:
            copy_pages(encrypted_sqlite3, db, copy, key, lambda done, total: host.progress("copying", done, total))
    except BaseException as error:
        copy.unlink(missing_ok=True)
        if isinstance(error, OSError):
            raise StoreError(f"cannot back up {path} in {folder}: {error.strerror}") from error
        raise
    return copy
