"""Consistent copies of the store and of the adopted files, for backups and identity exports."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from dataclasses import replace
from itertools import filterfalse
from pathlib import Path

import msgspec

from meshnode.api.views.backup import Progress, no_progress
from meshnode.app_files.sqlite import app_file
from meshnode.app_files.whole_files import inspection
from meshnode.app_files.whole_files import snapshots as whole_snapshots
from meshnode.app_files.whole_files import status as whole_status
from meshnode.app_files.whole_files.state import Defect
from meshnode.errors import BusyError, DamagedError, NotFoundError, StoreError
from meshnode.home import encrypted_sqlite3, file_keys
from meshnode.home.database_file import (
    DatabaseFile,
    application_database,
    create_private,
    read_adopted_files,
    read_application_files,
    read_whole_files,
)
from meshnode.mesh.blobs import wanted
from meshnode.recovery.backup import archive
from meshnode.recovery.integrity.check_adopted import file_damage
from meshnode.recovery.integrity.check_file import check_file
from meshnode.recovery.integrity.findings import Findings
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.connection import copy_pages
from meshnode.store.sqlite.database import BUSY_MS
from meshnode.store.tables.application_files import ApplicationFile, is_archived_as_versions
from meshnode.store.tables.eligibility import table_exists
from meshnode.store.tables.whole_files import WholeFile


class Snapshots(msgspec.Struct):
    """The copies of a home's databases."""

    store: DatabaseFile
    parts: dict[str, Path] = {}  # every copy, by its name in the archive
    included: list[str] = []  # the paths of the adopted files that were copied
    left_out: dict[str, str] = {}  # why each of the others was not, by path

    @property
    def sizes(self) -> dict[str, int]:
        return {name: path.stat().st_size for name, path in self.parts.items()}

    def chunks(self) -> Iterator[bytes]:
        for path in self.parts.values():
            with path.open("rb") as stream:
                yield from archive.chunks_of(stream)


def take_snapshots(home: Path, store: DatabaseFile, folder: Path, progress: Progress = no_progress) -> Snapshots:
    """Copy the store and the adopted files into a private folder. An unusable adopted file is left out.

    The store is copied after the files that sync by rows, so that it has every change that they count as captured. It
    is copied before the whole files, or one could be older than its base and would pass for a change.
    """
    copies, errors = {}, {}
    file_keys.register(folder, file_keys.at(home))

    def copy_all(files: Iterable[ApplicationFile], copy_one: Callable[[Path, Path, Progress], None]) -> None:
        for file in filterfalse(is_archived_as_versions, files):
            path, copy = home / file.path, folder / archive.adopted_part(file.no)
            try:
                copy_one(path, copy, lambda step, done, total, name=file.path: progress(f"{step} {name}", done, total))  # type: ignore[misc]
                copies[file.no] = copy
            except (BusyError, NotFoundError, StoreError) as error:
                copy.unlink(missing_ok=True)
                errors[file.no] = "it is damaged" if isinstance(error, DamagedError) else str(error)

    copy_all(read_adopted_files(store), _copy_adopted)
    snapshots = Snapshots(take_snapshot(store, folder / archive.DATABASE, progress))
    copy_all(read_whole_files(snapshots.store, immutable=True), _copy_whole)
    snapshots.parts[archive.DATABASE] = snapshots.store.path
    # Files may have been adopted or released meanwhile, so the store's copy decides which belong in the archive.
    for file in read_application_files(snapshots.store, immutable=True):
        if file.no in copies and _has_lost_its_tables(file, copies[file.no]):
            snapshots.left_out[str(home / file.path)] = "it is empty"
        elif file.no in copies:
            snapshots.parts[archive.adopted_part(file.no)] = copies[file.no]
            snapshots.included.append(str(home / file.path))
        elif isinstance(file, WholeFile) and file.companions:
            with closing(snapshots.store.reader(immutable=True)) as reader, reader.snapshot() as tx:
                if whole_status.is_in_store(tx, home, file):
                    snapshots.included.extend(map(str, file.paths(home)))
                else:
                    snapshots.left_out[str(home / file.path)] = "it has changed: run `meshnode wait` first"
        else:
            snapshots.left_out[str(home / file.path)] = errors.get(file.no, "it was adopted during the copy")
    return snapshots


