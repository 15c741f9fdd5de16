"""The demo's node processes, driven through the ordinary commands and the control socket."""

import asyncio
import os
import signal
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from meshnode.api.views.common import Status
from meshnode.control.client import ControlClient
from meshnode.errors import MeshError, StoreError
from meshnode.home.config_file import change_settings
from meshnode.home.directory import Home
from meshnode.util.child_processes import start_process

START_S = 20.0  # startup timeout
POLL_S = 0.05  # polling interval during startup


@dataclass(slots=True)
class DemoDevice:
    name: str
    home: Path
    extra: Sequence[str] = ()
    process: asyncio.subprocess.Process | None = None
    _node: ControlClient | None = None

    @property
    def log(self) -> Path:
        return self.home.with_name(f"{self.name}.log")

    @property
    def node(self) -> ControlClient:
        assert self._node is not None, f"{self.name} was not started"
        return self._node

    async def run_command(self, *arguments: str, stdin: str = "") -> str:
        """Run a command and return its output. Raises StoreError if it fails."""
        process = await start_process(
            *self._command(*arguments),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        out, err = await process.communicate(stdin.encode())
        if process.returncode:
            raise StoreError(f"`meshnode {arguments[0]}` failed on {self.name}: {err.decode(errors='replace').strip()}")
        return out.decode()

    async def start(self) -> None:
        """Run `meshnode up` and return once it answers."""
        self._node = None  # a new control socket is a new address
        change_settings(self.home / "config.toml", {"desktop_notifications": False})  # its conflicts are on purpose
        with self.log.open("ab") as log:
            self.process = await start_process(
                *self._command("up", *self.extra), stdin=asyncio.subprocess.DEVNULL, stdout=log, stderr=log
            )
        try:
            async with asyncio.timeout(START_S):
                while not await self._answers():
                    if self.process.returncode is not None:
                        raise StoreError(f"the node {self.name} exited while starting: {self._last_log_line()}")
                    await asyncio.sleep(POLL_S)
        except TimeoutError as error:
            raise StoreError(f"the node {self.name} did not answer within {START_S:g} s: see {self.log}") from error

    async def kill(self) -> int:
        """Kill the node with SIGKILL and return its process id."""
        assert self.process is not None
        self.process.kill()
        await self.process.wait()
        return self.process.pid

    async def stop(self) -> None:
        """Stop the node with SIGTERM, or kill it after a timeout."""
        if self.process is None or self.process.returncode is not None:
            return
        self.process.send_signal(signal.SIGTERM)
        try:
            async with asyncio.timeout(START_S):
                await self.process.wait()
        except TimeoutError:
            await self.kill()

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.returncode is None

    async def status(self) -> Status | None:
        if self._node is None or not self.running:
            return None
        try:
            return await self._node.status()
        except MeshError:
            return None

    async def _answers(self) -> bool:
        try:
            self._node = await ControlClient.connect(Home(self.home))
        except MeshError:
            return False
        return self._node is not None

    def _command(self, *arguments: str) -> list[str]:
        return [sys.executable, "-m", "meshnode", "--home", os.fspath(self.home), *arguments]

    def _last_log_line(self) -> str:
        lines = self.log.read_text(errors="replace").strip().splitlines()
        return lines[-1] if lines else "no output"
