"""Copy one committed state of an application's files.

Without a WAL, a reader's lock would make the application's commits fail. Such a file is copied without a lock, and the
copy counts only if nothing was being written before or after it, and the stamp has not changed in between. A check of
the copy could not replace that: half of a transaction is often a valid database.
"""

import sqlite3
import threading
import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from meshnode.app_files.sqlite import access, app_file
from meshnode.app_files.whole_files import pages, repair, unused_space
from meshnode.app_files.whole_files.handles import ChangedError, Handle, open_all
from meshnode.app_files.whole_files.inspection import (
    as_plain_file,
    chunks_of,
    examine,
    fingerprint_of,
    format_of,
    is_damage,
)
from meshnode.app_files.whole_files.pages import Progress
from meshnode.app_files.whole_files.state import Defect, Identity, Reading, Stamp
from meshnode.app_files.whole_files.versions import MAX_TABLES, Content
from meshnode.errors import BusyError, StoreError, UsageError
from meshnode.home.database_file import create_private
from meshnode.limits import ATTACHMENT_BYTES
from meshnode.model.fingerprint import Fingerprint
from meshnode.util import own_connections
from meshnode.util.file_birth import birth_of
from meshnode.util.file_locks import is_being_written
from meshnode.util.paths import file_size

_COPY_PAGES: Final = 4096
_WAL_HEADER_BYTES: Final = 32
_FRAME_HEADER_BYTES: Final = 24
_TICK_S: Final = 0.02  # two writes within one tick of the kernel's clock get the same time
_COARSE_TICK_S: Final = 2.0  # of FAT, the coarsest of the file systems that store whole seconds
_COMMIT_S: Final = 1.0  # a commit becomes visible only after its WAL is on disk


class Copy(NamedTuple):
    """A copy of a unit."""

    reading: Reading
    files: dict[Path, Path]  # each file's copy, in the order of the reading
    identities: tuple[Identity, ...]  # in the same order
    digests: tuple[str, ...]  # each file's digest or defect, in this device's order
    stamps: tuple[Stamp, ...] | None  # in this device's order; None if the files have changed since
    repaired: dict[Path, Content]  # the files whose copies needed a repair, and what those hold now
    formats: tuple[str, ...]  # in this device's order; empty for all but intact databases
    fingerprint: Fingerprint | None  # of this device's first file, if that is an intact database


def stamps_of(paths: Iterable[Path]) -> tuple[Stamp, ...]:
    return tuple(map(stamp_of, paths))


def stamp_of(path: Path) -> Stamp:
    """Return a database's stamp, without opening it."""

    def part(file: Path) -> tuple[int, ...]:
        try:
            found = file.stat()
        except OSError:
            return ()
        return found.st_ino % 2**63, found.st_size, found.st_mtime_ns, found.st_ctime_ns

    path = path.resolve()
    wal = part(Path(f"{path}-wal"))
    return Stamp(part(path), wal[:3] if wal and wal[1] else ())  # SQLite changes the ctime of a WAL by opening it


def written_ms(paths: Iterable[Path], *, or_moved: bool) -> int:
    """Return when one of the files was last written, or also moved into place, which changes only its ctime."""
    times = slice(2, None if or_moved else 3)
    found_ns = (ns for each in stamps_of(paths) for ns in (*each.database[times], *each.wal[times]))
    return max(found_ns, default=0) // 10**6


def settles_in_s(stamps: Iterable[Stamp]) -> float:
    """Return how long it takes until a further write is certain to change a stamp, and earlier ones are visible."""
    waits = [0.0]
    for stamp in stamps:
        for part, least_s in ((stamp.database, _TICK_S), (stamp.wal, _COMMIT_S)):
            if part:
                needed_s = least_s if part[2] % 10**9 else _COARSE_TICK_S
                age_s = time.time() - part[2] / 1e9
                waits.append(needed_s - age_s if age_s > -needed_s else 0.0)  # no write gets a date far ahead
    return max(waits)


def settle(stamps: Iterable[Stamp]) -> None:
    threading.Event().wait(settles_in_s(stamps))  # `time.sleep` fails under libfaketime


def take(path: Path, copy: Path, progress: Progress) -> Reading:
    """Copy one database to a new file, and describe it. Raises BusyError or StoreError."""
    _copy_all({path: copy}, progress)
    return _examine_repaired(copy, MAX_TABLES)[0]


