"""Give an application's files the content of another version.

A file is changed in place, as a commit would change it. After a rename, a program that had just opened the old file, or
a container that mounts it, would go on writing to a file without a name.

First every new file is *staged* in its folder: as a verified *draft*, and as a rollback journal with the pages that it
will overwrite (sqlite.org/fileformat.html §3). Only those pages are then written, under SQLite's exclusive lock. After
a crash, whichever program opens a database first rolls it back.
"""

import os
import shutil
import sqlite3
import struct
import sys
from array import array
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from meshnode.app_files.sqlite import access, app_file
from meshnode.app_files.whole_files import inspection, pages, repair, snapshots
from meshnode.app_files.whole_files.handles import ChangedError, Handle, open_all
from meshnode.app_files.whole_files.pages import Progress
from meshnode.app_files.whole_files.state import Defect, Identity, Stamp
from meshnode.app_files.whole_files.versions import BLOCK_BYTES, PLAIN_BYTES, Content
from meshnode.errors import CodecError, MeshError, StoreError
from meshnode.mesh.retention.adoption_copies import unused_path
from meshnode.util import file_use
from meshnode.util.disk_sync import replace_file, sync_to_disk
from meshnode.util.file_guard import SUFFIXES
from meshnode.util.paths import file_size
from meshnode.util.private_files import sync_folder
from meshnode.util.temp_files import TempFile

_LEASE_S: Final = 40.0  # by default, Linux ends a lease after delaying a program for 45 seconds
_SETTLE_S: Final = 0.1  # the longest that the locks are kept only to save reading the files again
_JOURNAL_HEADER: Final = struct.Struct(">8siIIII484x")  # magic, records, nonce, pages, sector size, page size
_JOURNAL_MAGIC: Final = bytes.fromhex("d9d505f920a163d7")
_ALL_RECORDS: Final = -1
_CHECKSUM_STEP: Final = 200


class Replacement(ExitStack):
    """Replaces files, provided that they are closed and still have their `stamps`. Closing removes the drafts."""

    def __init__(self, stamps: Mapping[Path, Stamp]) -> None:
        super().__init__()
        self.has_begun = False  # a file may have been changed
        self.identities: tuple[Identity, ...] = ()  # set once all files are complete
        self.new_stamps: dict[Path, Stamp] = {}  # empty if the application may have written before they were taken
        self.staged: dict[Path, _Staged] = {}
        self._stamps = stamps
        self._has_repaired = False  # a new checksum changes the digest, so the files must be read again

    def stage(self, path: Path, chunks: Iterable[bytes], expected: Content, progress: Progress) -> None:
        """Prepare one file. Raises CodecError unless the new content is intact and has the expected digest."""
        if path.exists() and not os.access(path, os.W_OK):
            raise StoreError(f"{path} is read-only")
        draft = self._create_beside(path)
        pages.write_verified(draft.file.write, chunks, expected, progress)
        draft.file.flush()
        if expected.is_database and repair.repair_header(draft.path):
            self._has_repaired = True
        if expected.is_database and inspection.defect_of(draft.path):
            raise CodecError("it is not an intact database")
        staged = self.staged[path] = _Staged(draft, expected)
        with open_all([path]) as handles:
            if handle := handles.get(path):
                staged.compare(handle, self._create_beside(path) if expected.is_database else None, progress)
            else:
                sync_to_disk(draft.file.fileno())

    def install(self) -> None:
        """Write the staged files. Raises InUseError or ChangedError if that must wait."""
        try:
            with open_all(self._stamps, _LEASE_S, write=True) as handles:
                self._lock(handles)
                self.has_begun = True
                self._write(handles)
        except MeshError, OSError:
            for path in (path for path, each in self.staged.items() if each.journal and self.has_begun):
                with suppress(MeshError), app_file.open_file(path) as db:
                    app_file.schema_version(db)  # rolls it back
            raise

    def _create_beside(self, path: Path) -> TempFile:
        file = TempFile(path.resolve().parent)
        self.callback(file.discard)
        return file

    def _lock(self, handles: Mapping[Path, Handle]) -> None:
        """Lock the databases until they are closed, and check that no program has got in first."""
        self._check_unchanged(self._stamps)
        for path, stamp in self._stamps.items():
            # Only a lost or damaged file has these left, and its copy has them. SQLite would apply them to the new one.
            for suffix in filter(None, SUFFIXES if stamp.wal or not stamp.database else ()):
                Path(f"{path.resolve()}{suffix}").unlink(missing_ok=True)
        self._stamps = {path: Stamp(stamp.database) for path, stamp in self._stamps.items()}
        _give_way(handles)  # so that a program which has just started does not meet the lock
        for handle in handles.values():
            _lock_exclusively(handle)
        _give_way(handles)
        self._check_unchanged(self._stamps)

    def _write(self, handles: Mapping[Path, Handle]) -> None:
        """Write what can be rolled back first, and commit it last, so that a crash rarely leaves a mixture."""
        journaled = [path for path, each in self.staged.items() if each.journal]
        for path in sorted(self.staged, key=lambda each: each not in journaled):
            self._check_unchanged([path])  # no lock protects a plain file, nor any file from a rename
            if path in handles:
                self.staged[path].overwrite(handles[path])
            else:
                self.staged[path].create(path.resolve())
        written = {path: snapshots.stamp_of(path) for path in self.staged}
        self._check_unchanged(self._stamps.keys() - written)
        if not all(self.staged[path].is_in(handles[path]) for path in handles.keys() & written):
            raise ChangedError
        for path in journaled:
            handles[path].beside("-journal").unlink()
            for suffix in () if sys.platform == "win32" else ("-wal", "-shm"):  # empty leftovers
                handles[path].beside(suffix).unlink(missing_ok=True)
        for folder in {path.resolve().parent for path in self.staged}:
            sync_folder(folder)
        self._record(handles, written)

    def _check_unchanged(self, paths: Iterable[Path]) -> None:
        if any(snapshots.stamp_of(path) != self._stamps[path] for path in paths):
            raise ChangedError

    def _record(self, handles: Mapping[Path, Handle], written: Mapping[Path, Stamp]) -> None:
        headers = (handles[path].header() if path in handles else self.staged[path].header for path in self._stamps)
        self.identities = tuple(map(snapshots.identity_of, self._stamps, headers, strict=False))
        is_known = not self._has_repaired and all(each.journal for each in self.staged.values())
        if is_known and snapshots.settles_in_s(written.values()) < _SETTLE_S:
            snapshots.settle(written.values())
            self.new_stamps = {**self._stamps, **written}


