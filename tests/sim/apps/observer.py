"""Read each device's rows at every commit, as its application might. The checkers see only a mesh that has synced."""

import math
import sqlite3
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final
from unittest.mock import patch

import cbor2

from meshnode.errors import MeshError
from meshnode.store.sqlite.database import Database, Tx
from sim.apps import pages, starter_rows, tasks
from sim.apps.cluster import Finding
from sim.apps.device import Device
from sim.apps.history import Rows
from sim.apps.mesh import Mesh
from sim.apps.migration_windows import SET_BACK
from sim.apps.tasks import Task, Transaction
from sim.watch import EXCUSE

GRACE_S: Final = 300

# The API answers only after further commits, by when a conflict may have ended.
TASK_CONFLICTS: Final = f"""
SELECT name, key, column_name FROM meshnode_conflicts JOIN meshnode_tables ON meshnode_tables.no = table_no
WHERE status = 'open' AND name IN {tasks.TABLES}"""


class Observer:
    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh
        self._reported: set[tuple[str, str]] = set()
        self._excused: set[tuple[Device, Transaction]] = set()
        self._given_up: set[tuple[Device, Transaction]] = set()
        self._set_back: set[tuple[Device, str, str | None]] = set()

    @contextmanager
    def watching(self) -> Iterator[None]:
        original = Database.transaction

        @contextmanager
        def transaction(store: Database) -> Iterator[Tx]:
            changes = store.total_changes
            with original(store) as tx:
                yield tx
            if store.total_changes != changes:  # a connection of our own would parse the large schema every time
                self._read_store(store.path, store._connection)

        self._mesh.sandbox.on_written = self._read_file
        for device in self._mesh.devices:
            device.on_ready = partial(self._subscribe, device)
        with patch.object(Database, "transaction", transaction):
            yield

    # --- Reading

    def _read_store(self, path: Path, db: sqlite3.Connection) -> None:
        mesh = self._mesh
        for device in (each for each in mesh.members if each.home == path.parent):
            with self._reading(device):
                if mesh.has("typed"):
                    self._check_rows(device, mesh.history.rows(db))
                if mesh.tasks.is_typed:
                    self._check_tasks(device, tasks.read(db))
                for table, key, column in db.execute(TASK_CONFLICTS).fetchall() if mesh.tasks.exist else ():
                    self._check_conflict(device, table, cbor2.loads(key)["id"], column)

    def _read_file(self, path: Path) -> None:
        mesh = self._mesh
        for device in (each for each in mesh.members if each.file == path):
            if device.program and device.program.is_upgrading:
                continue
            with self._reading(device), closing(sqlite3.connect(path, timeout=0)) as db:
                self._check_rows(device, mesh.history.rows(db))
                if mesh.has("starter_rows") and starter_rows.is_half_migrated(db):
                    self._report("rows_were_written", f"{device.name} shows a lane from the middle of a migration")
                for key, column in pages.unconverted(db) if mesh.has("database") and mesh.has("pages") else ():
                    if not mesh.pages.was_missed(db, key, column):  # `pages_are_migrated` checks that it is listed
                        self._report("values_are_converted", f"{device.name} shows {key} with an unconverted {column}")
                if mesh.has("tasks"):
                    self._check_tasks(device, tasks.read(db))

    @contextmanager
    def _reading(self, device: Device) -> Iterator[None]:
        try:
            yield
            self._mesh.happened["observed commits"] += 1
        except sqlite3.Error as error:
            if error.sqlite_errorcode != sqlite3.SQLITE_BUSY:  # the writer has yet to commit
                self._report("reads_succeed", f"a read on {device.name} raises {error!r}")

    def _subscribe(self, device: Device) -> None:
        """Follow the tasks with a live query, for as long as the device's node runs."""
        source = device.node if self._mesh.tasks.is_typed else device.program and device.program.database
        if self._mesh.tasks.exist and source is not None:
            device.run_in_background(self._follow(device, source.live(tasks.QUERY, row=Task)))

    async def _follow(self, device: Device, results: AsyncIterator[list[Task]]) -> None:
        try:
            async for shown in results:
                self._mesh.happened["live results"] += 1
                self._check_tasks(device, shown)
        except MeshError as error:
            self._report("reads_succeed", f"the live query on {device.name} ends with {error!r}")

    # --- Judging

    def _check_conflict(self, device: Device, table: str, key: str, column: str | None) -> None:
        if not self._mesh.tasks.may_be_set_back(device, key, column):
            self._report("no_conflict_flashes", f"{device.name} lists a conflict on {table}[{key!r}]")
        elif (device, key, column) not in self._set_back:
            self._set_back.add((device, key, column))
            self._mesh.happened[EXCUSE + SET_BACK] += 1

    def _check_tasks(self, device: Device, shown: list[Task]) -> None:
        mesh = self._mesh
        for task in mesh.tasks.unwritten(shown):
            if not self._has_given_up(device, mesh.tasks.insert_of(task.id)):
                self._report("rows_were_written", f"{device.name} shows {task} without its insert")
        for transaction, lacking in mesh.tasks.torn(shown):
            if self._awaits_upgrade(device, transaction, lacking) or self._has_given_up(device, transaction):
                continue
            if all(self._was_compacted(device, transaction, key) for key in lacking):
                mesh.happened[EXCUSE + "the rest of the transaction was compacted, and its row awaits an upgrade"] += 1
                continue
            text = f"{device.name} shows the transaction in which {transaction}, except in {lacking}"
            self._report("transactions_are_whole", text)

    def _awaits_upgrade(self, device: Device, transaction: Transaction, lacking: list[str]) -> bool:
        """Return whether the rest of a transaction is in rows that a newer version wrote (docs/reference/sync.md)."""
        mesh = self._mesh
        if (device, transaction) in self._excused:  # the rest appears only in the checkout after the migration
            return True
        if transaction.version <= mesh.version(device) < min(map(mesh.tasks.newest_version, lacking)):
            self._excused.add((device, transaction))
            mesh.happened[EXCUSE + "a newer version has rewritten the rest of the transaction"] += 1
            return True
        return False

    def _was_compacted(self, device: Device, transaction: Transaction, key: str) -> bool:
        """Return whether compaction may have dropped a write, in a row that may wait (docs/reference/sync.md)."""
        mesh, writing = self._mesh, self._mesh.tasks.writing(key)
        later = writing[writing.index(transaction) + 1 :]
        was_replaced = any(each.device == transaction.device and each.at_s <= mesh.compacted_s for each in later)
        version = mesh.version(device)
        return was_replaced and mesh.has("database") and any(each.version < version for each in writing)

    def _has_given_up(self, device: Device, transaction: Transaction) -> bool:
        """Return whether a device has waited its 24 hours for an author that is away (docs/reference/sync.md)."""
        mesh = self._mesh
        if (device, transaction) in self._given_up:  # the rest appears only some time after they reconnect
            return True
        # Only a sleep takes that long, and a device that wakes waits another five minutes.
        resumed_s = next((each for each in mesh.resumed_s if each > transaction.at_s), math.inf)
        author = next(each for each in mesh.devices if each.name == transaction.device)
        is_away = not author.is_running or not mesh.sandbox.network.reaches(author.port, device.port)
        if is_away and author is not device and mesh.sandbox.loop.now_s >= resumed_s + GRACE_S:
            self._given_up.add((device, transaction))
            mesh.happened[EXCUSE + "the rest of the transaction has not arrived in 24 hours"] += 1
            return True
        return False

    def _check_rows(self, device: Device, rows: Rows) -> None:
        for table in self._mesh.schema.tables:
            for values in rows[table]:
                if self._mesh.history.lacks_insert(table, values):
                    self._report("rows_were_written", f"{device.name} shows {f'{values}':.200} without its insert")

    def _report(self, promise: str, text: str) -> None:
        if (promise, text) not in self._reported:
            self._reported.add((promise, text))
            self._mesh.report(Finding(text, checker=promise))
