"""Put a new database in place of an application's file, with one rename.

The *draft* is the new file, complete and on disk, in the same folder. A crash leaves the old file or the new one.
"""

from __future__ import annotations

import os
import shutil
import sys
import time
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from meshnode.errors import BusyError, CodecError
from meshnode.features.adoption import backups
from meshnode.features.adoption.file import access
from meshnode.features.whole_files import snapshots
from meshnode.features.whole_files.snapshots import Progress
from meshnode.features.whole_files.state import Defect, Installation, Stamp
from meshnode.features.whole_files.versions import Content
from meshnode.util import file_use
from meshnode.util.disk_sync import replace_file, sync_to_disk
from meshnode.util.file_guard import SUFFIXES
from meshnode.util.private_files import sync_folder
from meshnode.util.temp_files import TempFile

_LEASE_S: Final = access.Timing().lease_s
_BACKDATE_NS: Final = 3 * 10**9  # so that the application's first write changes the mtime, however coarse that is
_LATECOMER_S: Final = 0.005  # lets an `open` that found the old file before the rename reach the lease


class ChangedError(BusyError):
    """The file must be read again before it can be replaced."""

    def __init__(self) -> None:
        super().__init__("it has changed since it was last read")


def check_closed(path: Path) -> None:
    """Raise InUseError if a program has the file open."""
    if path.exists():
        with access.open_if_closed(path, 0):
            pass


def fill(draft: TempFile, chunks: Iterable[bytes], expected: Content, progress: Progress) -> None:
    """Write a draft, and read it back. Raises CodecError unless it is an intact database with the expected digest."""
    for chunk in chunks:
        draft.file.write(chunk)
        progress(draft.file.tell(), expected.size)
    draft.file.flush()
    sync_to_disk(draft.file.fileno())
    found = snapshots.examine(draft.path)
    if isinstance(found, Defect):
        raise CodecError("it is not an intact database")
    if found.digest != expected.digest:
        raise CodecError("it does not match its digest")


def keep_copy(path: Path, home: Path, now_ms: int, progress: Progress) -> Path | None:
    """Copy a closed file to `before-adopt`, and return the copy's path. Return None if there is nothing to keep."""
    path, copy = path.resolve(), backups.unused_path(path, home, now_ms)
    parts = {each: Path(f"{copy}{each}") for each in SUFFIXES if _has_content(Path(f"{path}{each}"))}
    if not parts:
        return None
    copy.parent.mkdir(mode=0o700, exist_ok=True)
    try:
        if isinstance(snapshots.take(path, copy, progress, only_if_closed=True), Defect):
            for suffix, part in parts.items():  # SQLite cannot copy it, and has no locks on it to lose
                with suppress(FileNotFoundError):
                    shutil.copyfile(f"{path}{suffix}", part)
        for part in filter(Path.exists, parts.values()):
            with part.open("r+b") as file:
                sync_to_disk(file.fileno())
        sync_folder(copy.parent)
    except BaseException:
        remove_database(copy)
        raise
    return copy


def install(draft: TempFile, path: Path, stamp: Stamp) -> Stamp | None:
    """Move a draft over a file that is closed and still has `stamp`. Raises InUseError or ChangedError otherwise.

    Return the new stamp, or None if the application has already written to the new file.
    """
    path = path.resolve()  # a symbolic link stays one
    if stamp.database:
        _copy_permissions(path, draft.path)
    os.utime(draft.path, ns=(time.time_ns() - _BACKDATE_NS,) * 2)
    written = snapshots.stamp_of(draft.path).database[:3]
    with ExitStack() as held:
        if stamp.database:
            held.enter_context(access.open_if_closed(path, _LEASE_S))
        if snapshots.stamp_of(path) != stamp:
            raise ChangedError
        # SQLite would apply these to the new file. Their commits are in the old one, or in its copy.
        for suffix in filter(None, SUFFIXES):
            Path(f"{path}{suffix}").unlink(missing_ok=True)
        sync_folder(path.parent)
        if sys.platform == "win32":  # it renames only closed files, which also keeps the application safe
            held.close()
            draft.file.close()
        held.callback(draft.file.close)  # before an application can lock the new file, since closing drops its locks
        held.enter_context(file_use.lease(draft.path, _LEASE_S))
        _swap(draft.path, path)
    sync_folder(path.parent)
    found = snapshots.stamp_of(path)
    return found if found.database[:3] == written and not found.wal else None


def has_happened(installation: Installation, path: Path) -> bool:
    """Return whether an interrupted installation got as far as the rename."""
    is_draft = snapshots.stamp_of(path).database[:1] == (installation.inode,)
    return is_draft and not os.path.exists(installation.draft)


def clean_up(installation: Installation) -> None:
    """Remove the temporary files of an installation."""
    for each in (Path(installation.draft), _old_name(Path(installation.draft))):
        each.unlink(missing_ok=True)


def remove_database(path: Path) -> None:
    for suffix in SUFFIXES:
        Path(f"{path}{suffix}").unlink(missing_ok=True)


def _swap(draft: Path, path: Path) -> None:
    """Rename the draft, unless a program is about to open the old file. Raises InUseError then.

    The lease only delays such a program. It would go on to use a file without a name, beside the new file's WAL.
    """
    old = _old_name(draft)
    with suppress(OSError):  # there is no old file, or its file system has no hard links
        os.link(path, old)
    if file_use.is_awaited(path):
        raise access.InUseError
    replace_file(draft, path)
    time.sleep(_LATECOMER_S)
    if file_use.is_awaited(old):
        replace_file(old, path)
        raise access.InUseError


def _old_name(draft: Path) -> Path:
    return Path(f"{draft}.old")


def _has_content(path: Path) -> bool:
    return path.is_file() and path.stat().st_size > 0


def _copy_permissions(source: Path, target: Path) -> None:
    """Copy the mode and the extended attributes, and as much of the ownership as this user may set."""
    if sys.platform != "win32":
        found = source.stat()
        for owner in ((-1, found.st_gid), (found.st_uid, -1)):
            with suppress(PermissionError):
                os.chown(target, *owner)
    shutil.copystat(source, target)
