"""The client of `support.fork_server`: runs commands in processes that behave like `python -m meshnode`."""

import asyncio
import atexit
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path

import meshnode

PIPE, DEVNULL = asyncio.subprocess.PIPE, asyncio.subprocess.DEVNULL
BUILD = Path(meshnode.__file__).parents[1]
STREAM_BYTES = 1 << 16  # output buffered before the command blocks


class Running:
    """A running command, with the interface of `asyncio.subprocess.Process`."""

    def __init__(self, pid: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self.stdin: asyncio.StreamWriter | None = None
        self.stdout: asyncio.StreamReader | None = None
        self.stderr: asyncio.StreamReader | None = None
        self._transports: list[asyncio.BaseTransport] = []
        self._server_writer = writer
        self._ended = asyncio.create_task(self._wait_for_exit(reader))

    async def wait(self) -> int:
        """Return the exit code, or the negated signal number if the process was killed."""
        return await asyncio.shield(self._ended)

    async def communicate(self, data: bytes | None = None) -> tuple[bytes, bytes]:
        """Write `data` to stdin, close it, and return (stdout, stderr) after the process exits."""
        _, out, err = await asyncio.gather(self._write_stdin(data), _read_all(self.stdout), _read_all(self.stderr))
        await self.wait()
        return out, err

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal, tolerating a process that has only just exited."""
        if self.returncode is not None:
            raise ProcessLookupError
        with suppress(ProcessLookupError):
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def close(self) -> None:
        """Close the pipes and the server connection."""
        for transport in self._transports:
            transport.close()
        self._server_writer.close()

    async def connect(self, streams: Sequence[int | None]) -> None:
        """Wrap the parent's pipe ends in asyncio streams."""
        stdin, stdout, stderr = streams
        if stdin is not None:
            self.stdin = await self._writer(stdin)
        if stdout is not None:
            self.stdout = await self._reader(stdout)
        if stderr is not None:
            self.stderr = await self._reader(stderr)

    async def _wait_for_exit(self, reader: asyncio.StreamReader) -> int:
        self.returncode = int(await reader.readline())
        self._server_writer.close()
        return self.returncode

    async def _write_stdin(self, data: bytes | None) -> None:
        if self.stdin is None:
            return
        with suppress(BrokenPipeError, ConnectionResetError):
            if data:
                self.stdin.write(data)
                await self.stdin.drain()
        self.stdin.close()

    async def _reader(self, end: int) -> asyncio.StreamReader:
        reader = asyncio.StreamReader(STREAM_BYTES)
        transport, _ = await asyncio.get_running_loop().connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(reader), os.fdopen(end, "rb", buffering=0)
        )
        self._transports.append(transport)
        return reader

    async def _writer(self, end: int) -> asyncio.StreamWriter:
        loop = asyncio.get_running_loop()
        transport, protocol = await loop.connect_write_pipe(
            asyncio.streams.FlowControlMixin, os.fdopen(end, "wb", buffering=0)
        )
        self._transports.append(transport)
        return asyncio.StreamWriter(transport, protocol, None, loop)


async def _read_all(stream: asyncio.StreamReader | None) -> bytes:
    return b"" if stream is None else await stream.read()


@cache
def _server(build: Path, preload: tuple[str, ...]) -> Path:
    """Start a fork server for the package in `build`, and return its socket path. It exits with this process."""
    folder = Path(tempfile.mkdtemp(prefix="meshnode-forks-"))
    program = [sys.executable, str(Path(__file__).parent / "fork_server.py"), str(folder / "socket"), *preload]
    environment = {**os.environ, "PYTHONPATH": str(build)}
    pipe = subprocess.PIPE
    server = subprocess.Popen(program, stdin=pipe, stdout=pipe, env=environment, start_new_session=True)
    atexit.register(_stop, server, folder)
    assert server.stdout is not None
    assert server.stdout.readline() == b"ready\n"
    return folder / "socket"


def _stop(server: subprocess.Popen[bytes], folder: Path) -> None:
    with server:
        assert server.stdin is not None
        server.stdin.close()
    shutil.rmtree(folder)


async def fork(
    arguments: Sequence[str],
    environment: Mapping[str, str],
    *,
    stdin: int = PIPE,
    stdout: int = PIPE,
    stderr: int = PIPE,
    code: str | None = None,
    build: Path | None = None,
    preload: tuple[str, ...] = (),
) -> Running | asyncio.subprocess.Process:
    """Start `meshnode ARGUMENTS`, or `code` if given. Each stream is PIPE, DEVNULL or a file descriptor.

    `build` is a folder with another version of the package, and becomes the working directory. `preload` names
    the modules that `code` needs, if it is another program.
    """
    if build is not None:
        environment = {**environment, "PYTHONPATH": str(build)}
    if not hasattr(os, "fork"):
        program = ("-m", "meshnode") if code is None else ("-c", code)
        return await asyncio.create_subprocess_exec(
            sys.executable, *program, *arguments, stdin=stdin, stdout=stdout, stderr=stderr, env=environment, cwd=build
        )
    ends = [_ends(kind, reads=reads) for kind, reads in ((stdin, True), (stdout, False), (stderr, False))]
    theirs = [end for end, _, _ in ends]
    request = {
        "arguments": list(arguments),
        "code": code,
        "environment": dict(environment),
        "folder": str(build or Path.cwd()),
    }
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(str(await asyncio.to_thread(_server, build or BUILD, preload)))
    socket.send_fds(connection, [json.dumps(request).encode() + b"\n"], theirs)
    for end, _, made in ends:
        if made:
            os.close(end)
    reader, writer = await asyncio.open_connection(sock=connection)
    running = Running(int(await reader.readline()), reader, writer)
    await running.connect([ours for _, ours, _ in ends])
    return running


def _ends(kind: int, *, reads: bool) -> tuple[int, int | None, bool]:
    """Return the child's descriptor, the parent's descriptor, and whether the child's was opened here."""
    if kind == DEVNULL:
        return os.open(os.devnull, os.O_RDWR), None, True
    if kind != PIPE:
        return kind, None, False
    read, write = os.pipe()
    return (read, write, True) if reads else (write, read, True)