class _Staged:
    """One file's draft, and how it differs from the file."""

    def __init__(self, draft: TempFile, content: Content) -> None:
        self.draft = draft
        self.header = inspection.header_of(draft.path)
        self.journal: TempFile | None = None
        self.uncut_digest = ""  # of a plain file that has been overwritten, and not truncated yet
        self._content = content
        self._page_size = PLAIN_BYTES  # a plain file is written at once
        self._offsets = array("q", [0])  # of the pages to write

    def compare(self, handle: Handle, journal: TempFile | None, progress: Progress) -> None:
        """Find the pages of a database that differ, and write their old content to the journal."""
        if journal is None:
            rest = handle.read(self._content.size, PLAIN_BYTES)
            self.uncut_digest = pages.hash_of([self.draft.path.read_bytes(), rest])
            return
        size = self._page_size = pages.page_size_of(handle.header()) or BLOCK_BYTES
        old_pages, total = -(-handle.status.st_size // size), max(handle.status.st_size, self._content.size)
        journal.file.write(_JOURNAL_HEADER.pack(_JOURNAL_MAGIC, _ALL_RECORDS, 0, old_pages, _JOURNAL_HEADER.size, size))
        self._offsets, chunks = array("q"), inspection.chunks_of(self.draft.path)
        for start in range(0, total, pages.CHUNK_BYTES):
            old, new = handle.read(start, pages.CHUNK_BYTES), next(chunks, b"")
            header_page = {0} if start == 0 else set()  # `overwrite` may change it, even if it does not differ
            for at in sorted(header_page.union(pages.differing(old, new, size))):
                self._offsets.append(start + at)
                if at < len(old) and start + at not in pages.LOCK_BYTES:
                    page = old[at : at + size].ljust(size, b"\0")
                    checksum = sum(page[-_CHECKSUM_STEP::-_CHECKSUM_STEP])
                    journal.file.write(((start + at) // size + 1).to_bytes(4) + page + checksum.to_bytes(4))
            progress(start, total)
        journal.file.flush()
        _copy_permissions(handle.path, journal.path)  # the application may have to roll it back
        sync_to_disk(journal.file.fileno())
        self.journal = journal

    def overwrite(self, handle: Handle) -> None:
        (descriptor,) = handle.descriptors
        header = self._header_for(handle) if self.journal else b""
        if self.journal:
            self.journal.file.close()
            replace_file(self.journal.path, handle.beside("-journal"))
            sync_folder(handle.path.parent)
        with self.draft.path.open("rb") as draft, open(descriptor, "r+b", closefd=False) as file:
            for offset in self._offsets:
                start = pages.LOCK_BYTES.stop if offset in pages.LOCK_BYTES else offset  # Windows cannot write those
                file.seek(draft.seek(start))
                file.write(draft.read(offset + self._page_size - start))
            file.seek(0)
            file.write(header)
        os.ftruncate(descriptor, self._content.size)
        sync_to_disk(descriptor)

    def create(self, path: Path) -> None:
        self.draft.file.close()  # before an application can lock the new file, since closing drops its locks
        try:
            os.link(self.draft.path, path)  # unlike a rename, this never overwrites
        except OSError:  # the name is taken, or the file system has no hard links
            if path.exists():
                raise ChangedError from None
            replace_file(self.draft.path, path)
        self.draft.discard()

    def is_in(self, handle: Handle) -> bool:
        """Return whether the file that was overwritten is still at its path, and nobody has written to it since."""
        is_intact = self.journal is not None or pages.hash_of([handle.read(0, PLAIN_BYTES)]) == self._content.digest
        return is_intact and os.path.samestat(handle.path.stat(), handle.status)

    def _header_for(self, handle: Handle) -> bytes:
        """Return the draft's header, changed only if an overlooked connection would otherwise keep a stale cache.

        With a WAL there is none, because its lock would have kept this one out. A page with reserved bytes is never
        changed, since they may be its checksum.
        """
        header, old, counters = self.header, handle.header(), []
        if pages.is_wal(old) or pages.reserved_size(header):
            return header
        if header[pages.CACHE_CHECK] == old[pages.CACHE_CHECK]:
            counters += [pages.CHANGE_COUNTER, pages.VALID_FOR]
        if header[pages.SCHEMA_COOKIE] == old[pages.SCHEMA_COOKIE]:
            with suppress(sqlite3.DatabaseError), inspection.open_copy(self.draft.path) as draft:
                if inspection.schema_of(draft) != inspection.schema_of(handle.db):
                    counters.append(pages.SCHEMA_COOKIE)
        return bytes(pages.with_added(header, 1, *counters))


def _give_way(paths: Iterable[Path]) -> None:
    if any(map(file_use.is_awaited, paths)):
        raise access.InUseError


def _lock_exclusively(handle: Handle) -> None:
    try:
        handle.db.execute("PRAGMA busy_timeout = 0")  # while it waited, it would keep the application from reading
        if not handle.status.st_size:
            handle.db.execute("PRAGMA journal_mode = MEMORY")  # or locking would create a journal
        handle.db.executescript("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; ROLLBACK")
    except sqlite3.DatabaseError as error:
        if not inspection.is_damage(error):  # if SQLite cannot lock it, it cannot commit to it either
            raise


def keep_copy(home: Path, now_ms: int, progress: Progress, path: Path) -> Path | None:
    """Copy a closed file to `before-adopt`, and return the copy's path. Return None if there is nothing to keep."""
    path, copy = path.resolve(), unused_path(path, home, now_ms)
    parts = {each: Path(f"{copy}{each}") for each in SUFFIXES if file_size(Path(f"{path}{each}"))}
    if not parts:
        return None
    copy.parent.mkdir(mode=0o700, exist_ok=True)
    try:
        if isinstance(snapshots.take(path, copy, progress), Defect):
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


def remove_database(path: Path) -> None:
    for suffix in SUFFIXES:
        Path(f"{path}{suffix}").unlink(missing_ok=True)


def _copy_permissions(source: Path, target: Path) -> None:
    """Copy the mode and the extended attributes, and as much of the ownership as this user may set."""
    if sys.platform != "win32":
        found = source.stat()
        for owner in ((-1, found.st_gid), (found.st_uid, -1)):
            with suppress(PermissionError):
                os.chown(target, *owner)
    shutil.copystat(source, target)
