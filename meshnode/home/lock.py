"""The lock that allows one writing process per home and records who holds it."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import TypeVar

import msgspec

from meshnode.errors import BusyError, ConfigError, reason_of

LOCK_WAIT_S = 10.0
LOCK_POLL_S = 0.05  # an event loop cannot wait on flock
_HOLDER_BYTES = 4096  # read limit for the lock file
_WINDOWS_OFFSET = 1 << 30  # the byte locked on Windows, beyond the text so that others can read it

T = TypeVar("T")


class Holder(msgspec.Struct, frozen=True):
    """The process that holds the lock, as recorded in the lock file."""

    pid: int
    verb: str  # the command; this name is stored in the lock file
    since_ms: int

    @property
    def label(self) -> str:
        """The command or program, for a message."""
        return self.verb if self.verb.startswith("an ") else f"`meshnode {self.verb}`"


class HomeLock:
    """A lock held until `release` or until the process exits."""

    __slots__ = ("_descriptor",)

    def __init__(self, descriptor: int) -> None:
        self._descriptor: int | None = descriptor

    def release(self) -> None:
        """Release the lock. The file stays, because removing it would let two processes lock different files."""
        if self._descriptor is not None:
            os.ftruncate(self._descriptor, 0)
            os.close(self._descriptor)
            self._descriptor = None

    def __enter__(self) -> HomeLock:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.release()


def try_lock(path: Path, command: str) -> HomeLock | None:
    """Take the lock, or return None if it is held."""
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        raise ConfigError(f"cannot open the lock {path}: {reason_of(error)}") from error
    try:
        _lock_descriptor(descriptor)
    except OSError:
        os.close(descriptor)
        return None
    holder = Holder(pid=os.getpid(), verb=command, since_ms=time.time_ns() // 1_000_000)
    with suppress(OSError):  # on a full disk the lock still works, without naming its holder
        os.ftruncate(descriptor, 0)
        os.write(descriptor, msgspec.json.encode(holder))
    return HomeLock(descriptor)


def holder_of(path: Path) -> Holder | None:
    """Return the holder recorded in the lock file, or None."""
    try:
        with path.open("rb") as file:
            return msgspec.json.decode(file.read(_HOLDER_BYTES), type=Holder)
    except (OSError, msgspec.MsgspecError):
        return None


async def acquire_lock_or(
    path: Path, command: str, instead: Callable[[], Awaitable[T | None]], *, wait_s: float = LOCK_WAIT_S
) -> HomeLock | T:
    """Wait for the lock or a result from `instead`, such as a running node. Raises BusyError after `wait_s`."""
    loop = asyncio.get_running_loop()
    end = loop.time() + wait_s
    while True:
        found = await instead()
        if found is not None:
            return found
        lock = try_lock(path, command)
        if lock is not None:
            return lock
        if loop.time() >= end:
            raise BusyError(busy_text(path))
        await asyncio.sleep(LOCK_POLL_S)


async def acquire_lock(path: Path, command: str, *, wait_s: float = LOCK_WAIT_S) -> HomeLock:
    """Wait for the lock. Raises BusyError naming its holder after `wait_s`."""

    async def nothing() -> None:
        return None

    lock: HomeLock | None = await acquire_lock_or(path, command, nothing, wait_s=wait_s)
    assert lock is not None
    return lock


def busy_text(path: Path) -> str:
    """Return the error message for a lock that is held."""
    holder = holder_of(path)
    who = f"process {holder.pid} ({holder.label})" if holder else "another process"
    return f"{who} is using the node in {path.parent}; wait for it to finish, or stop it"


def _lock_descriptor(descriptor: int) -> None:
    """Lock or raise OSError at once."""
    if os.name == "posix":
        import fcntl  # absent on Windows

        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    else:
        import msvcrt  # present on Windows only

        os.lseek(descriptor, _WINDOWS_OFFSET, os.SEEK_SET)
        msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)  # type: ignore[attr-defined]
        os.lseek(descriptor, 0, os.SEEK_SET)
