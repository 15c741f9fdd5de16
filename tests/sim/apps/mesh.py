"""The application on each device of one run, and the record of what its users did."""

import asyncio
import re
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import pairwise
from pathlib import Path

from meshnode.api.views.common import Status
from meshnode.api.views.conflicts import ConflictView
from meshnode.home.directory import Home
from sim.apps import pages, starter_rows, tasks
from sim.apps.application import Statement
from sim.apps.cluster import Cluster, short
from sim.apps.device import Device
from sim.apps.history import History, Rows, Value
from sim.apps.notes import Notes
from sim.apps.plain_file import PlainFile
from sim.apps.plan import ACCIDENT_FEATURES, Plan
from sim.apps.profiles import LOCAL
from sim.apps.program import Program
from sim.apps.sandbox import Sandbox
from sim.apps.schema import version_of
from sim.apps.shared_folder import SharedFolder
from sim.apps.typed import Item
from sim.watch import EXCUSE

Statements = Callable[[sqlite3.Connection], Iterable[Statement]]


class Mesh(Cluster):
    def __init__(self, plan: Plan, sandbox: Sandbox, folder: Path, tell: Callable[[str], None] | None) -> None:
        super().__init__(plan, sandbox, folder, tell)
        self.schema = plan.schema
        self.history = History(self.schema)
        self.notes = Notes(self, by_sql=self.has("adopted"))
        self.tasks = tasks.Tasks(self)
        self.starter_rows = starter_rows.StarterRows(self)
        self.pages = pages.Pages(self)
        self.plain_file = PlainFile(self.schema, foreign_keys=not self.has("dangling")) if self.has("turns") else None
        self.had_accident = not ACCIDENT_FEATURES.keys().isdisjoint(plan.features)
        self.lost_values: list[bytes] = []  # large ones, whose only copy may have been on a lost disk
        self.lost_attachments: set[str] = set()  # likewise, by name
        self.shared_folder = SharedFolder()
        self.synced_step = -1
        self.horizon_ms = 0  # the latest that a device has set
        self.newest_version = 0  # rows that were written at it wait, even if every file is older again
        self.compacted_s = 0.0  # when a device last compacted on request
        self.resumed_s: list[float] = []  # when the devices woke from a sleep of over a day
        self.step_times_ms: list[int] = []
        self.after_step: Callable[[Device], Awaitable[None]] | None = None  # gets the device that has acted
        self.ask_status: Callable[[Device], Awaitable[Status]] = lambda device: device.node.status()

    @property
    def step(self) -> int:
        return self.history.step

    @property
    def writers(self) -> list[Device]:
        return [each for each in self.members if not each.is_reader]

    async def _install(self, device: Device, release: int) -> None:
        """Create the application's tables. A `Program` also runs the migrations of its release."""
        optional = {"tasks": tasks.SQL, "starter_rows": starter_rows.SQL, "pages": pages.SQL}
        sql = ";".join([self.schema.sql, *(sql for feature, sql in optional.items() if self.has(feature))])
        profile = None
        if self.schema.profile.toml:
            profile = self.folder / "profile.toml"
            profile.write_text(self.schema.profile.toml)
        if self.has("typed"):
            device.file = Home(device.home).database_path
            await device.node.table("t0", Item).create(key="id")
        elif self.has("database"):
            device.program = Program(self, device, sql, profile, release)
            await device.program.start()
        else:
            with device.connect() as db:
                db.executescript(sql)
            await device.adopt(profile)
        if self.tasks.is_typed:
            await self.tasks.create_typed(device)
        device.mark_installed()

    async def _help_stalled(self, device: Device, reason: str) -> None:
        await self._supply_lost_content(device)
        if self.has("relay") and "sync folder" in reason:  # no connection can replace that file
            self.shared_folder.finish([each.sync_folder for each in self.members])

    async def _supply_lost_content(self, device: Device) -> None:
        """Add the large values of lost disks again if a row waits for content. `wait` rightly fails without it."""
        if self.lost_values and (await device.node.status()).blobs.waiting_rows:
            self.happened[EXCUSE + "a row's content was only on a lost disk"] += 1
            while self.lost_values:
                await device.node.add_attachment(self.lost_values.pop(), name="recovered")

    # --- What users see and do

    def rows(self, device: Device) -> Rows:
        with device.connect() as db:
            return self.history.rows(db)

    def shown(self, device: Device) -> set[Value]:
        return set(self.history.shown(self.rows(device)))

    async def conflicts(self, device: Device, *, everything: bool = False) -> list[ConflictView]:
        """Return a device's conflicts, except those of `notes`, which has checkers of its own."""
        return [x for x in await device.node.conflicts(everything=everything) if x.table in self.schema.synced]

    async def write(self, device: Device, statements: Statements) -> None:
        """Run a transaction of the application, without the statements that break a constraint."""
        work = partial(self._write, device, statements)
        await device.transact(work, foreign_keys=not self.has("dangling"))

    def _write(self, device: Device, statements: Statements, db: sqlite3.Connection) -> None:
        states, done = [self.history.rows(db)], []
        for sql, values in statements(db):
            with suppress(sqlite3.IntegrityError):
                if (cursor := db.execute(sql, values)).rowcount:
                    done.append((sql, values, cursor.lastrowid))
                    states.append(self.history.rows(db))
        for table in self.schema.profile.with_local:
            db.execute(f"UPDATE {table} SET {LOCAL} = 'on {device.name}' WHERE id = (SELECT max(id) FROM {table})")
        # It keeps stated references itself. SQLite overlooks a REPLACE that deletes the new row's own parent.
        is_dangling = self.schema.profile.dangling(db) or db.execute("PRAGMA foreign_key_check").fetchone()
        if is_dangling and not self.has("dangling"):
            db.execute("ROLLBACK")
            return
        try:
            db.execute("COMMIT")
        except sqlite3.IntegrityError:  # a deferred foreign key
            db.execute("ROLLBACK")
            return
        for before, after in pairwise(states):
            self.history.record(device.name, before, after)
        device.migration_windows.updates(_count_updated(states[0], states[-1]))
        self.history.record_broken_rules(states[0], states[-1])
        if self.plain_file:
            self.plain_file.repeat(done)
        self.did(device, "writes", "; ".join(sql.replace("?", "{!r}").format(*map(short, x)) for sql, x, _ in done))

    async def execute(self, device: Device, *statements: str) -> None:
        """Run statements as one transaction. Text like 'v1' in them is a new unique value."""
        for value in re.findall(r"'(v\d+)'", " ".join(statements)):
            self.history.issue(value)
        await self.write(device, lambda _: [(each, ()) for each in statements])

    async def migrate(self, device: Device) -> bool:
        """Run the application's next migration. Return False if the file has had them all."""
        if self.version(device) == len(self.schema.migrations):
            return False
        if device.program:
            await device.stop()
            device.program.release += 1
            await device.start()
        else:
            await device.until_unlocked()
            with device.connect() as db:
                is_behind = version_of(db) < self.newest_version
                self.run_migration(device, db)
                device.migration_windows.migrates(version_of(db), is_behind=is_behind)
            await asyncio.sleep(3)  # docs/reference/migrations.md: typing at once can be mistaken for the migration
        return True

    def run_migration(self, device: Device, db: sqlite3.Connection) -> None:
        script = self.schema.migration(db)
        db.executescript(script)
        self.newest_version = max(self.newest_version, version_of(db))
        self.did(device, "migrates", script[:80])

    def version(self, device: Device) -> int:
        with device.connect() as db:
            return version_of(db) if self.schema.migrations else 0

    @asynccontextmanager
    async def deciding(self, device: Device) -> AsyncIterator[None]:
        """Record what a command in the block does to the device's file and to its conflicts."""
        async with device.isolated():
            before, listed = self.rows(device), self.history.listed(await self.conflicts(device))
            yield
            await device.flush()
            self.history.record_command(device.name, before, self.rows(device))
            self.history.record_decided(listed - self.history.listed(await self.conflicts(device)))


def _count_updated(before: Rows, after: Rows) -> int:
    old = {(table, row.get("id")): row for table in before for row in before[table] if "id" in row}
    return sum(old.get((table, row.get("id")), row) != row for table in after for row in after[table])
