"""Flush written data to permanent storage."""

from __future__ import annotations

import errno
import os
import sys
from typing import Final

_UNSUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)


def sync_to_disk(descriptor: int) -> None:
    """Flush an open file or folder so that it survives a power cut. Raises OSError."""
    if sys.platform == "darwin":  # its fsync leaves the data in the drive's cache
        import fcntl

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:  # after an I/O error, fsync could report a false success
                raise
        else:
            return
    os.fsync(descriptor)
