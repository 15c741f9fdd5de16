"""The copies that adoption makes of applications' files: where they go, and which have a forgotten row."""

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from meshnode.api.views.common import Values
from meshnode.home import encrypted_sqlite3, file_keys
from meshnode.model.tokens import is_internal
from meshnode.store.sqlite.connection import connect
from meshnode.store.tables.adopted_files import AdoptedFile
from meshnode.store.tables.definition import quote
from meshnode.util.sqlite_uri import sqlite_uri

BACKUPS: Final = "before-adopt"  # the folder in the home


def copies_with_row(home: Path, files: Sequence[AdoptedFile], table: str, key: Values) -> list[str]:
    """Return the copies that have a row with this key, or that cannot be searched for it."""
    names = names_in_files(files, table)
    # An application's file lacks the key columns that the protocol adds.
    plain_key = {column: value for column, value in key.items() if not is_internal(column)}
    copies = sorted(each for each in (home / BACKUPS).glob("*") if not each.name.endswith(("-wal", "-shm")))
    return [str(copy) for copy in copies if any(_may_hold(copy, name, plain_key) for name in names)]


def names_in_files(files: Sequence[AdoptedFile], table: str) -> set[str]:
    """Return the names that a table has in the mesh and, if applications have renamed it, in their files."""
    return {table} | {
        name_in_file
        for file in files
        for name_in_file, name_in_mesh in file.options.renamed.items()
        if name_in_mesh == table
    }


def _may_hold(copy: Path, table: str, key: Values) -> bool:
    """Return whether a copy has the row. Any error except a missing table counts as True."""
    # Unqualified, the name of a missing column would be read as text.
    where = " AND ".join(f"t.{quote(column)} = ?" for column in key)
    select = f"SELECT 1 FROM {quote(table)} AS t WHERE {where}"  # noqa: S608
    uri = sqlite_uri(copy, "ro", immutable=True)
    try:
        with closing(connect(encrypted_sqlite3, uri, file_keys.of_file(copy), uri=True)) as connection:
            return connection.execute(select, list(key.values())).fetchone() is not None
    except sqlite3.Error as error:
        return "no such table" not in str(error)


def unused_path(path: Path, home: Path, now_ms: int) -> Path:
    """Return the path for a new copy of a file."""
    stamp = datetime.fromtimestamp(now_ms / 1000, UTC).strftime("%Y%m%d-%H%M%S-%f")[:-3]
    copy = home / BACKUPS / f"{path.stem}-{stamp}{path.suffix}"
    while copy.exists():  # another backup has the same name and time
        copy = copy.with_stem(copy.stem + "+")
    return copy
