"""Replace a plain database with an encrypted one. A kill leaves one or the other, whole."""

import logging
import sqlite3
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from meshnode.errors import BusyError
from meshnode.home.database_file import create_private
from meshnode.home.output_file import database_files
from meshnode.mesh.retention.space_queries import pin_rowids, unpin_one
from meshnode.store.sqlite.connection import connect, map_sqlite_error
from meshnode.store.sqlite.database import Tx, no_fault, open_connection
from meshnode.store.sqlite.sqlcipher import key_literal, sqlcipher
from meshnode.util.disk_sync import replace_file
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.private_files import sync_folder
from meshnode.util.sqlite_uri import sqlite_uri

DRAFTS: Final = ".*.encrypting*"  # the temporary files, which the next attempt removes

logger = logging.getLogger("meshnode.store")

type Definition = Callable[[sqlite3.Connection], object]


def encrypt_in_place(path: Path, key: bytes, definitions: Iterable[Definition] = ()) -> None:
    """Encrypt a database. `definitions` give a connection the collations and functions that its schema needs.

    Raises BusyError if the file is open, and otherwise StoreError. It is unchanged then.
    """
    path = path.resolve()
    draft = path.with_name(f".{path.name}.encrypting")
    try:
        _remove(draft)
        _leave_wal_mode(path)
        log_event(logger, logging.WARNING, LogEvent.ENCRYPTING, database=str(path), bytes=path.stat().st_size)
        create_private(draft)
        _export(path, draft, key, definitions)
        with closing(open_connection(sqlcipher(), str(draft), key)) as encrypted:
            _unpin_rowids(encrypted)
            encrypted.execute("PRAGMA journal_mode = WAL")
        replace_file(draft, path)
        sync_folder(path.parent)
    except (sqlite3.Error, sqlcipher().Error, OSError) as error:
        raise map_sqlite_error(path, f"cannot encrypt the database {path}", error) from error
    finally:
        _remove(draft)


def _leave_wal_mode(path: Path) -> None:
    """Move the WAL's content into the file. SQLite refuses while any other connection, which would lose it, is open."""
    with closing(connect(sqlite3, sqlite_uri(path, "rw"), None, uri=True)) as plain:
        try:
            plain.execute("PRAGMA journal_mode = DELETE")
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY:
                raise
            raise BusyError(f"cannot encrypt {path} while it is open: close its connections first") from error


def _export(path: Path, draft: Path, key: bytes, definitions: Iterable[Definition]) -> None:
    with closing(open_connection(sqlcipher(), str(path), None)) as plain:
        for define in definitions:
            define(plain)
        plain.execute(f"ATTACH ? AS draft KEY {key_literal(key)}", (str(draft),))
        _copy_pragma(plain, "auto_vacuum")
        plain.execute("BEGIN IMMEDIATE")  # the plain file never keeps the indexes that pin its rowids
        pin_rowids(Tx(plain, no_fault))
        plain.execute("SELECT sqlcipher_export('draft')").fetchall()
        _unpin_rowids(plain)
        _copy_pragma(plain, "user_version")
        _copy_pragma(plain, "application_id")
        plain.execute("COMMIT")


def _copy_pragma(plain: Any, name: str) -> None:
    ((value,),) = plain.execute(f"PRAGMA main.{name}").fetchall()
    plain.execute(f"PRAGMA draft.{name} = {int(value)}")


def _unpin_rowids(connection: Any) -> None:
    while unpin_one(Tx(connection, no_fault)):
        pass


def _remove(path: Path) -> None:
    for each in database_files(path):
        each.unlink(missing_ok=True)
