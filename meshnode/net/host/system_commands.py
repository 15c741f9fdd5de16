"""Run a system command without a shell or stdin, with limits on its time and output."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from meshnode.errors import TransportError
from meshnode.limits import TOOL_BYTES, TOOL_S
from meshnode.util.child_processes import start_process
from meshnode.util.tasks import shielded

ToolRunner = Callable[[Sequence[str]], Awaitable[bytes]]

_READ_BYTES = 64 * 1024
_LINE_CHARACTERS = 200  # of stderr to include in an error
_KILL_WAIT_S = 1.0  # wait for a killed command; it is abandoned if its children keep its output open


async def run_tool(command: Sequence[str], *, timeout_s: float = TOOL_S, most_bytes: int = TOOL_BYTES) -> bytes:
    """Return a command's stdout. Raises TransportError if it is missing, fails, times out or prints too much."""
    with _StderrPipe() as stderr:
        return await _run(command, stderr, timeout_s, most_bytes)


async def _run(command: Sequence[str], stderr: _StderrPipe, timeout_s: float, most_bytes: int) -> bytes:
    name = command[0]
    try:
        process = await _start(command, stderr.write_fd)
    except FileNotFoundError as error:
        raise TransportError(f"{name} is not installed") from error
    except (OSError, NotImplementedError) as error:  # some event loops do not support subprocesses
        raise TransportError(f"{name} cannot be run: {str(error) or type(error).__name__}") from error
    try:
        async with asyncio.timeout(timeout_s):
            output = await _read_stdout(process, name, most_bytes)
            code = await process.wait()
    except TimeoutError as error:
        await _kill(process)
        raise TransportError(f"{name} did not answer within {timeout_s:g} s") from error
    except BaseException:
        await _kill(process)
        raise
    if code != 0:
        raise TransportError(
            ": ".join(filter(None, (f"{name} exited with code {code}", stderr.first_line_untrusted())))
        )
    return output


class _StderrPipe:
    """Captures up to one pipe buffer of stderr. A command that writes more blocks until it times out.

    An asyncio pipe is unsuitable: if a child process kept it open, the command would never count as finished.
    """

    def __init__(self) -> None:
        self.write_fd = asyncio.subprocess.DEVNULL
        self._read_fd: int | None = None
        if sys.platform != "win32":  # there a read could block
            self._read_fd, self.write_fd = os.pipe()
            os.set_blocking(self._read_fd, False)

    def __enter__(self) -> _StderrPipe:
        return self

    def __exit__(self, *_: object) -> None:
        if self._read_fd is not None:
            os.close(self._read_fd)
            os.close(self.write_fd)

    def first_line_untrusted(self) -> str:
        """Return the first line, truncated and with control characters replaced."""
        output = b""
        if self._read_fd is not None:
            with suppress(BlockingIOError):
                output = os.read(self._read_fd, _READ_BYTES)
        line = next((line.strip() for line in output.decode("utf-8", "replace").splitlines() if line.strip()), "")
        return "".join(each if each.isprintable() else "?" for each in line[:_LINE_CHARACTERS])


async def _start(command: Sequence[str], stderr: int) -> asyncio.subprocess.Process:
    starting = asyncio.ensure_future(
        start_process(
            *command,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=stderr,
            env={**os.environ, "LC_ALL": "C"},
            start_new_session=True,  # so that its children can be killed with it
        )
    )
    try:
        return await shielded(starting)
    except asyncio.CancelledError:
        # If cancelled during startup, asyncio would kill only the command and then wait for its children.
        with suppress(OSError, NotImplementedError):
            await _kill(await starting)
        raise


async def _read_stdout(process: asyncio.subprocess.Process, name: str, most_bytes: int) -> bytes:
    assert process.stdout is not None
    output = bytearray()
    while piece := await process.stdout.read(_READ_BYTES):
        output += piece
        if len(output) > most_bytes:
            raise TransportError(f"{name} printed more than {most_bytes} bytes")
    return bytes(output)


async def _kill(process: asyncio.subprocess.Process) -> None:
    """Kill the process group and drain stdout, since asyncio waits for unread output."""
    with suppress(ProcessLookupError, PermissionError):
        if sys.platform != "win32":
            os.killpg(process.pid, signal.SIGKILL)
        else:
            process.kill()
    assert process.stdout is not None
    with suppress(TimeoutError):
        async with asyncio.timeout(_KILL_WAIT_S):
            while await process.stdout.read(_READ_BYTES):
                pass
            await process.wait()
