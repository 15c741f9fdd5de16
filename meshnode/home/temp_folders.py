"""Private temporary folders. One left by a killed process is removed when the next is created beside it."""

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Final

from meshnode.errors import ConfigError
from meshnode.home.lock import holder_of, try_lock

_PREFIX: Final = ".meshnode-scratch."
_LOCK: Final = "lock"


@contextmanager
def scratch_folder(parent: Path) -> Iterator[Path]:
    """Create a folder of mode 0700 in `parent`, and remove it afterwards. Raises OSError."""
    remove_abandoned(parent)
    folder = Path(tempfile.mkdtemp(prefix=_PREFIX, dir=parent))
    try:
        # The lock shows other processes that the folder is in use. "backup" only labels its holder.
        with try_lock(folder / _LOCK, "backup") or nullcontext():
            yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def remove_abandoned(parent: Path) -> None:
    """Delete the folders whose creator has died: their lock file names a holder, but the lock is free."""
    for folder in parent.glob(f"{_PREFIX}*"):
        with suppress(OSError, ConfigError):
            # The parent may be shared with other users, whose folders and links must not be followed.
            ours = sys.platform == "win32" or folder.lstat().st_uid == os.getuid()
            if ours and holder_of(folder / _LOCK) and (lock := try_lock(folder / _LOCK, "backup")):
                lock.release()
                shutil.rmtree(folder)
