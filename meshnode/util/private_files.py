"""Owner-only files and folders: atomic writes and permission checks."""

import errno
import os
import stat
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from meshnode.errors import ConfigError, IdentityError, NotFoundError, reason_of
from meshnode.util.disk_sync import UNSUPPORTED, replace_file, sync_to_disk

_OTHERS = 0o077  # permission bits for group and others


def create_private_file(path: Path) -> BinaryIO:
    """Create an owner-only file and open it for writing. Raises OSError, such as FileExistsError."""
    if sys.platform == "win32":
        from meshnode.util.windows.acl import create_owner_only

        return os.fdopen(create_owner_only(path), "wb")
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb")


def make_folder_private(folder: Path) -> None:
    """Restrict a folder to its owner, unless another user owns it or its file system has no permissions."""
    if sys.platform == "win32":
        from meshnode.util.windows.acl import restrict_folder

        with suppress(OSError):  # each key file has its own ACL
            restrict_folder(folder)
    else:
        with suppress(PermissionError):
            folder.chmod(0o700)


def write_private(path: Path, data: bytes, *, ready: Callable[[], None] = lambda: None) -> None:
    """Write an owner-only file atomically and durably.

    `ready` is called just before the rename. If it raises, nothing is changed.
    """
    temporary = path.with_name(f".{path.name}.{os.getpid()}")
    try:
        temporary.unlink(missing_ok=True)
        with create_private_file(temporary) as file:
            file.write(data)
            file.flush()
            sync_to_disk(file.fileno())
        ready()
        replace_file(temporary, path)
        sync_folder(path.parent)
    except BaseException as error:
        with suppress(OSError):
            temporary.unlink(missing_ok=True)
        if isinstance(error, OSError):
            raise ConfigError(f"cannot write {path}: {reason_of(error)}") from error
        raise


def open_file(path: Path) -> BinaryIO:
    """Open a regular file for reading. Anything else raises OSError, since a pipe could block forever."""
    try:
        descriptor = os.open(path, os.O_RDONLY | getattr(os, "O_NONBLOCK", 0) | getattr(os, "O_BINARY", 0))
    except BlockingIOError:  # the file may be under a Linux lease
        if not path.is_file():
            raise
        descriptor = os.open(path, os.O_RDONLY)  # waits for the end of a lease (`file_use`)
    kind = os.fstat(descriptor).st_mode
    if stat.S_ISREG(kind):
        return os.fdopen(descriptor, "rb")
    os.close(descriptor)
    if stat.S_ISDIR(kind):
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), str(path))
    raise OSError(errno.EINVAL, "it is a pipe or a device, not a regular file", str(path))


def read_private(path: Path, limit: int) -> bytes:
    """Read up to `limit` bytes of an owner-only file. Raises NotFoundError or IdentityError."""
    try:
        with open_file(path) as file:
            if os.name == "posix" and os.fstat(file.fileno()).st_mode & _OTHERS:
                raise _exposed_error(path)
            return file.read(limit)
    except FileNotFoundError as error:
        raise NotFoundError(f"{path} is missing") from error
    except OSError as error:
        raise IdentityError(f"cannot read the key file {path}: {reason_of(error)}") from error


def require_private_file(path: Path) -> None:
    """Raise IdentityError if the file exists and other users can access it."""
    if os.name == "posix" and path.exists() and path.stat().st_mode & _OTHERS:
        raise _exposed_error(path)


def require_private_folder(folder: Path) -> None:
    """Raise IdentityError if other users can access the folder, since they might replace the keys in it."""
    if os.name == "posix" and folder.exists() and folder.stat().st_mode & _OTHERS:
        raise IdentityError(
            f"the folder {folder} holds the node's keys but is accessible to other users: run `chmod 700 {folder}`, "
            "or choose another --home"
        )


def _exposed_error(path: Path) -> IdentityError:
    return IdentityError(f"{path} can be read by others and may have been exposed: run `chmod 600 {path}`")


def sync_folder(folder: Path) -> None:
    """Flush a folder's entries to disk, if its file system can. Some shared folders and FUSE mounts cannot."""
    if os.name != "posix":
        return  # Windows cannot open a folder, and journals its entries
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        sync_to_disk(descriptor)
    except OSError as error:
        if error.errno not in (*UNSUPPORTED, errno.ENOSYS, errno.EBADF):
            raise
    finally:
        os.close(descriptor)
