"""Flush written data to permanent storage, and rename files atomically."""

import errno
import os
import sys
from pathlib import Path
from time import sleep
from typing import Final

UNSUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)
_IN_USE: Final = (5, 32, 33)  # ERROR_ACCESS_DENIED, ERROR_SHARING_VIOLATION, ERROR_LOCK_VIOLATION
_DELAYS_S: Final = (0.01, 0.02, 0.05, 0.1, 0.2, *[0.5] * 9)  # about five seconds in total


def sync_to_disk(descriptor: int) -> None:
    """Flush an open file or folder so that it survives a power cut. Raises OSError."""
    if sys.platform == "darwin":  # its fsync leaves the data in the drive's cache
        import fcntl

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in UNSUPPORTED:  # after an I/O error, fsync could report a false success
                raise
        else:
            return
    os.fsync(descriptor)


def replace_file(source: Path, target: Path) -> None:
    """Rename `source` over `target`. Raises OSError, with both files unchanged.

    Windows refuses while either file is open, and virus scanners, indexers and editors often open files briefly.
    """
    delays = iter(_DELAYS_S)
    while True:
        try:
            source.replace(target)
        except PermissionError as error:
            if getattr(error, "winerror", None) not in _IN_USE:
                raise
            if (delay := next(delays, None)) is None:
                error.strerror = "another program has the file open, or access to it is denied"
                raise
            sleep(delay)
        else:
            return
