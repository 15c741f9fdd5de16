"""Tell a file from an earlier one that had the same path and inode number."""

import ctypes
import os
import struct
import sys
from pathlib import Path
from typing import Final

_AT_FDCWD: Final = -100
_STATX_BTIME: Final = 0x800
_STATX: Final = struct.Struct("=I28xQ40xqI164x")  # the mask, inode number and birth time of <linux/stat.h>


def birth_of(path: Path) -> str:
    """Return a file's inode number and birth time, or "" if it is missing or has no birth time."""
    if sys.platform == "linux":  # where `os.stat` has no birth time
        result = ctypes.create_string_buffer(_STATX.size)
        statx = getattr(ctypes.CDLL(None), "statx", None)
        if statx is None or statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, result):
            return ""
        mask, inode, seconds, nanoseconds = _STATX.unpack(result.raw)
        return f"{inode} {seconds}.{nanoseconds:09}" if mask & _STATX_BTIME else ""
    try:
        found = path.stat()
    except OSError:
        return ""
    return f"{found.st_ino} {getattr(found, 'st_birthtime', found.st_ctime)}"  # Windows also gives it as the ctime
