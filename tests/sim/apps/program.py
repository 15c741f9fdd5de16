"""An application that embeds the node, and writes its own file through `node.database`."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import TYPE_CHECKING

from meshnode.node.database.database import Database
from sim.apps.device import LOCK_POLL_S, Device
from sim.apps.schema import columns_of

if TYPE_CHECKING:
    from sim.apps.mesh import Mesh


class Program:
    """Runs whenever its device's node does, with one connection. `sql` creates the tables of its first release."""

    def __init__(self, mesh: Mesh, device: Device, sql: str, profile: Path | None) -> None:
        self.database: Database
        self._db: sqlite3.Connection
        self._mesh, self._device, self._sql, self._profile = mesh, device, sql, profile
        self._resources = ExitStack()

    async def start(self) -> None:
        self.database = await self._device.node.database(self._device.file, profile=self._profile)
        await self._device.until_unlocked()
        self._db = self._resources.enter_context(closing(self.database.connect()))
        self._db.execute("PRAGMA busy_timeout = 0")  # SQLite would wait in real time
        self._device.set_clock_of(self._db)
        if not columns_of(self._db, "t0"):
            await self._on_thread(lambda: self._db.executescript(f"BEGIN IMMEDIATE; {self._sql}; COMMIT"))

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
