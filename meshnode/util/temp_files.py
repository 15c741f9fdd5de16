"""Temporary files beside their destination, cleaned up after a crash or a full disk.

A temporary file is locked while in use. Creating one removes any unlocked leftovers in the same folder. Leftovers
remain on file systems without locks, such as some network shares. On Windows they are removed once they are a day old.
"""

import os
import re
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from meshnode.util.private_files import create_private_file

_PREFIX: Final = ".meshnode-draft."
_TEMP_NAME: Final = re.compile(r"\.meshnode-draft\.[0-9a-f]{16}(\.old)?")  # release 0.3.0 could leave the latter
_ABANDONED_S: Final = 24 * 3600
_TRIES: Final = 8  # another process may remove a new file before it is locked


class TempFile:
    """A new owner-only file in `folder`. Raises OSError if it cannot be created."""

    def __init__(self, folder: Path) -> None:
        remove_leftovers(folder)
        for _ in range(_TRIES):
            self.path = folder / f"{_PREFIX}{os.urandom(8).hex()}"
            self.file = create_private_file(self.path)
            _lock(self.file.fileno(), wait=True)  # waits for any process that is removing it
            if self.path.exists():  # before it was locked, another process may have taken it for a leftover
                return
            self.file.close()
        raise OSError(None, "another program keeps removing the temporary file")

    def discard(self) -> None:
        """Close the file and remove it, unless it was renamed into place."""
        with suppress(OSError):  # flushing fails on a full disk
            self.file.close()
        with suppress(OSError):
            self.path.unlink(missing_ok=True)


def remove_leftovers(folder: Path) -> None:
    with suppress(OSError):
        for entry in os.scandir(folder):
            if _TEMP_NAME.fullmatch(entry.name) and entry.is_file(follow_symlinks=False):
                _remove_if_abandoned(Path(entry.path))


def _remove_if_abandoned(path: Path) -> None:
    with suppress(OSError):
        if sys.platform == "win32":
            # Windows refuses to delete an open file. A recent one may have been closed only to be renamed.
            if time.time() - path.stat().st_mtime > _ABANDONED_S:
                path.unlink()
            return
        descriptor = os.open(path, os.O_WRONLY)
        try:
            if _lock(descriptor, wait=False):
                path.unlink(missing_ok=True)
        finally:
            os.close(descriptor)


def _lock(descriptor: int, *, wait: bool) -> bool:
    """Lock a file until it is closed. Return False if it is already locked or locks are unsupported."""
    if sys.platform == "win32":
        return False
    import fcntl

    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
    except OSError:
        return False
    return True
