"""Real nodes for tests, either in-process on loopback or in subprocesses that can be killed."""

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Self

from meshnode import Config, Node, RowChange, join
from meshnode.api.interface import Operations
from meshnode.api.views.common import ChangeView
from meshnode.control.client import ControlClient
from meshnode.home.directory import Home
from meshnode.util.tasks import ChangeNotifier
from support.forks import DEVNULL, PIPE, Running, fork
from support.ports import free_port
from support.waiting import PATIENCE_S

LOOK_S = 1.0  # polling interval when no change is signalled
TABLE = "notes"
KEY, COLUMNS = {"id": "TEXT"}, {"title": "TEXT", "done": "INTEGER"}


def loopback(*peers: int, port: int = 0, name: str = "") -> Config:
    """Return a config that keeps all traffic on loopback."""
    return Config(
        name=name,
        listen="127.0.0.1",
        port=port or free_port(),
        mdns_enabled=False,
        peers=[f"127.0.0.1:{peer}" for peer in peers],
    )


def note(number: int, title: str = "") -> RowChange:
    """Build a row of the shared test table."""
    return RowChange(key={"id": f"n{number:06}"}, columns={"title": title or f"title {number}", "done": number % 2})


async def add_notes(*nodes: Operations) -> None:
    """Create the shared test table on each node."""
    for node in nodes:
        await node.add_table(TABLE, KEY, COLUMNS)


async def until(node: Node, holds: Callable[[], Awaitable[bool]], seconds: float = PATIENCE_S) -> None:
    """Wait until the condition holds, rechecking after each change on the node."""
    async with asyncio.timeout(seconds):
        while True:
            rung = node.storage.changed.listen()
            if await holds():
                return
            await ChangeNotifier.wait(rung, LOOK_S)


async def linked(node: Node, *others: Node) -> None:
    """Wait until the node is connected to all the others, and no second connection is about to replace one."""
    wanted = {(await other.status()).site for other in others}

    async def holds() -> bool:
        if any(_dials(node, other) + _dials(other, node) > 1 for other in others):
            return False
        return wanted <= {peer.site for peer in await node.peers() if peer.linked}

    await until(node, holds)


def _dials(dialer, target) -> int:
    """Count the connections that one node has opened to another, or is opening. Those of subprocesses are unknown."""
    own, other = (getattr(each, "_network", None) for each in (dialer, target))
    if own is None or other is None:
        return 0
    connections = own._transports.authenticator._dials
    return sum(not each.closing and each.remote_address.endswith(f":{other.port}") for each in connections)


async def take(changes: AsyncIterator[ChangeView], count: int) -> list[ChangeView]:
    """Return the next `count` changes."""
    async with asyncio.timeout(PATIENCE_S):
        return [await anext(changes) for _ in range(count)]


async def changes_until(node: Operations, key: str, *, since: int = 0) -> list[ChangeView]:
    """Return the changes after `since`, up to and including the one for row `key`."""
    seen: list[ChangeView] = []
    async with asyncio.timeout(PATIENCE_S):
        async for change in node.changes(since=since):
            seen.append(change)
            if change.key == {"id": key}:
                return seen
    raise AssertionError(f"the changes ended before {key}")


async def pair_of_homes(folder: Path, ports: Sequence[int]) -> tuple[Path, Path]:
    """Create two paired homes with the test table: `a` creates the mesh and `b` joins. Both are left stopped."""
    homes = folder / "a", folder / "b"
    async with Node(homes[0], config=loopback(port=ports[0], name="a")) as a:
        await add_notes(a)
        await join(homes[1], (await a.invite()).invite, name="b")
        async with Node(homes[1], config=loopback(ports[0], port=ports[1], name="b")) as b:
            await add_notes(b)
    return homes


