"""Starts and stops benchmark nodes on loopback, either as `meshnode up` processes or embedded."""

import asyncio
import os
import signal
import socket
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from meshnode.bench.homes import open_read_only
from meshnode.bench.process import cpu_s, family, memory_mb
from meshnode.control.client import ControlClient
from meshnode.errors import MeshError, StoreError
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.node.node import Node
from meshnode.util.child_processes import start_process

TIMEOUT_S: Final = 60.0
POLL_S: Final = 0.005  # polling interval
LOOPBACK: Final = "127.0.0.1"
# In a Windows virtual environment `sys.executable` is a launcher, which would be measured instead of its child.
PYTHON: Final[str] = getattr(sys, "_base_executable", sys.executable) if sys.platform == "win32" else sys.executable


@asynccontextmanager
async def fail_on_timeout(seconds: float, what: str) -> AsyncIterator[None]:
    """Raise StoreError with the message `what` if the block times out."""
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError as error:
        raise StoreError(f"{what} within {seconds:.0f} s: this machine is too busy to benchmark") from error


def free_port() -> int:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.bind((LOOPBACK, 0))
        return int(probe.getsockname()[1])


def environment() -> dict[str, str]:
    """Return the environment for child processes, with bytecode caching on as in a normal installation."""
    left_out = ("MESHNODE_HOME", "PYTHONDONTWRITEBYTECODE")
    # On Windows, PYTHON is the base interpreter, which finds the virtual environment through this variable.
    launcher = {} if sys.executable == PYTHON else {"__PYVENV_LAUNCHER__": sys.executable}
    return {name: value for name, value in os.environ.items() if name not in left_out} | launcher


def embedded(folder: Path, port: int, *addresses: str) -> Node:
    """Create an in-process node that dials the given addresses."""
    config = Config(name=folder.name, listen=LOOPBACK, port=port, mdns_enabled=False, peers=list(addresses))
    return Node(Home.load(folder), config=config)


@asynccontextmanager
async def run_module(module: str, *words: str) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a benchmark module as a process, which exits when its standard input closes."""
    pipe = asyncio.subprocess.PIPE
    process = await start_process(
        PYTHON, "-m", module, *words, stdin=pipe, stdout=pipe, env=environment(), start_new_session=True
    )
    try:
        yield process
    finally:
        assert process.stdin is not None
        process.stdin.close()
        await _wait_or_kill(process)


async def _wait_or_kill(process: asyncio.subprocess.Process) -> None:
    """Wait for a process to exit, and kill it on timeout or cancellation."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            await process.wait()
    except TimeoutError, asyncio.CancelledError:
        process.kill()
        await process.wait()
        raise


@dataclass(slots=True)
class NodeProcess:
    home: Home
    port: int
    peers: tuple[int, ...] = ()
    started: float = 0.0  # perf_counter() at launch
    _process: asyncio.subprocess.Process | None = None
    _client: ControlClient | None = None

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            await self.stop()  # __aexit__ does not run if __aenter__ fails
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    @property
    def client(self) -> ControlClient:
        assert self._client is not None, "the node was not started"
        return self._client

    @property
    def pid(self) -> int:
        assert self._process is not None, "the node was not started"
        return self._process.pid

    async def start(self) -> None:
        """Start the node and wait until it answers. Raises StoreError if it exits or times out."""
        where = ("--no-mdns", "--listen", LOOPBACK, "--port", str(self.port), "--log-level", "error")
        dialed = [text for peer in self.peers for text in ("--peer", f"{LOOPBACK}:{peer}")]
        command = (PYTHON, "-m", "meshnode", "--home", str(self.home.path), "up", *where, *dialed)
        self.started = time.perf_counter()
        self._process = await start_process(
            *command,
            stdin=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
            env=environment(),
            start_new_session=True,
        )
        end = self.started + TIMEOUT_S
        while not await self._answers():
            if self._process.returncode is not None or time.perf_counter() > end:
                raise StoreError(f"the node in {self.home.path} did not start: try `meshnode --home … up` by hand")
            await asyncio.sleep(POLL_S)

    async def stop(self) -> None:
        process, self._client = self._process, None
        if process is None or process.returncode is not None:
            return
        with suppress(ProcessLookupError):
            process.send_signal(signal.SIGTERM)
        await _wait_or_kill(process)

    async def kill(self) -> None:
        assert self._process is not None, "the node was not started"
        self._process.kill()
        await self._process.wait()

    async def linked(self, count: int) -> None:
        """Wait for `count` connections. Raises StoreError on timeout."""
        async with fail_on_timeout(TIMEOUT_S, f"{count} local peers did not connect"):
            while sum(peer.linked for peer in await self.client.peers()) < count:  # noqa: ASYNC110  # another process
                await asyncio.sleep(POLL_S)

    async def metric(self, name: str, suffix: str = "") -> float:
        """Return the sum of a metric's samples that have this suffix."""
        (metric,) = (each for each in await self.client.metrics() if each.name == name)
        return sum(each.value for each in metric.samples if each.suffix == suffix)

    async def commits(self) -> int:
        return int(await self.metric("meshnode_commit_seconds", "_count"))

    def peak_mb(self) -> float:
        """Return the peak memory of the node and its children. Shared pages count once per process."""
        return sum(memory_mb(pid, peak=True) for pid in family(self.pid))

    def cpu_s(self) -> float:
        """Return the CPU seconds used by the node and its children."""
        return sum(map(cpu_s, family(self.pid)))

    async def wait_for_row(self, sql: str, *values: object) -> float:
        """Poll until the query returns a row, and return `time.perf_counter()`. Raises StoreError on timeout."""
        with open_read_only(self.home.database_path) as database:
            end = time.perf_counter() + TIMEOUT_S
            while database.execute(sql, values).fetchone() is None:
                if time.perf_counter() > end:
                    raise StoreError(f"a write did not reach the other node within {TIMEOUT_S:g} s")
                await asyncio.sleep(POLL_S / 2)
        return time.perf_counter()

    async def _answers(self) -> bool:
        with suppress(MeshError):
            self._client = await ControlClient.connect(self.home)
        return self._client is not None
