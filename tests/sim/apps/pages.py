"""A table from which the migrations derive rows, and whose values they convert and number.

| The migration to version | Does this                                                                  |
|--------------------------|----------------------------------------------------------------------------|
| 1                        | Inserts a `picture` for each checksum, and makes the pages refer to it     |
| 2                        | Converts `size`, whose last digit counts the conversions. A 0 is unchanged |
| 3                        | Numbers the pages from 0, the default, in an order that differs by file    |

Two pictures differ only in their checksums, which look random.
"""

import hashlib
import itertools
import sqlite3
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from meshnode.api.views.conflicts import ConflictView
from sim.apps.device import Device
from sim.apps.schema import CONVERSION, version_of
from sim.chance import Chance
from sim.watch import EXCUSE

if TYPE_CHECKING:
    from sim.apps.mesh import Mesh

DERIVED, CONVERTED, NUMBERED = 1, 2, 3
SQL: Final = "CREATE TABLE page (id TEXT PRIMARY KEY, checksum TEXT, size INT)"
MIGRATIONS: Final = (
    """CREATE TABLE picture (id INTEGER PRIMARY KEY, checksum TEXT NOT NULL, type TEXT NOT NULL);
    INSERT INTO picture (checksum, type) SELECT checksum, 'image/png' FROM page;
    ALTER TABLE page ADD picture INTEGER REFERENCES picture;
    UPDATE page SET picture = (SELECT id FROM picture WHERE picture.checksum = page.checksum)""",
    "UPDATE page SET size = size + 1 WHERE size > 0",
    """ALTER TABLE page ADD position INTEGER NOT NULL DEFAULT 0;
    UPDATE page SET position = (SELECT count(*) FROM page AS earlier WHERE earlier.rowid < page.rowid)""",
)


class Pages:
    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh
        self._numbers = itertools.count(1)
        self._keys: set[str] = set()
        self._positions = defaultdict[str, set[int]](set)  # that the writers' migrations gave each page
        self._sizes = defaultdict[Device, dict[str, int]](dict)  # each device's last write to each page
        self._missed: dict[Device, set[tuple[str, int]]] = {}  # its writes to pages that it hid during the conversion

    async def write_random(self, device: Device, chance: Chance) -> None:
        await self.write(device, edits=chance.hit(0.5), is_empty=chance.hit(0.25), chance=chance)

    async def write(
        self, device: Device, *, edits: bool = False, is_empty: bool = False, chance: Chance | None = None
    ) -> None:
        """Add a page or edit a size, as the device's release would."""
        number = next(self._numbers)

        def write(db: sqlite3.Connection) -> None:
            size = 0 if is_empty else number * CONVERSION + (version_of(db) >= CONVERTED)
            if edits and (keys := [key for (key,) in db.execute("SELECT id FROM page ORDER BY id")]):
                key = chance.pick(keys) if chance else keys[0]
                db.execute("UPDATE page SET size = ? WHERE id = ?", (size, key))
            else:
                self._keys.add(key := f"p{number:03}")
                _insert(db, key, size)
            self._sizes[device][key] = size
            self._mesh.did(device, "writes a page", f"{key} with size {size}")

        await device.transact(write)

    def migrate(self, device: Device, db: sqlite3.Connection) -> None:
        """Run this table's part of the file's next migration."""
        version = version_of(db)
        db.executescript(MIGRATIONS[version])
        if version + 1 == CONVERTED:
            shown = {key for (key,) in db.execute("SELECT id FROM page")}
            self._missed[device] = {(key, size) for key, size in self._sizes[device].items() if key not in shown}
        if version + 1 == NUMBERED and not device.is_reader:
            for key, position in db.execute("SELECT id, position FROM page"):
                self._positions[key].add(position)

    def was_missed(self, db: sqlite3.Connection, key: str, column: str) -> bool:
        """Return whether a page was hidden when the author of its size migrated (docs/reference/migrations.md).

        A page is hidden while its picture waits for a new id.
        """
        (size,) = db.execute("SELECT size FROM page WHERE id = ?", (key,)).fetchone()
        return column == "size" and any((key, size) in each for each in self._missed.values())

    def problems(self, db: sqlite3.Connection, conflicts: Sequence[ConflictView]) -> Iterator[str]:
        """Judge one device's file and open conflicts after a sync."""
        listed = {(each.key["id"], each.column) for each in conflicts if each.table == "page"}
        # A row's unconverted values are listed one at a time.
        flagged = {each.key["id"] for each in conflicts if each.table == "page" and "not converted" in each.detail}
        yield from (f"{key} is missing" for key in sorted(self._keys - {row[0] for row in read(db)}))
        for key, column in unconverted(db):
            if key in flagged and self.was_missed(db, key, column):
                self._mesh.happened[EXCUSE + "a page was hidden when the author of its size migrated"] += 1
            else:
                yield f"{key} has an unconverted {column}"
        for (key,) in db.execute(f"SELECT id FROM page WHERE size % {CONVERSION} > 1"):
            yield f"the size of {key} was converted twice"
        if version_of(db) >= DERIVED:
            sql = "SELECT page.id FROM page JOIN picture ON picture.id = picture AND picture.checksum <> page.checksum"
            yield from (f"{key} has another page's picture" for (key,) in db.execute(sql))
        for key, position in db.execute("SELECT id, position FROM page") if version_of(db) >= NUMBERED else ():
            if (others := self._positions[key] - {position}) and (key, "position") not in listed:
                yield f"{key} has position {position}, and no conflict with the migrations' {sorted(others)}"


def _insert(db: sqlite3.Connection, key: str, size: int) -> None:
    row = {"id": key, "checksum": hashlib.sha256(key.encode()).hexdigest(), "size": size}
    if version_of(db) >= DERIVED:
        sql = "INSERT INTO picture (checksum, type) VALUES (:checksum, 'image/png')"
        row["picture"] = db.execute(sql, row).lastrowid
    if version_of(db) >= NUMBERED:
        (row["position"],) = db.execute("SELECT count(*) FROM page").fetchone()
    db.execute(f"INSERT INTO page ({', '.join(row)}) VALUES (:{', :'.join(row)})", row)


def read(db: sqlite3.Connection) -> list[tuple[object, ...]]:
    return db.execute("SELECT * FROM page ORDER BY id").fetchall()


def unconverted(db: sqlite3.Connection) -> list[tuple[str, str]]:
    """Return the key and column of each value that lacks one of the file's migrations."""
    tests = {"picture": (DERIVED, "picture IS NULL"), "size": (CONVERTED, f"size > 0 AND size % {CONVERSION} = 0")}
    due = {column: test for column, (version, test) in tests.items() if version_of(db) >= version}
    return [(key, column) for column, test in due.items() for (key,) in db.execute(f"SELECT id FROM page WHERE {test}")]