def take_unit(
    paths: Sequence[Path], folder: Path, like: Content | None, known: Collection[str], progress: Progress
) -> Copy:
    """Copy files into a folder, and describe them in the order and with the names of `like`, which has as many.

    A database's unused space is cleared, unless its digest is `known`. Releases up to 0.5.0 did not clear it, and a
    file that still has one of their versions must not look edited.
    """
    copies = {path: folder / f"copy{number}" for number, path in enumerate(like.arrange(paths) if like else paths)}
    stamps, identities = _copy_all(copies, progress)
    digests, formats, readings, repaired = {}, {}, list[Reading](), {}
    for number, (path, copy) in enumerate(copies.items()):
        as_database, is_repaired = _examine_repaired(copy, MAX_TABLES // len(paths))
        if isinstance(as_database, Content) and as_database.digest not in known and unused_space.clear(copy, progress):
            as_database = replace(as_database, digest=pages.digest_of(chunks_of(copy)))
        if is_repaired and isinstance(as_database, Content):
            repaired[path] = as_database
        formats[path] = format_of(copy) if isinstance(as_database, Content) else ""
        found = as_plain_file(copy, as_database) or as_database
        digests[path] = found.value if isinstance(found, Defect) else found.digest
        if path == paths[0] or (like and like.files[number].is_database):
            found = as_database
        if isinstance(found, Content) and len(paths) > 1:
            found = replace(found, name=like.parts[number].name if like else name_of(path))
        readings.append(found)
    taken_at = tuple(stamps[each] for each in paths)
    still_valid = taken_at if taken_at == stamps_of(paths) else None
    own_digests, own_formats = (tuple(by_path[each] for each in paths) for by_path in (digests, formats))
    fingerprint = fingerprint_of(copies[paths[0]]) if formats[paths[0]] else None
    return Copy(_joined(readings), copies, identities, own_digests, still_valid, repaired, own_formats, fingerprint)


def _examine_repaired(copy: Path, max_tables: int) -> tuple[Reading, bool]:
    """Describe a copy after any repair that it needs. Also return whether it needed one."""
    is_repaired = repair.repair_header(copy)
    reading = examine(copy, max_tables)
    if reading is Defect.DAMAGED and repair.release_stray_pages(copy):
        return examine(copy, max_tables), True
    return reading, is_repaired


def _joined(readings: Sequence[Reading]) -> Reading:
    files = [each for each in readings if isinstance(each, Content)]
    if len(files) == len(readings):
        return Content.of(files)
    if Defect.DAMAGED in readings:
        return Defect.DAMAGED
    return Defect.INCOMPLETE if files else readings[0]


def name_of(path: Path) -> str:
    return path.name.encode(errors="replace").decode()  # a file's name need not be valid Unicode


def identity_of(path: Path, header: bytes) -> Identity:
    return Identity(birth_of(path), int.from_bytes(header[pages.CHANGE_COUNTER]), pages.is_wal(header))


def _copy_all(copies: Mapping[Path, Path], progress: Progress) -> tuple[dict[Path, Stamp], tuple[Identity, ...]]:
    """Copy files as they all were at one moment. Return their stamps and identities from before that moment.

    Like any connection, this rolls back the hot journal of a closed database, and checkpoints its WAL.
    """
    if (size := sum(map(file_size, copies))) > ATTACHMENT_BYTES:
        raise UsageError(f"a file that syncs whole can have at most {ATTACHMENT_BYTES:,} bytes, not {size:,}")
    settle(stamps_of(copies))  # here, it delays no application
    with open_all(copies, access.Timing().lease_s) as handles:
        for handle in (each for each in handles.values() if each.is_alone and _has_journal(each)):
            with suppress(sqlite3.DatabaseError):
                app_file.schema_version(handle.db)
        stamps = {path: stamp_of(path) for path in copies}
        identities = tuple(identity_of(path, handles[path].header() if path in handles else b"") for path in copies)
        for path, stamp in stamps.items():  # it may have been created or replaced since it was opened
            if stamp.database[:1] != ((handles[path].status.st_ino % 2**63,) if path in handles else ()):
                raise ChangedError
        settle(stamps.values())
        is_isolated = [_copy(handle, copies[path], progress) for path, handle in handles.items()]
        if not (len(copies) == 1 and any(is_isolated)) and stamps_of(copies) != tuple(stamps.values()):
            raise ChangedError
    return stamps, identities


def _copy(handle: Handle, copy: Path, progress: Progress) -> bool:
    """Copy one file. Return whether a read transaction has isolated the copy from the application's commits."""
    header, wal = handle.header(), handle.beside("-wal")
    create_private(copy)
    if pages.has_checksum(handle.read(0, pages.page_size_of(header))):
        _check_checkpointed(handle)
    elif (pages.is_wal(header) and wal.exists()) or (header and file_size(wal)):
        try:
            _copy_with_wal(handle, copy, progress)
        except sqlite3.DatabaseError as error:
            if not is_damage(error):
                raise
            copy.write_bytes(header)  # which is as damaged
        return True
    _check_at_rest(handle, header)
    size = file_size(handle.path)
    size = min(size, pages.stated_size(header) or size)
    with copy.open("r+b") as file:
        for start in range(0, size, pages.CHUNK_BYTES):
            file.write(handle.read(start, min(pages.CHUNK_BYTES, size - start)))
            progress(file.tell(), size)
    _check_at_rest(handle, header)
    return False


def _check_at_rest(handle: Handle, header: bytes) -> None:
    """Raise BusyError if a file may hold part of a transaction, or has had a commit since it had this header."""
    # A program that uses a WAL which is not here, as in a container, writes to the file under a shared lock.
    if _has_journal(handle) or handle.query(partial(is_being_written, by_any_user=pages.is_wal(header))):
        raise BusyError(f"the database {handle.path} is locked by another program")
    if handle.header() != header:  # Windows may update the time of an open file late
        raise ChangedError


def _check_checkpointed(handle: Handle) -> None:
    """Raise if a database with checksums has pages in its WAL. Only the application's checkpoint adds theirs."""
    if not file_size(handle.beside("-wal")):
        return
    if not handle.is_alone:
        raise access.InUseError
    raise StoreError(f"{handle.path} has checksums, and was not closed properly: open and close its application")


def _has_journal(handle: Handle) -> bool:
    """Return whether a database has a journal to roll back. Until it is written to, its journal starts with zeros."""
    with suppress(FileNotFoundError), handle.beside("-journal").open("rb") as journal:
        return any(journal.read(1)) and bool(handle.header())
    return False


def _copy_with_wal(handle: Handle, copy: Path, progress: Progress) -> None:
    """Copy the pages. The copy is not flushed, because that would hold up the application's checkpoints."""
    db = handle.db
    with app_file.transaction(db):
        cookie = app_file.schema_version(db)  # also pins the snapshot, or every commit would restart the copy
        page_size = db.execute("PRAGMA page_size").fetchone()[0]
        with closing(own_connections.connect(copy, sqlite3)) as target:
            target.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")
            db.backup(
                target,
                pages=_COPY_PAGES,
                progress=lambda _, left, total: progress((total - left) * page_size, total * page_size),
            )
        with copy.open("r+b") as file:  # the backup API has written a header of its own
            own = _own_first_page(handle, file.read(page_size), cookie)
            file.seek(0)
            file.write(own)


def _own_first_page(handle: Handle, copied: bytes, cookie: int) -> bytes:
    """Return page 1 as the application wrote it, given the backup API's copy and the snapshot's schema cookie."""

    def comparable(page: bytes) -> bytearray:
        rest = pages.without_volatile(page)
        del rest[pages.PAGE_COUNT]
        return rest

    found, wanted = None, comparable(copied)
    for page in _first_pages(handle, len(copied)):
        if int.from_bytes(page[pages.SCHEMA_COOKIE], signed=True) == cookie and comparable(page) == wanted:
            is_same_size = page[pages.PAGE_COUNT] == copied[pages.PAGE_COUNT] or not pages.stated_size(page)
            found = page if is_same_size else found
    if found is None:
        raise ChangedError
    return found


def _first_pages(handle: Handle, page_size: int) -> Iterator[bytes]:
    """Yield page 1 of a database, and then each later state of it in the WAL. SQLite has no lock there to lose."""
    yield handle.read(0, page_size)
    with suppress(FileNotFoundError), handle.beside("-wal").open("rb", buffering=0) as wal:
        salts = wal.read(_WAL_HEADER_BYTES)[16:24]
        for offset in range(_WAL_HEADER_BYTES, file_size(handle.beside("-wal")), _FRAME_HEADER_BYTES + page_size):
            wal.seek(offset)
            frame = wal.read(_FRAME_HEADER_BYTES)
            if frame[8:16] != salts:  # the rest is from before the WAL was last restarted
                return
            if int.from_bytes(frame[:4]) == 1:
                yield wal.read(page_size)