class Process:
    """A `meshnode up` subprocess, reachable through `client` while it runs.

    It is forked unless it has a wrapper command (`before`), runs another `program`, or needs a new interpreter
    (`afresh`), for example to measure memory.
    """

    def __init__(
        self,
        home: Path,
        *arguments: str,
        before: Sequence[str] = (),
        program: Sequence[str] = ("-m", "meshnode"),
        afresh: bool = False,
    ) -> None:
        self.home = home
        self.client: ControlClient
        self.said: list[str] = []
        self.pid = 0  # the node's pid, not a wrapper's
        self._arguments = ["--home", str(home), "up", *arguments]
        self._before, self._program = before, program
        self._afresh = afresh or bool(before) or tuple(program) != ("-m", "meshnode")
        self._process: Running | asyncio.subprocess.Process | None = None
        self._reading: asyncio.Task[None] | None = None

    @classmethod
    def on_loopback(
        cls, home: Path, port: int, *peers: int, before: Sequence[str] = (), afresh: bool = False
    ) -> Process:
        """Create a node that keeps all traffic on loopback."""
        dialed = [text for peer in peers for text in ("--peer", f"127.0.0.1:{peer}")]
        where = ("--no-mdns", "--listen", "127.0.0.1", "--port", str(port))
        return cls(home, *where, *dialed, before=before, afresh=afresh)

    async def start(self) -> None:
        """Start the node and wait until it responds."""
        self._process = await self._started()
        self.pid = 0
        assert self._process.stderr is not None
        line = b""  # ignore output from before a restart
        async with asyncio.timeout(PATIENCE_S):
            while b"is up on" not in line and b'"node-up"' not in line:
                line = await self._process.stderr.readline()
                assert line, f"the node ended while it was starting: {self.said}"
                self.said.append(line.decode().strip())
        self._reading = asyncio.create_task(self._read(self._process.stderr))
        client = await ControlClient.connect(Home(self.home))
        assert client is not None
        self.client = client
        self.pid = (await client.status()).pid or self._process.pid

    async def _started(self) -> Running | asyncio.subprocess.Process:
        environment = {name: value for name, value in os.environ.items() if name != "MESHNODE_HOME"}
        if not self._afresh:
            return await fork(self._arguments, environment, stdin=DEVNULL, stdout=DEVNULL)
        return await asyncio.create_subprocess_exec(
            *(*self._before, sys.executable, *self._program, *self._arguments),
            stdin=DEVNULL,
            stdout=DEVNULL,
            stderr=PIPE,
            env={**environment, "MALLOC_ARENA_MAX": "1"},
        )

    async def kill(self) -> None:
        """Send SIGKILL, so that the node cannot shut down or flush."""
        assert await self._ended(signal.SIGKILL) == -signal.SIGKILL

    async def stop(self) -> None:
        """Send SIGTERM and assert a clean exit."""
        assert await self._ended(signal.SIGTERM) == 0, self.said

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            with suppress(ProcessLookupError):
                await self.__aexit__()  # a leaked node would keep pytest from exiting
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._process is not None and self._process.returncode is None:
            await self._ended(signal.SIGKILL)

    async def _ended(self, number: signal.Signals) -> int:
        assert self._process is not None
        with suppress(ProcessLookupError):  # a test has killed it, and the exit code has yet to be read
            os.kill(self.pid or self._process.pid, number)
        async with asyncio.timeout(PATIENCE_S):
            code = await self._process.wait()
            if self._reading is not None:
                await self._reading
        if isinstance(self._process, Running):
            self._process.close()
        else:
            self._process._transport.close()  # type: ignore[attr-defined]
        return code

    async def _read(self, stream: asyncio.StreamReader) -> None:
        async for line in stream:
            self.said.append(line.decode().strip())


class Load:
    """Writes batches of rows to a node until stopped or the node fails, and counts the acknowledged rows."""

    def __init__(self, node: Operations, *, batch: int = 250) -> None:
        self.written = 0  # number of acknowledged rows
        self._node = node
        self._batch = batch
        self._stopping = False

    async def run(self) -> None:
        """Write until `stop` is called. Errors propagate."""
        while not self._stopping:
            await self._node.import_rows(TABLE, [note(self.written + each) for each in range(self._batch)])
            self.written += self._batch

    def stop(self) -> None:
        """Stop after the current batch."""
        self._stopping = True


def ids(changes: Iterable[ChangeView]) -> list[str]:
    """The row ids of some changes, in order."""
    return [str(change.key["id"]) for change in changes]
