"""The lock that allows one writing process per home and records who holds it.

On Windows, filelock locks another byte than the nodes already installed do, so two of them could write to one home.
"""

import asyncio
import os
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from meshnode.errors import BusyError, ConfigError, ErrorText, reason_of
from meshnode.util.forks import close_in_forks

if sys.platform == "win32":
    import msvcrt
else:
    import fcntl

LOCK_WAIT_S = 10.0
LOCK_POLL_S = 0.05  # an event loop cannot wait on flock
EMBEDDED = "an embedded Node"  # the holder's command, for a node in an application
TOKEN_FILE = "control.token"  # noqa: S105 - beside the lock, and valid only while its writer holds the lock
_EMBEDDED_WAIT_S = 0.25  # lets a new holder replace the record that a killed one left
_LOCKS = Path("/proc/locks")
_HOLDER_BYTES = 4096  # read limit for the lock file
_WINDOWS_OFFSET = 1 << 30  # the byte locked on Windows, beyond the text so that others can read it


class Holder(msgspec.Struct, frozen=True):
    pid: int
    verb: str  # the command; this name is stored in the lock file
    since_ms: int
    control: bool = False  # an embedded node that serves the control socket

    @property
    def unreachable(self) -> bool:
        """Whether this is an application's node, which other processes can neither ask nor expect to end soon."""
        return self.verb == EMBEDDED and not self.control

    @property
    def label(self) -> str:
        return self.verb if self.verb.startswith("an ") else f"`meshnode {self.verb}`"  # as in "an embedded Node"


class HomeLock:
    """A lock held until `release` or until the process exits."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor: int | None = descriptor

    def release(self) -> None:
        """Release the lock. The file stays, because removing it would let two processes lock different files."""
        if self._descriptor is not None:
            os.ftruncate(self._descriptor, 0)
        self.close()

    def close(self) -> None:
        """Close this process's descriptor. After a fork, the lock lasts while the other process has its own."""
        if self._descriptor is not None:
            _unlock_and_close(self._descriptor)
            self._descriptor = None

    def __enter__(self) -> HomeLock:
        return self

    def __exit__(self, *_exc_info: object) -> None:
        self.release()


def try_lock(path: Path, command: str, *, control: bool = False) -> HomeLock | None:
    """Take the lock, or return None if it is held.

    The lock file then names the `command`, and whether it serves the `control` socket. A stale control token is
    removed. Raises ConfigError if the file cannot be opened.
    """
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        raise ConfigError(f"cannot open the lock {path}: {reason_of(error)}") from error
    if not _lock_or_close(descriptor):
        return None
    with suppress(OSError):
        path.with_name(TOKEN_FILE).unlink()  # left by a killed holder, whose port another program may have now
    holder = Holder(pid=os.getpid(), verb=command, since_ms=time.time_ns() // 1_000_000, control=control)
    with suppress(OSError):  # on a full disk the lock still works, without naming its holder
        os.ftruncate(descriptor, 0)
        os.write(descriptor, msgspec.json.encode(holder))
    return close_in_forks(HomeLock(descriptor))


def is_free(path: Path) -> bool:
    """Return whether the lock file exists and nobody holds it. The test holds the lock for a moment."""
    try:
        descriptor = os.open(path, os.O_RDWR)
    except OSError:
        return False
    if was_free := _lock_or_close(descriptor):
        _unlock_and_close(descriptor)
    return was_free


def holder_of(path: Path) -> Holder | None:
    try:
        with path.open("rb") as file:
            return msgspec.json.decode(file.read(_HOLDER_BYTES), type=Holder)
    except OSError, msgspec.MsgspecError:
        return None


def live_holder(path: Path) -> Holder | None:
    """Return the process that the lock file names, if it still holds the lock. Only on Windows is the lock tried."""
    holder = holder_of(path)
    # `os.kill` would take a pid of 0 or less for a group of processes.
    if holder is None or holder.pid <= 0:
        return None
    if sys.platform == "win32":
        return None if is_free(path) else holder
    try:
        locks = _LOCKS.read_text(encoding="ascii").splitlines()
        return holder if locks_file(locks, holder.pid, path.stat().st_ino) else None
    except OSError, UnicodeDecodeError:  # only Linux lists its locks
        return holder if _is_alive(holder.pid) else None


def unreachable_node(path: Path) -> Holder | None:
    """Return the application that is running the node without a control socket, or None."""
    holder = live_holder(path)
    return holder if holder is not None and holder.unreachable else None


def locks_file(locks: Sequence[str], pid: int, inode: int) -> bool:
    """Return whether `pid` locks the inode, given lines like `1: FLOCK ADVISORY WRITE pid major:minor:inode 0 EOF`."""
    lines = (line.split() for line in locks)
    return any(len(fields) > 5 and fields[4] == str(pid) and fields[5].endswith(f":{inode}") for fields in lines)


def _is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except PermissionError:
        return True  # it belongs to another user
    except ProcessLookupError, OverflowError:
        return False
    return True


async def acquire_lock_or[T](
    path: Path,
    command: str,
    instead: Callable[[], Awaitable[T | None]] | None,
    *,
    wait_s: float = LOCK_WAIT_S,
    control: bool = False,
) -> HomeLock | T:
    """Wait for the lock or a result from `instead`, such as a running node. Raises BusyError after `wait_s`.

    A command does not wait for an application without a control socket. Another embedded node does, because it may be
    the same application restarting.
    """
    loop = asyncio.get_running_loop()
    started = loop.time()
    while True:
        if instead is not None and (found := await instead()) is not None:
            return found
        lock = try_lock(path, command, control=control)
        if lock is not None:
            return lock
        waited_s, holder = loop.time() - started, holder_of(path)
        if command != EMBEDDED and holder is not None and holder.unreachable and waited_s >= _EMBEDDED_WAIT_S:
            raise BusyError(unreachable_text(path, holder), text=ErrorText.ALREADY_RUNNING)
        if waited_s >= wait_s:
            raise BusyError(busy_text(path), text=ErrorText.ALREADY_RUNNING)
        await asyncio.sleep(LOCK_POLL_S)


async def acquire_lock(path: Path, command: str, *, wait_s: float = LOCK_WAIT_S, control: bool = False) -> HomeLock:
    """Wait for the lock. Raises BusyError naming its holder after `wait_s`."""
    return await acquire_lock_or(path, command, None, wait_s=wait_s, control=control)


def busy_text(path: Path) -> str:
    holder = holder_of(path)
    who = f"process {holder.pid} ({holder.label})" if holder else "another process"
    return f"{who} is using the node in {path.parent}; wait for it to finish, or stop it"


def unreachable_text(path: Path, holder: Holder) -> str:
    return (
        f"process {holder.pid} ({holder.label}) is using the node in {path.parent} without a control socket; close "
        "that application, or have it open the node with `control=True`"
    )


def _lock_or_close(descriptor: int) -> bool:
    try:
        if sys.platform == "win32":
            # Other processes cannot read locked bytes, so lock one beyond the text that names the holder.
            os.lseek(descriptor, _WINDOWS_OFFSET, os.SEEK_SET)
            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
            os.lseek(descriptor, 0, os.SEEK_SET)
        else:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(descriptor)
        return False
    return True


def _unlock_and_close(descriptor: int) -> None:
    if sys.platform == "win32":  # Windows may take its time to release the locks of a closed file
        with suppress(OSError):
            os.lseek(descriptor, _WINDOWS_OFFSET, os.SEEK_SET)
            msvcrt.locking(descriptor, msvcrt.LK_UNLCK, 1)
    os.close(descriptor)
