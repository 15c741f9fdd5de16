"""Rows that every installation's migrations insert, what users do to them, and what must be left after a sync.

A label's name is UNIQUE, and a lane has no unique value. Both have an automatic id and a creation time. Users never
change `kind`, by which the oracle recognizes a row.
"""

import itertools
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from meshnode.api.views.conflicts import ConflictView
from sim.apps.device import Device
from sim.chance import Chance

if TYPE_CHECKING:
    from sim.apps.mesh import Mesh

PARENTS: Final = ("lane", "label")
TABLES: Final = (*PARENTS, "card")
FIRST_KINDS: Final = ("todo", "doing", "done")
LATER_KIND: Final = "archive"  # the first migration adds it


def _inserts(*kinds: str) -> str:
    rows = ", ".join(f"('{kind}', '{kind.title()}', datetime(julianday()))" for kind in kinds)
    return "; ".join(f"INSERT INTO {table} (kind, name, created_at) VALUES {rows}" for table in PARENTS)


SQL: Final = f"""
CREATE TABLE lane (id INTEGER PRIMARY KEY, kind TEXT, name TEXT NOT NULL, created_at TEXT);
CREATE TABLE label (id INTEGER PRIMARY KEY, kind TEXT, name TEXT NOT NULL UNIQUE, created_at TEXT);
CREATE TABLE card (
    id INTEGER PRIMARY KEY, title TEXT,
    lane INTEGER REFERENCES lane ON DELETE CASCADE, label INTEGER REFERENCES label ON DELETE CASCADE);
{_inserts(*FIRST_KINDS)}"""

MIGRATIONS: Final = (
    _inserts(LATER_KIND),
    "ALTER TABLE lane ADD color TEXT NOT NULL DEFAULT 'gray'",
    "CREATE TABLE new_label (id INTEGER PRIMARY KEY, kind TEXT, name TEXT NOT NULL UNIQUE, created_at TEXT);"
    " INSERT INTO new_label SELECT * FROM label; DROP TABLE label; ALTER TABLE new_label RENAME TO label",
)

# An upgrade begins and ends with these two commits. No other device may see the state between them.
BEGIN_UPGRADE: Final = "UPDATE lane SET kind = upper(kind)"
END_UPGRADE: Final = "UPDATE lane SET kind = lower(kind) WHERE kind != lower(kind)"


@dataclass
class Changes:
    """What the users have done to one starter row."""

    devices: set[str] = field(default_factory=set)
    names: set[str] = field(default_factory=set)  # that a user chose, and that no user saw and replaced
    cards: set[str] = field(default_factory=set)  # the titles of its children, likewise
    is_renamed: bool = False
    deleted_by: set[str] = field(default_factory=set)


class StarterRows:
    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh
        self._changes = defaultdict[tuple[str, str], Changes](Changes)  # by table and kind
        self._numbers = itertools.count(1)

    async def change_random(self, device: Device, chance: Chance) -> None:
        action = chance.pick(("rename", "rename", "add card", "add card", "delete"))
        await self.change(device, action, chance.pick(PARENTS), chance.pick((*FIRST_KINDS, LATER_KIND)))

    async def change(self, device: Device, action: str, table: str, kind: str) -> None:
        """Do "rename", "add card" or "delete", if the device shows the row."""
        changes, text = self._changes[table, kind], f"<{next(self._numbers)}>"

        def write(db: sqlite3.Connection) -> None:
            row = db.execute(f"SELECT id, name FROM {table} WHERE lower(kind) = ?", (kind,)).fetchone()
            if row is None:
                return
            key, name = row
            if action == "rename":
                db.execute(f"UPDATE {table} SET name = ? WHERE id = ?", (text, key))
                changes.names = changes.names - {name} | {text}
                changes.is_renamed = True
            elif action == "add card":
                db.execute(f"INSERT INTO card (title, {table}) VALUES (?, ?)", (text, key))
                changes.cards.add(text)
            else:
                changes.cards -= _cards(db, table, kind)
                db.execute(f"DELETE FROM {table} WHERE id = ?", (key,))
                changes.names.discard(name)
                changes.deleted_by.add(device.name)
            changes.devices.add(device.name)
            self._mesh.did(device, "changes a starter row", f"{table}[{key}] ({kind}): {action} {text}")

        await device.transact(write)

    def problems(self, db: sqlite3.Connection, conflicts: Sequence[ConflictView]) -> Iterator[str]:
        """Judge one device's file and open conflicts after a sync."""
        conflicts = [each for each in conflicts if each.table in TABLES]
        listed = repr([(each.ours.value, each.theirs.value) for each in conflicts])
        kinds = (*FIRST_KINDS, LATER_KIND) if self._mesh.newest_version else FIRST_KINDS
        for table, kind in itertools.product(PARENTS, kinds):
            names = [name for (name,) in db.execute(f"SELECT name FROM {table} WHERE kind = ?", (kind,))]
            for problem in _row_problems(self._changes[table, kind], names, _cards(db, table, kind), listed):
                yield f"the {table} {kind} {problem}"
        titles = Counter(title for (title,) in db.execute("SELECT title FROM card"))
        yield from (f"the card {title} exists {count} times" for title, count in titles.items() if count > 1)
        contested = {table for (table, _), changes in self._changes.items() if len(changes.devices) > 1}
        for each in conflicts:
            if each.table not in contested and not (each.table == "card" and contested):
                yield f"no two users explain the {each.kind} conflict on {each.table}{each.key}: {listed:.300}"


def _row_problems(changes: Changes, names: list[str], cards: set[str], listed: str) -> Iterator[str]:
    """`names` and `cards` are what the file shows of the row, and `listed` has the values in its open conflicts."""
    if len(names) > 1 or not (names or changes.deleted_by):
        yield f"exists {len(names)} times: {names}"
    if names and changes.deleted_by and not (changes.names or changes.cards):
        yield f"is back as {names} although {sorted(changes.deleted_by)} deleted it"
    if changes.is_renamed and not changes.deleted_by and changes.names.isdisjoint(names):
        yield f"is called {names} instead of {sorted(changes.names)}"
    for name in sorted(changes.names.difference(names)):
        if name not in listed:
            yield f"has lost the name {name}"
    for title in sorted(changes.cards - cards):
        if not (changes.deleted_by and title in listed):
            yield f"has lost the card {title}"


def _cards(db: sqlite3.Connection, table: str, kind: str) -> set[str]:
    sql = f"SELECT title FROM card JOIN {table} ON {table}.id = card.{table} WHERE lower(kind) = ?"
    return {title for (title,) in db.execute(sql, (kind,))}


def read(db: sqlite3.Connection) -> list[tuple[object, ...]]:
    return [(table, *row) for table in TABLES for row in db.execute(f"SELECT * FROM {table} ORDER BY id")]


def is_half_migrated(db: sqlite3.Connection) -> bool:
    return db.execute("SELECT 1 FROM lane WHERE kind != lower(kind)").fetchone() is not None
