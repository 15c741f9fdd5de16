"""Search the rows on this device for attachments, before one that no event refers to is removed.

Local tables and columns have no events, so only their rows tell what they need. Every cell is searched, in the node's
database, the adopted files and those of attached applications. Text that merely contains an attachment counts too.
"""

import asyncio
import threading
from collections.abc import Collection
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from meshnode.errors import MeshError, reason_of
from meshnode.home import attached_files, file_keys
from meshnode.home.database_file import DatabaseFile, application_database, attached_database, is_encrypted
from meshnode.model.blobs import ATTACHMENT_PREFIX, Blob, attachments_in
from meshnode.runtime.storage import Storage
from meshnode.store.sqlite import migrations
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files
from meshnode.store.tables.definition import quote

_STORED_TABLES: Final = "SELECT name FROM main.sqlite_master WHERE type = 'table' AND rootpage"
_INDEX_TABLES: Final = "SELECT name FROM pragma_table_list WHERE type = 'shadow'"
_NOTES: Final = "meshnode_notes"  # the keys of an adopted file's changed rows


@dataclass(slots=True)
class Found:
    attachments: set[Blob] = field(default_factory=set)
    problem: str = ""  # why a database could not be searched


async def search(storage: Storage, home: Path, *, without: Collection[str] = ()) -> Found:
    """Search all tables, or all but those named in `without` and the full-text indexes, which copy their text."""
    files = await storage.read(lambda tx: adopted_files.read_all(tx, released=True))
    cancelled = threading.Event()

    def run() -> Found:
        try:
            databases = storage.file, *_application_files(home, files)
        except OSError as error:
            return Found(problem=f"{error.filename}: {reason_of(error)}")
        except MeshError as error:
            return Found(problem=str(error))
        found = Found()
        for database in databases:
            try:
                found.attachments |= _search_database(database, without, cancelled)
            except MeshError as error:
                found.problem = str(error)
        return found

    try:
        return await asyncio.to_thread(run)
    finally:
        cancelled.set()  # a node that closes must not wait for a long search


def _application_files(home: Path, adopted: list[adopted_files.AdoptedFile]) -> list[DatabaseFile]:
    """List the files to search. A file that syncs is listed even if it is missing, since its drive may return."""
    attached, key = filter(Path.exists, attached_files.read_all(home)), file_keys.at(home)
    files = [attached_database(path, key if is_encrypted(path) else None) for path in attached]
    for each in adopted:
        path = home / each.path
        if path.exists() or not each.state.released:
            files.append(application_database(path, each.stand_ins))
    return files


def _search_database(database: DatabaseFile, without: Collection[str], cancelled: threading.Event) -> set[Blob]:
    # A read-only connection that closes last would leave a WAL beside an application's file.
    with closing(database.reader(mode="rw")) as reader, reader.snapshot() as tx, tx.interrupting(cancelled.is_set):
        tables = set(_names(tx, _STORED_TABLES)) - migrations.OWN - {_NOTES}
        if without:
            tables -= {*without, *_names(tx, _INDEX_TABLES)}
        return {blob for table in tables for blob in _search_table(tx, table)}


def _search_table(tx: Tx, table: str) -> set[Blob]:
    columns = [quote(name) for name in _names(tx, "SELECT name FROM pragma_table_info(?, 'main')", table)]
    tests = {column: f"WHEN instr({column}, '{ATTACHMENT_PREFIX}')" for column in columns}
    cells = ", ".join(f"CASE {test} THEN {column} END" for column, test in tests.items())
    any_cell = " ".join(f"{test} THEN 1" for test in tests.values())  # a chain of ORs would nest too deeply
    sql = f"SELECT {cells} FROM main.{quote(table)} NOT INDEXED WHERE CASE {any_cell} END"  # noqa: S608
    found: set[Blob] = set()
    for row in tx.execute(sql):
        for cell in filter(None, row):
            found |= attachments_in(cell.encode() if isinstance(cell, str) else cell)
    return found


def _names(tx: Tx, query: str, *parameters: str) -> list[str]:
    """Return the names that a query lists, except those that are not UTF-8, which Python cannot use in SQL."""
    return [name for (name,) in tx.execute(query, parameters) if isinstance(name, str)]
