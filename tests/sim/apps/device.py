"""One simulated device: a node's home, an application's file, and the real `Node` while it runs."""

import asyncio
import shutil
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import meshnode
from meshnode import Node
from meshnode.home.config_file import change_settings
from meshnode.home.directory import Home
from meshnode.node.local import open_local
from meshnode.recovery.integrity.repair_service import repair_home
from sim.apps.migration_windows import MigrationWindows
from sim.apps.sandbox import Sandbox
from sim.apps.udp import HOST

if TYPE_CHECKING:
    from sim.apps.program import Program

FIRST_PORT = 5000
LOCK_POLL_S = 0.002
UNIX_EPOCH_JULIAN_DAY = 2440587.5


class Device:
    def __init__(self, sandbox: Sandbox, folder: Path, number: int) -> None:
        self.number, self.name, self.port = number, "abcde"[number], FIRST_PORT + number
        self.folder = folder / self.name
        self.home, self.file = self.folder / "home", self.folder / "app.db"
        self.sync_folder = self.folder / "cloud"
        self.backup = folder / f"{self.name}.backup"
        self.file_copy = b""  # the application's own backup
        self.backup_step = -1
        self.has_synced_events = False  # its store has all that the members had at the last `wait`
        self.is_running = self.is_released = self.is_isolated = self.is_full = self.is_reader = False
        self.node: Node
        self.program: Program | None = None  # the application, if it embeds the node and uses `node.database`
        self.on_ready: Callable[[], None] = lambda: None  # called whenever the node has started and has its tables
        self.before_start: Callable[[Device], None] = lambda _: None
        self.after_stop: Callable[[Device], None] = lambda _: None
        self.migration_windows = MigrationWindows(sandbox.loop.time)
        self._is_installed = False
        self._background: list[asyncio.Task[None]] = []
        self._sandbox, self._wal = sandbox, Path(f"{self.file}-wal")
        self.folder.mkdir()
        sandbox.track(self.file)

    # --- The node

    def configure(self, peers: list[Device], **settings: object) -> None:
        network = {"listen": HOST, "port": self.port, "peers": [f"{HOST}:{each.port}" for each in peers]}
        self.home.mkdir(mode=0o700)
        change_settings(Home(self.home).config_path, {"name": self.name, "mdns_enabled": False, **network, **settings})

    async def start(self, invite: str = "") -> None:
        if not self.is_running:
            self._sandbox.date_files()
            self.before_start(self)
            self.node = await Node.open(self.home, invite=invite, freeze=False).__aenter__()
            self.is_running = True
            self.migration_windows.node_starts()
            if self.program:
                await self.program.start()
            if self._is_installed:
                self.on_ready()

    def mark_installed(self) -> None:
        self._is_installed = True
        self.on_ready()

    def run_in_background(self, work: Coroutine[Any, Any, None]) -> None:
        """Run something until the node stops."""
        self._background.append(asyncio.create_task(work))

    async def stop(self) -> None:
        if self.is_running:
            self.is_running = False
            self.migration_windows.node_stops()
            while self._background:
                self._background.pop().cancel()
            if self.program:
                self.program.stop()
            await self.node.close()
            self.after_stop(self)

    async def crash(self) -> None:
        """Kill the node: what it writes and sends from this moment on has no effect."""
        async with self.undone():
            pass

    @asynccontextmanager
    async def undone(self) -> AsyncIterator[None]:
        """Drop the device's datagrams during the block. Then stop the node, and put its files back as they were."""
        files = {path: (path.read_bytes(), path.stat()) for path in self._files() if not path.name.endswith("-shm")}
        self.is_isolated = True
        yield
        await self.stop()
        self.is_isolated = False
        for path in self._files():
            path.unlink()
        for path, (content, status) in files.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            path.chmod(status.st_mode)

    def _files(self) -> list[Path]:
        return [path for path in self.folder.rglob("*") if path.is_file()]

    async def lose_home(self) -> None:
        await self.stop()
        shutil.rmtree(self.home)

    async def restore(self, *, with_file: bool) -> None:
        """Lose the home, and perhaps the application's file, and restore the last backup. The node stays stopped."""
        await self.lose_home()
        if with_file:
            await self.until_closed()
            self.file.unlink()
        await asyncio.to_thread(meshnode.restore, self.backup, self.home)

    async def rebuild(self) -> None:
        """Lose the node's database, and create it again from the manifest. The node stays stopped."""
        await self.stop()
        home = Home(self.home)
        home.database_path.write_bytes(b"")
        wal = home.database_path.with_name(f"{home.database_path.name}-wal")
        wal.unlink(missing_ok=True)  # a crash leaves one, and the repair would salvage it
        await repair_home(home, lambda: open_local(home, writing=True))

    async def put_file_back(self) -> None:
        """Replace the file with the application's backup."""
        await self.until_closed()
        self.file.write_bytes(self.file_copy)
        self._sandbox.date_files()

    async def adopt(self, profile: Path | None = None) -> None:
        await self.node.adopt_file(self.file, whole=False, profile=profile)
        self.is_released = False

    async def answer(self, is_connected: Callable[[], Awaitable[bool]]) -> bool:
        """Say that the file is a copy of the mesh's data, if the node has asked. Return whether it had."""
        problem = " ".join(file.problem for file in await self.node.adopted_files())
        asked = "--existing" in problem and ("connect the other devices" not in problem or await is_connected())
        if asked:
            await self.node.adopt_file(self.file, existing="copy")
        return asked

    async def flush(self) -> None:
        """Wait until the node has read the file's changes and shown those that it has received."""
        await self.node.wait(timeout_s=0)

    @asynccontextmanager
    async def isolated(self) -> AsyncIterator[None]:
        """Drop the device's datagrams, so that only the block changes its file."""
        self.is_isolated = True
        try:
            await asyncio.sleep(0.3)  # for the frames that have arrived
            await self.flush()
            yield
            await self.flush()
        finally:
            self.is_isolated = False

    # --- The application

    @contextmanager
    def connect(self, *, foreign_keys: bool = False) -> Iterator[sqlite3.Connection]:
        """Open the file as the application. Do not await in the block: the node would wait for a lock in real time."""
        with closing(sqlite3.connect(self.file, isolation_level=None, timeout=0)) as db:
            self.set_clock_of(db)
            db.execute(f"PRAGMA foreign_keys = {foreign_keys}")
            yield db
        self._sandbox.date_files()

    async def transact(self, work: Callable[[sqlite3.Connection], None], *, foreign_keys: bool = True) -> None:
        """Run a write transaction of the application, and commit it unless `work` has ended it."""
        if self.program:
            await self.start()
            await self.program.transact(work, foreign_keys=foreign_keys)
            return
        await self.until_unlocked()
        with self.connect(foreign_keys=foreign_keys) as db:
            db.execute("BEGIN IMMEDIATE")
            work(db)
            db.commit()

    def set_clock_of(self, db: sqlite3.Connection) -> None:
        """Give a connection the device's clock, which the node's triggers read."""
        db.create_function("julianday", 0, lambda: self._wall_ms() / 86_400e3 + UNIX_EPOCH_JULIAN_DAY)

    def _wall_ms(self) -> float:
        return self._sandbox.wall_ns() / 10**6 + self._sandbox.clock_errors_ms.get(self.home, 0)

    async def until_unlocked(self) -> None:
        """Wait for the file's write lock to be free, as a busy timeout would."""
        while True:
            await asyncio.sleep(LOCK_POLL_S)
            try:
                with self.connect() as db:
                    db.execute("BEGIN EXCLUSIVE")  # without a WAL, a commit also waits for readers
                return
            except sqlite3.OperationalError as error:
                if error.sqlite_errorcode != sqlite3.SQLITE_BUSY:
                    raise

    async def until_closed(self) -> None:
        """Wait until the node does not have the file open."""
        while True:
            with self.connect() as db:  # the last connection to close removes the WAL
                db.execute("SELECT 1 FROM sqlite_master").fetchall()
            if not self._wal.exists():
                return
            await asyncio.sleep(LOCK_POLL_S)
