"""An application that embeds the node, and writes its own file through `node.database`."""

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack, closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from meshnode.node.database.database import Database
from sim.apps import pages, starter_rows
from sim.apps.device import LOCK_POLL_S, Device
from sim.apps.schema import columns_of, version_of

if TYPE_CHECKING:
    from sim.apps.mesh import Mesh

MIGRATION_S = 0.3  # between the commits of a block, so that other devices' changes arrive meanwhile


class MigrationFailed(Exception):
    """The application's own error in a migration."""


class Program:
    """Runs whenever its device's node does, with one connection. `sql` creates the tables of its first release."""

    def __init__(self, mesh: Mesh, device: Device, sql: str, profile: Path | None, release: int) -> None:
        self.database: Database
        self.release = release  # the number of migrations that it has
        self.is_upgrading = False  # an upgrade has begun, and no block has completed since
        self._db: sqlite3.Connection
        self._mesh, self._device, self._sql, self._profile = mesh, device, sql, profile
        self._resources = ExitStack()

    async def start(self) -> None:
        """Open the database and migrate it. After a failed upgrade, the caller decides when to try again."""
        self.database = await self._device.node.database(self._device.file, profile=self._profile, local=["total"])
        await self._device.until_unlocked()
        self._db = self._resources.enter_context(closing(self.database.connect()))
        self._db.execute("PRAGMA busy_timeout = 0")  # SQLite would wait in real time
        self._device.set_clock_of(self._db)
        if not self.is_upgrading:
            await self.migrate()

    def stop(self) -> None:
        self._resources.close()

    async def transact(self, work: Callable[[sqlite3.Connection], None], *, foreign_keys: bool) -> None:
        def run() -> None:
            if not foreign_keys:  # otherwise the connection must have them on by itself
                self._db.execute("PRAGMA foreign_keys = OFF")
            self._db.execute("BEGIN IMMEDIATE")
            with self._db:
                work(self._db)
            if not foreign_keys:
                self._db.execute("PRAGMA foreign_keys = ON")

        await self._on_thread(run)

    async def _on_thread(self, work: Callable[[], object]) -> None:
        """Run a transaction on a worker thread. Retry while the file is locked, as the busy timeout would."""
        while True:
            try:
                await asyncio.to_thread(work)
                return
            except sqlite3.OperationalError as error:
                if error.sqlite_errorcode != sqlite3.SQLITE_BUSY:
                    raise
            await asyncio.sleep(LOCK_POLL_S)

    # --- Migrations. They never retry, because the node must leave the file alone during the block.

    async def migrate(self) -> None:
        async with self._block():
            await asyncio.to_thread(self._install)
            await self._upgrade_to(self.release)
            if self._mesh.has("starter_rows"):
                await asyncio.to_thread(self._db.executescript, starter_rows.END_UPGRADE)
        self.is_upgrading = False

    async def fail_to_migrate(self, reached: int, *, is_killed: bool) -> None:
        """Raise or be killed in the block, once the file has `reached` a version."""
        async with AsyncExitStack() as after_block:
            with suppress(MigrationFailed):
                async with self._block():
                    await self._upgrade_to(reached)
                    if is_killed:
                        await after_block.enter_async_context(self._device.undone())
                    raise MigrationFailed

    def is_half_migrated(self) -> bool:
        return self._mesh.has("starter_rows") and starter_rows.is_half_migrated(self._db)

    def _block(self) -> AbstractAsyncContextManager[object]:
        version = self.release + 1 if self._mesh.has("declared_versions") else None
        return self.database.migration(version, accepts=self._accepted() + 1 if self._mesh.has("accepts") else None)

    def _accepted(self) -> int:
        """Return the last release, up to this one, whose migration changed what values mean."""
        converting = (at for at, (kind, _) in enumerate(self._mesh.schema.migrations, 1) if kind == "convert")
        of_pages = (pages.DERIVED, pages.CONVERTED) if self._mesh.has("pages") else ()
        return max(each for each in (0, *of_pages, *converting) if each <= self.release)

    def _install(self) -> None:
        if not any(columns_of(self._db, table) for table in self._mesh.schema.tables):
            self._db.executescript(self._sql)

    async def _upgrade_to(self, version: int) -> None:
        if version_of(self._db) == self.release:
            return
        self.is_upgrading = True
        if self._mesh.has("starter_rows"):
            await asyncio.to_thread(self._db.executescript, starter_rows.BEGIN_UPGRADE)
        for number in range(version_of(self._db), version):
            await asyncio.sleep(MIGRATION_S)
            await asyncio.to_thread(self._run_migration, number)

    def _run_migration(self, number: int) -> None:
        if self._mesh.has("starter_rows"):
            self._db.executescript(starter_rows.MIGRATIONS[number])
        if self._mesh.has("pages"):
            self._mesh.pages.migrate(self._device, self._db)
        self._mesh.run_migration(self._device, self._db)