def _has_lost_its_tables(file: ApplicationFile, copy: Path) -> bool:
    """Return whether a file whose rows have synced is now empty, which to SQLite is no damage."""
    if isinstance(file, WholeFile) or not file.options.tables:
        return False
    with app_file.open_file(copy) as db:
        return app_file.is_empty(db)


def take_snapshot(source: DatabaseFile, path: Path, progress: Progress = no_progress) -> DatabaseFile:
    """Copy one committed state of a database to a new private file, without blocking its writers."""
    create_private(path)
    with closing(source.reader(immutable=source.is_immutable)) as reader:
        reader.copy_into(path, lambda done, total: progress("copying", done, total))
    return replace(source, path=path)


def check_snapshot(snapshot: DatabaseFile, progress: Progress = no_progress) -> tuple[bytes, int]:
    """Return the site and event count of a store that is not open. Raises DamagedError if it is damaged."""
    _check_structure(snapshot, progress)
    with closing(snapshot.reader(immutable=True)) as reader, reader.snapshot() as tx:
        return meta.read_bytes(tx, meta.SITE), int(tx.execute("SELECT count(*) FROM meshnode_log").fetchone()[0])


def count_missing_blobs(snapshot: DatabaseFile) -> int:
    """Count the large values and attachments whose content a snapshot lacks. Older formats have none."""
    with closing(snapshot.reader(immutable=True)) as reader, reader.snapshot() as tx:
        return wanted.count_missing(tx) if table_exists(tx, "meshnode_blobs") else 0


def check_adopted_copies(copies: Iterable[tuple[ApplicationFile, Path]]) -> None:
    """Raise DamagedError if one of these copies of adopted files exists and is damaged."""
    for file, path in (each for each in copies if each[1].exists()):
        is_damaged = inspection.defect_of(path) is Defect.DAMAGED if isinstance(file, WholeFile) else file_damage(path)
        if is_damaged:
            raise DamagedError(f"the database {path} is damaged")


def _copy_whole(path: Path, copy: Path, progress: Progress) -> None:
    """Copy a file that syncs whole, and check the copy for damage."""
    reading = whole_snapshots.take(path, copy, lambda done, total: progress("copying", done, total))
    if isinstance(reading, Defect):
        raise StoreError(f"it is {reading}")


def _copy_adopted(path: Path, copy: Path, progress: Progress) -> None:
    """Copy an application's database consistently, and check the copy for damage."""
    if path.is_file() and DatabaseFile(path).is_immutable:  # its folder is read-only
        take_snapshot(application_database(path), copy, progress)
    else:
        create_private(copy)
        key = file_keys.of_file(path)
        with app_file.open_file(path, BUSY_MS / 1000) as db:
            copy_pages(encrypted_sqlite3, db, copy, key, lambda done, total: progress("copying", done, total))
    size = copy.stat().st_size
    progress("checking", 0, size)
    if file_damage(copy):
        raise DamagedError(f"the database {path} is damaged")
    progress("checking", size, size)


def _check_structure(snapshot: DatabaseFile, progress: Progress) -> None:
    size = snapshot.path.stat().st_size
    progress("checking", 0, size)
    with closing(snapshot.reader(immutable=True)) as reader, reader.snapshot() as tx:
        findings = Findings()
        tx.execute("PRAGMA ignore_check_constraints = ON")  # an application's invalid row is not damage
        check_file(tx, snapshot.sqlite, findings)
        if findings.needs_rebuild:
            raise DamagedError(f"the database {snapshot.path} is damaged")
    progress("checking", size, size)
