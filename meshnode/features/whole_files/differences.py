"""Find the tables in which small versions of a file differ, to help a user choose. Sync never depends on this."""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import Final

from meshnode.codec.digest import Digest
from meshnode.errors import MeshError
from meshnode.features.whole_files import pages, snapshots, version_table
from meshnode.features.whole_files.versions import Graph, Version
from meshnode.limits import MIB
from meshnode.store.sqlite.database import Tx, read_text
from meshnode.store.tables.definition import quote

_MAX_BYTES: Final = 32 * MIB  # of all versions together, since each is read into memory
_MAX_STEPS: Final = 100_000_000  # of SQLite's virtual machine per query, in case a peer's file has a cycle of pages


@dataclass(frozen=True)
class _Source:
    """A version's content, which is read only if its digest is not in the cache."""

    digest: str
    read: Callable[[], Iterator[bytes]] = field(compare=False)


def differing_tables(tx: Tx, graph: Graph, versions: Sequence[Version]) -> list[str]:
    """Return the tables whose rows or definitions differ, or none if that cannot be found cheaply."""
    if sum(each.record.content.size for each in versions) > _MAX_BYTES:
        return []
    found = []
    for version in versions:
        chain = graph.chain_of(version, stored=True)
        tables = _table_digests(_Source(version.digest, partial(version_table.chunks_of, tx, chain))) if chain else None
        if tables is None:
            return []
        found.append(tables)
    return sorted(name for name in set().union(*found) if len({each.get(name) for each in found}) > 1)


@lru_cache(maxsize=16)  # the dashboard lists a conflict again and again
def _table_digests(source: _Source) -> dict[str, bytes] | None:
    """Hash each table of a version, or return None if it cannot be read."""
    try:
        image = bytearray().join(source.read())
        image[pages.JOURNAL_MODE] = b"\1\1"  # a database in memory cannot be in WAL mode
        with closing(sqlite3.connect(":memory:")) as db:
            db.deserialize(image)
            db.text_factory = read_text
            db.execute("PRAGMA trusted_schema = OFF")
            db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, _MAX_BYTES)
            db.set_progress_handler(lambda: True, _MAX_STEPS)
            shadows = {name for (name,) in db.execute("SELECT name FROM pragma_table_list WHERE type = 'shadow'")}
            digests = defaultdict[str, bytes](bytes)
            for name in snapshots.stored_tables(db):  # a shadow table is named after its virtual table
                digests[name.rpartition("_")[0] if name in shadows else name] += _table_digest(db, name)
            return digests
    except (MeshError, sqlite3.Error):
        return None


def _table_digest(db: sqlite3.Connection, name: str) -> bytes:
    # Generated columns are left out: they add nothing, and could run any computation that a peer has written.
    columns = [each for (each,) in db.execute("SELECT name FROM pragma_table_info(?)", (name,))]
    digest = Digest()
    digest.update(ascii(columns).encode())
    for row in snapshots.with_stand_ins(db, f"SELECT {', '.join(map(quote, map(str, columns)))} FROM {quote(name)}"):  # noqa: S608
        digest.update(ascii(row).encode())
    return digest.value()
