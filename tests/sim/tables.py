"""The simulated application's tables, and template databases that are built once and copied for each run."""

import sqlite3
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any

from support.mesh_context import START_MS
from support.records import FOUNDER, MESH_ID, founding, site_key, vouch

from meshnode.engine.core import ancestry_periods
from meshnode.engine.core.environment import Environment
from meshnode.engine.members.membership import add_records
from meshnode.engine.schema.registry import TableSpec
from meshnode.runtime.engine import Engine
from meshnode.store.sqlite.database import Database

PAGE_BYTES = 1024  # small, because copying pages dominates the cost of a commit
MEMORY = Path("/dev/shm")  # used if it exists
NOTES = TableSpec("main", "notes", {"id": "TEXT"}, {"title": "TEXT", "n": "INTEGER"})
LATE = TableSpec("main", "late", {"id": "TEXT"}, {"title": "TEXT"})
EXTRA = "extra"  # the column that `notes` gains in the middle of a run


@dataclass(frozen=True, slots=True)
class Plain:
    """A table for the reference model, with a text key `id` and columns that accept any value."""

    columns: tuple[str, ...]

    def resolves(self, key: Mapping[str, Any]) -> bool:
        """Return whether `key` is valid for the table."""
        return key.keys() == {"id"} and isinstance(key["id"], str)

    def takes(self, _column: str, _value: Any) -> bool:
        """Accept every value."""
        return True

    def shown(self, _key: Mapping[str, Any], values: Mapping[str, Any]) -> tuple[Any, ...]:
        """Return the row's values, with None for columns that were never written."""
        return tuple(values.get(name) for name in self.columns)


SHAPES = {NOTES.name: Plain(("extra", "n", "title")), LATE.name: Plain(("title",))}


def memory_folder() -> tempfile.TemporaryDirectory[str]:
    """Create a temporary folder, in memory if the platform allows."""
    return tempfile.TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None, prefix="meshnode-sim-")


def first_records(numbers: Sequence[int]) -> list[bytes]:
    """Return the records by which the first site creates the mesh and vouches for the others."""
    first = site_key(numbers[0])
    return [*founding(first), *(vouch(first, site_key(number), 2 + number) for number in numbers[1:])]


@lru_cache(maxsize=256)
def database(number: int, members: tuple[int, ...]) -> bytes:
    """Return a node's initial database, with the `notes` table. `members` is empty for a late joiner."""
    return _database(number, first_records(members) if members else [])


def _database(number: int, records: Sequence[bytes]) -> bytes:
    with memory_folder() as folder:
        path = Path(folder) / "node.db"
        with closing(sqlite3.connect(path)) as connection:
            connection.execute(f"PRAGMA page_size = {PAGE_BYTES}")
            connection.execute("VACUUM")
        database = Database(path, sqlite=sqlite3)
        database._connection.execute("PRAGMA synchronous = OFF")
        engine = Engine.create(
            database,
            Environment(lambda: START_MS, bytes, sqlite3),
            key=site_key(number),
            mesh_id=MESH_ID,
            founder_public_key=FOUNDER.public_key,
            incarnation=bytes([number]) * 16,
        )
        engine.context.transact(lambda tx: add_records(engine.context, tx, records, peer=None))
        engine.context.transact(lambda tx: ancestry_periods.announce(engine.context, tx))
        engine.register_table(NOTES)
        engine.close()
        return path.read_bytes()
