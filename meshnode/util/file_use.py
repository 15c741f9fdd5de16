"""Tell whether a program has a file open, even if it holds no lock.

Nothing here opens a descriptor on a POSIX system, because closing it would drop this process's locks on the file. Linux
is asked through the caller's own descriptor, with `lease`. The other platforms are asked beforehand, with `is_open`.
"""

import ctypes
import os
import re
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

_ALL_PIDS: Final = 1  # PROC_ALL_PIDS of <sys/proc_info.h>
_LIBPROC: Final = "/usr/lib/libproc.dylib"
_NAME_BYTES: Final = 64  # `proc_name` needs room for 32
_WITHOUT_WATCHERS: Final = 2  # PROC_LISTPIDSPATH_EXCLUDE_EVTONLY of <libproc.h>
_NETWORK_FILE_SYSTEMS: Final = (b"nfs", b"cifs", b"smb")  # these may refuse a lease although the file is closed

_held: Final = threading.local()


def is_open(path: Path) -> bool:
    """Return whether any process has the file open. It is always False on Linux."""
    if sys.platform == "win32":
        from meshnode.util.windows import sharing

        return sharing.is_open(path)
    return bool(_listed_users(path))


def holder_of(path: Path) -> str:
    """Name another process that has the file open, as `NAME (process ID)`, or return "" if the platform does not tell.

    psutil's `open_files` would touch every file of every process, and hang with any network drive.
    A process chooses its own name, so anything that could pass for markup or a control code is replaced.
    """
    with suppress(OSError):
        for pid in _other_users(path):
            name = re.sub(r"[^\w .+-]", "_", _process_name(pid).decode(errors="replace").strip())
            return f"{name or 'a program'} (process {pid})"
    return ""


