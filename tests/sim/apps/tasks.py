"""Two tables of tasks, written so that any one read shows whether it has whole rows and whole transactions.

Each device writes only the column with its name, and the value is the number of the transaction. A cell therefore never
has a conflict and only grows: once one cell shows a transaction, all its other cells must show it or a later one.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from sim.apps.device import Device
from sim.chance import Chance

if TYPE_CHECKING:
    from sim.apps.mesh import Mesh

TABLES: Final = ("task0", "task1")
DEVICE_COLUMNS: Final = "abcde"
# A file would show a partial row of the first table, and hide one of the second with a conflict.
SQL: Final = """
CREATE TABLE task0 (id TEXT PRIMARY KEY, title TEXT, a INT, b INT, c INT, d INT, e INT);
CREATE TABLE task1 (id TEXT PRIMARY KEY, title TEXT NOT NULL, a INT, b INT, c INT, d INT, e INT)"""
QUERY: Final = " UNION ALL ".join(f"SELECT id, title, a, b, c, d, e FROM {table}" for table in TABLES)
TITLE: Final = "Water the beans"  # only an insert writes it
# Smaller numbers could all be ids of another table, and the file would pause to ask whether they are references.
FIRST_NUMBER: Final = 1000
RECENT: Final = 6  # most edits go to this many of the newest tasks


@dataclass
class Task:
    id: str
    title: str
    a: int | None = None
    b: int | None = None
    c: int | None = None
    d: int | None = None
    e: int | None = None


class Origin(NamedTuple):
    table: str
    author: str
    transaction: int
    is_private: bool  # only its author writes it, and so can delete it without a conflict


@dataclass(eq=False)
class Transaction:
    device: str
    version: int  # of its device's file
    at_s: float
    inserted: list[str]
    edited: list[str]
    deleted: list[str]

    def __str__(self) -> str:
        return f"{self.device} inserts {self.inserted}, edits {self.edited} and deletes {self.deleted}"


class Tasks:
    """The tables are typed, or else in the application's file."""

    def __init__(self, mesh: Mesh) -> None:
        self.exist = mesh.has("tasks")
        self.is_typed = self.exist and mesh.has("typed")
        self._mesh = mesh
        self._origins: dict[str, Origin] = {}
        self._transactions: dict[int, Transaction] = {}
        self._deleted: set[str] = set()

    async def create_typed(self, device: Device) -> None:
        for table in TABLES:
            await device.node.table(table, Task).create(key="id")

    async def shown(self, device: Device) -> list[Task]:
        if self.is_typed:
            await device.start()
            return [Task(**row) for row in await device.node.query(QUERY)]
        await device.until_unlocked()
        with device.connect() as db:
            return read(db)

    # --- Writing

    async def write_random(self, device: Device, chance: Chance) -> None:
        shown = sorted(task.id for task in await self.shown(device))
        private = [key for key in shown if self._origins[key].is_private]
        own = [key for key in private if self._origins[key].author == device.name]
        deleted = chance.some(own, 0.2)
        editable = [key for key in shown if (key in own or key not in private) and key not in deleted]
        edited = chance.some(editable[-RECENT:] if chance.hit(0.8) else editable[:RECENT], 0.5)
        inserts = chance.pick((0, 0, 1, 3) if edited else (1, 3))
        await self.write(device, inserts=inserts, edited=edited, deleted=deleted, is_private=chance.hit(0.25))

    async def write(
        self,
        device: Device,
        *,
        inserts: int = 0,
        edited: Sequence[str] = (),
        deleted: Sequence[str] = (),
        is_private: bool = False,
    ) -> list[str]:
        """Run one transaction, and return the keys that it inserted."""
        version, now_s = self._mesh.version(device), self._mesh.sandbox.loop.now_s
        transaction = Transaction(device.name, version, now_s, [], list(edited), list(deleted))
        number = FIRST_NUMBER + len(self._transactions)
        for at in range(len(self._origins), len(self._origins) + inserts):
            transaction.inserted.append(key := f"k{at:03}")
            self._origins[key] = Origin(TABLES[at % 2], device.name, number, is_private)
        self._transactions[number] = transaction
        self._deleted.update(deleted)
        if self.is_typed:
            await self._write_typed(device, transaction, number)
        else:
            device.migration_windows.updates(len(edited))
            await device.transact(lambda db: self._write_sql(db, transaction, number))
        self._mesh.did(device, "writes tasks", f"in transaction {number}: {transaction}")
        return transaction.inserted

    async def _write_typed(self, device: Device, transaction: Transaction, number: int) -> None:
        tables = {name: device.node.table(name, Task) for name in TABLES}
        cell = {device.name: number}
        async with device.node.transaction() as rows:
            for key in transaction.inserted:
                rows.upsert(tables[self._origins[key].table], Task(key, TITLE, **cell))
            for key in transaction.edited:
                rows.patch(tables[self._origins[key].table], key, **cell)
            for key in transaction.deleted:
                rows.delete(tables[self._origins[key].table], key)

    def _write_sql(self, db: sqlite3.Connection, transaction: Transaction, number: int) -> None:
        name = transaction.device
        for keys, sql in (
            (transaction.inserted, f"INSERT INTO {{}} (id, title, {name}) VALUES (?, '{TITLE}', {number})"),
            (transaction.edited, f"UPDATE {{}} SET {name} = {number} WHERE id = ?"),
            (transaction.deleted, "DELETE FROM {} WHERE id = ?"),
        ):
            for key in keys:
                db.execute(sql.format(self._origins[key].table), (key,))

    # --- Judging one read

    def unwritten(self, shown: list[Task]) -> list[Task]:
        """Return the rows that lack their insert."""
        return [task for task in shown if task.title != TITLE]

    def torn(self, shown: list[Task]) -> Iterator[tuple[Transaction, list[str]]]:
        """Yield each transaction that is shown in part, with the keys of the rows that lack it."""
        numbers = {getattr(task, column) for task in shown for column in DEVICE_COLUMNS} - {None}
        numbers |= {self._origins[task.id].transaction for task in shown}
        return self._incomplete(sorted(numbers), shown)

    def missing(self, shown: list[Task]) -> Iterator[tuple[Transaction, list[str]]]:
        """Like `torn`, but also yield the transactions that are not shown at all."""
        return self._incomplete(self._transactions, shown)

    def shows(self, shown: Mapping[str, Task], key: str, cells: Mapping[str, Any] | None) -> bool:
        """Return whether a read has these cells or later ones. `cells` is None for a delete."""
        if key not in shown:
            return key in self._deleted
        numbers = ((getattr(shown[key], name) or 0, (cells or {}).get(name) or 0) for name in DEVICE_COLUMNS)
        return cells is not None and all(now >= written for now, written in numbers)

    def insert_of(self, key: str) -> Transaction:
        return self._transactions[self._origins[key].transaction]

    def newest_version(self, key: str) -> int:
        """Return the newest version of the application that has written a row, or that a write may count as."""
        windows = {each.name: each.migration_windows for each in self._mesh.devices}
        return max(max(each.version, windows[each.device].version_of(each.at_s)) for each in self.writing(key))

    def may_be_set_back(self, device: Device, key: str, column: str | None) -> bool:
        """Return whether a device wrote a row twice around a migration, and another wrote this cell around one."""
        windows = {each.name: each.migration_windows for each in self._mesh.devices}
        authors = [each.device for each in self.writing(key) if windows[each.device].version_of(each.at_s)]
        return authors.count(device.name) > 1 and column != device.name and column in authors

    def writing(self, key: str) -> list[Transaction]:
        return [x for x in self._transactions.values() if key in (*x.inserted, *x.edited, *x.deleted)]

    def _incomplete(self, numbers: Iterable[int], shown: list[Task]) -> Iterator[tuple[Transaction, list[str]]]:
        by_key = {task.id: task for task in shown}

        def has_write(key: str, column: str, number: int) -> bool:
            if key not in by_key:
                return key in self._deleted
            value = getattr(by_key[key], column)
            return value is not None and value >= number

        for number in numbers:
            each = self._transactions[number]
            lacking = [key for key in (*each.inserted, *each.edited) if not has_write(key, each.device, number)]
            lacking += [key for key in each.deleted if key in by_key]
            if lacking:
                yield each, lacking


def read(db: sqlite3.Connection) -> list[Task]:
    return [Task(*row) for row in db.execute(QUERY)]
