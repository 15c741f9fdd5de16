"""The record that a file keeps of its application's migration blocks, which `migrations/blocks.py` describes.

It is in the file, and not in the store, so that a power failure or a restored backup sets it back with the schema.
"""

import sqlite3
from enum import StrEnum
from typing import Final

import msgspec

from meshnode.app_files.sqlite.app_file import rows_if_present
from meshnode.errors import StoreError
from meshnode.store.tables.adopted_files import LocalName

type Copies = dict[str, dict[str, LocalName]]  # origins by folded table and column, which is "" for a whole table

TABLE: Final = "meshnode_migration"


class Phase(StrEnum):
    """What the blocks since the last capture have left in the file."""

    CURRENT = "current"  # nothing
    UNFINISHED = "unfinished"  # part of a migration, which must not be published
    FINISHED = "finished"  # a whole migration, which the node has yet to sign


class Shape(msgspec.Struct, frozen=True):
    """What a migration can change in a file without leaving a note."""

    schema: int  # a checksum
    ledger: bytes  # a hash of the ledgers and `user_version`
    tables: dict[str, tuple[int, int]]  # each table's row in `sqlite_master` and root page, which a rebuild changes
    user_version: int = 0  # `ledger` cannot tell 0 from the declared version, which it substitutes for 0


class OpenBlock(msgspec.Struct, frozen=True):
    """A block that is running or was killed."""

    version: int | None  # the one that it migrates to
    last_note: int  # the notes after this one are its own
    before: Shape


class MigrationRecord(msgspec.Struct, omit_defaults=True):
    """The fields after `phase` describe all the blocks since the last capture."""

    version: int | None = None  # as the application has declared it
    dangling: dict[str, dict[str, int]] = {}  # how many rows lacked their parent at the last check, by both tables
    accepts: int | None = None  # as the release with that version has declared it
    open: OpenBlock | None = None
    phase: Phase = Phase.CURRENT
    converts: bool = False  # the schema, ledger or version has changed, so updates and deletes are a migration's
    created: list[str] = []  # the tables that are new
    rebuilt: list[str] = []  # those that were written without triggers, so that only a scan finds the changes
    has_failed: bool = False  # some block has changed the file without completing
    failed_version: int = 0  # the highest that such a block declared
    images: dict[str, list[bytes]] = {}  # the rows that it inserted, by table, in MessagePack
    copies: Copies = {}  # the tables and columns that blocks have filled from local data


def read(db: sqlite3.Connection) -> MigrationRecord | None:
    """Return the record, or None if the file does not declare its migrations. Raises StoreError if it is damaged."""
    try:
        return None if (text := read_text(db)) == "" else msgspec.json.decode(text, type=MigrationRecord)
    except (msgspec.DecodeError, TypeError) as error:
        raise StoreError(f"the table {TABLE} is damaged ({error}): drop it, and start the application") from error


def read_text(db: sqlite3.Connection) -> str:
    """Return the record as it is stored, or an empty string."""
    return next((text for (text,) in rows_if_present(db, "SELECT record FROM main.meshnode_migration")), "")


def write(db: sqlite3.Connection, record: MigrationRecord) -> None:
    """Replace the record. Needs the write lock."""
    write_text(db, msgspec.json.encode(record).decode())


def write_text(db: sqlite3.Connection, text: str) -> None:
    """Replace the record. On an application's connection, this must leave `last_insert_rowid()` as it is."""
    db.execute("CREATE TABLE IF NOT EXISTS main.meshnode_migration (id INTEGER PRIMARY KEY, record TEXT)")
    # The semicolon keeps sqlite3 from beginning a transaction.
    sql = ";INSERT INTO main.meshnode_migration VALUES (1, ?) ON CONFLICT (id) DO UPDATE SET record = excluded.record"
    db.execute(sql, (text,))