def _listed_users(path: Path) -> list[int]:
    """On macOS, return up to two processes that have the file open, which tells whether any other than this one has."""
    if sys.platform == "darwin":
        pids = (ctypes.c_int * 2)()
        find = ctypes.CDLL(_LIBPROC).proc_listpidspath
        size = int(find(_ALL_PIDS, 0, os.fsencode(path), _WITHOUT_WATCHERS, pids, ctypes.sizeof(pids)))
        return list(pids)[: max(size, 0) // ctypes.sizeof(ctypes.c_int)]
    return []


@contextmanager
def borrow_descriptors(path: Path, *, write: bool = False) -> Iterator[tuple[os.stat_result, list[int]]]:
    """Yield the status of a file that the caller has open, and all of this process's descriptors of it.

    There are none if the path names another file by now. Only the caller's own is certain to stay open.
    """
    if sys.platform == "win32":
        with path.open("r+b" if write else "rb") as file:
            yield os.fstat(file.fileno()), [file.fileno()]
        return
    status = path.stat()
    yield status, [each for each in map(int, os.listdir("/dev/fd")) if is_descriptor_of(each, status)]


def is_descriptor_of(descriptor: int, file: os.stat_result) -> bool:
    with suppress(OSError):  # it is closed
        return os.path.samestat(os.fstat(descriptor), file)
    return False


def end_lease() -> None:
    """End this thread's lease, if it has one. Otherwise it would wait for itself to open the file again."""
    if (end := getattr(_held, "end", None)) is not None:
        end()


if sys.platform == "linux":
    import fcntl

    @contextmanager
    def lease(path: Path, seconds: float) -> Iterator[bool]:
        """Yield whether only the caller has the file open. The caller must close it right after the block.

        Until then, but for `seconds` at most, the kernel delays any other program that opens the file.
        """
        try:
            status = path.stat()
            own = list(_descriptors("self", status))
        except OSError:
            own = []
        if len(own) != 1:
            yield not own  # several mean another user in this process; none means that /proc cannot tell
            return
        refusal = _take_lease(own[0])
        if refusal is None:
            with _ending_after(own[0], seconds):
                yield True
        elif isinstance(refusal, BlockingIOError) and not _is_on_network(status):
            yield False  # the kernel refuses a lease while another program has the file open
        else:  # leases need a local file of our own, so search the other processes instead
            yield not any(list(_descriptors(pid, status)) for pid in _other_processes())

    def is_awaited(path: Path) -> bool:
        """Return whether the caller's lease on a file is delaying a program that opens it, or has run out."""
        try:
            own = set(_descriptors("self", path.stat())).intersection(getattr(_held, "descriptors", ()))
        except OSError:
            return False
        return any(fcntl.fcntl(each, fcntl.F_GETLEASE) != fcntl.F_WRLCK for each in own)

    def _other_processes() -> list[str]:
        own = os.readlink("/proc/self")
        return [pid for pid in os.listdir("/proc") if pid.isdigit() and pid != own]

    def _other_users(path: Path) -> Iterator[int]:
        status, name = path.stat(), path.resolve().name
        return (int(pid) for pid in _other_processes() if list(_descriptors(pid, status, name)))

    def _process_name(pid: int) -> bytes:
        return Path(f"/proc/{pid}/comm").read_bytes()

    def _take_lease(descriptor: int) -> OSError | None:
        try:
            fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)  # the default, SIGIO, would end this process
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        except OSError as error:
            return error
        return None

    @contextmanager
    def _ending_after(descriptor: int, seconds: float) -> Iterator[None]:
        """End the lease after `seconds`, or on `end_lease`, if the block is still running then.

        Otherwise it lasts until the descriptor is closed, and so also covers the lock that SQLite takes when closing.
        """

        def end() -> None:
            with suppress(OSError):  # it has ended already
                fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)

        with ExitStack() as stack:
            if seconds:  # with 0, the lease only tests whether the file is open
                timer = threading.Timer(seconds, end)
                timer.start()
                stack.callback(timer.join)
                stack.callback(timer.cancel)
                stack.callback(setattr, _held, "end", None)
                _held.end = end
                outer = getattr(_held, "descriptors", ())
                stack.callback(setattr, _held, "descriptors", outer)
                _held.descriptors = (*outer, descriptor)
            else:
                end()
            yield

    def _descriptors(pid: str, file: os.stat_result, file_name: str = "") -> Iterator[int]:
        """Yield a process's descriptors of a file. Those of other users' processes are hidden.

        With a `file_name`, other files are not touched, which could block on a network drive.
        """
        with suppress(OSError):
            for name in os.listdir(f"/proc/{pid}/fd"):
                with suppress(OSError):
                    link = f"/proc/{pid}/fd/{name}"
                    is_named = not file_name or os.readlink(link).endswith(file_name)
                    if is_named and os.path.samestat(os.stat(link), file):
                        yield int(name)

    def _is_on_network(file: os.stat_result) -> bool:
        # In a line of `mountinfo`, the third field is the device, and the file system type follows " - ".
        device = f"{os.major(file.st_dev)}:{os.minor(file.st_dev)}".encode()
        mounts = (line for line in Path("/proc/self/mountinfo").read_bytes().splitlines() if line.split()[2] == device)
        return any(line.partition(b" - ")[2].startswith(_NETWORK_FILE_SYSTEMS) for line in mounts)

else:

    @contextmanager
    def lease(path: Path, seconds: float) -> Iterator[bool]:
        yield True

    def is_awaited(path: Path) -> bool:
        """Return whether another process is known to have opened a file that the caller has open."""
        return any(_other_users(path))

    def _other_users(path: Path) -> Iterator[int]:
        return (pid for pid in _listed_users(path) if pid != os.getpid())

    def _process_name(pid: int) -> bytes:
        """Return a process's name on macOS, the only one of these platforms that lists a file's users."""
        name = ctypes.create_string_buffer(_NAME_BYTES)
        ctypes.CDLL(_LIBPROC).proc_name(pid, name, _NAME_BYTES)
        return name.value
