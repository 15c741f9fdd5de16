"""Replace a damaged store or adopted file with a rebuilt one. A kill at any point loses nothing.

The damaged files are copied into the home first. The new database is built as `NAME.rebuilding` and renamed to
`NAME.rebuilt` when complete. The old database is removed before its WAL, so that it is never opened without it.
"""

import errno
import io
import os
import secrets
import shutil
import sqlite3
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from meshnode.app_files.sqlite import app_file
from meshnode.errors import BusyError, DamagedError, MeshError, StoreError, reason_of
from meshnode.home import encrypted_sqlite3, file_keys
from meshnode.home.app_home import DATABASE, OWN_DATABASE
from meshnode.home.database_file import DatabaseFile, create_private, database_of, encrypted_file, read_adopted_files
from meshnode.home.directory import INCARNATION_BYTES, Home
from meshnode.home.output_file import database_files
from meshnode.home.ownership import Content, content_of
from meshnode.model.collations import define_collations
from meshnode.model.formatting import pluralize
from meshnode.model.site import SiteKey
from meshnode.recovery.integrity.check_adopted import file_damage, shown_rows, synced_tables
from meshnode.recovery.integrity.page_reader import Pages
from meshnode.recovery.integrity.salvage import Rebuilder, SalvageReport
from meshnode.recovery.integrity.salvage_reader import SCHEMA, Salvage, TableCopier, insert
from meshnode.runtime.storage import environment
from meshnode.store.sqlite import meta, migrations
from meshnode.store.sqlite.connection import connect
from meshnode.store.sqlite.database import Database, Tx, no_fault
from meshnode.store.tables.adopted_files import AdoptedFile
from meshnode.store.tables.manifest import Manifest
from meshnode.util.disk_sync import replace_file, sync_to_disk
from meshnode.util.file_locks import is_locked
from meshnode.util.private_files import sync_folder

_LOCK_OFFSET, _LOCK_BYTES = 0x40000000, 512  # the range that SQLite locks
_BLOCK_BYTES: Final = 4096

Fill = Callable[[Pages, Path], SalvageReport]
"""Builds a complete database at a path from the pages of a damaged one. Raises StoreError for a foreign file."""


def rebuild(home: Home, key: SiteKey, manifest: Manifest, progress: Callable[[int], None]) -> SalvageReport:
    """Rebuild the database of a locked home. This process must have no connection to it.

    Raises BusyError if another program has the database open, and StoreError if it cannot be rebuilt.
    """
    path = home.database_path.resolve()
    if not path.parent.is_dir():
        raise StoreError(f"the folder of the database {path} is missing: mount or create it, then repair again")
    default = (home.path / DATABASE).resolve()
    if path != default and content_of(path, home) is Content.NOTHING and content_of(default, home) is Content.OWN:
        raise StoreError(f"{path} is missing or empty, but the home has a database: remove `database` from config.toml")
    try:
        # An earlier repair saved a database that was deleted while open, and was killed before moving the copy back.
        if not path.exists() and _sibling(home.database_path, ".rescued").exists():
            relink(home.database_path)
    except OSError as error:
        raise StoreError(f"cannot rebuild the database {path}: {reason_of(error)}") from error

    def fill(pages: Pages, draft: Path) -> SalvageReport:
        if doubt := _doubt_of_ownership(home, key, manifest, pages):
            raise StoreError(
                f"{path} was left unchanged, because {doubt}. If the setting `database` is wrong, correct it; "
                "otherwise move the file away, and repair again"
            )
        pragmas = pages.pragmas() or manifest.pragmas
        pages.encoding = str(pragmas.get("encoding", pages.encoding))
        file = encrypted_file(draft, key) if pages.key or manifest.encrypted else DatabaseFile(draft)
        rebuilder = Rebuilder(Salvage(pages, manifest.schema), manifest, environment(file), key, progress)
        create_empty(file, pragmas)
        with closing(file.writer()) as database:
            report = rebuilder.build(database, home.incarnation() or secrets.token_bytes(INCARNATION_BYTES))
            database.empty_wal()  # only the main file is moved into place
        return report

    return replace_damaged(home, key.database_key(), path, fill)


def _doubt_of_ownership(home: Home, key: SiteKey, manifest: Manifest, pages: Pages) -> str:
    """Return why a damaged file may not be this node's database, or "" if it is or has nothing to lose."""
    path = home.database_path.resolve()
    if _is_blank(path, pages):
        return ""
    records = Salvage(pages, manifest.schema).records("meshnode_meta")
    stored = {each[0]: each[1] for each in records if len(each) == 2}
    if stored.get(meta.SITE) == key.site or stored.get(meta.INCARNATION, b"") == home.incarnation():
        return ""
    if meta.SITE in stored and meta.INCARNATION in stored:  # a single differing value may be garbled
        return "it is another node's database"
    tables = {name for kind, name in Salvage(pages, ()).schema if kind == "table"}
    if tables:
        return "" if tables & migrations.OWN else "it is an application's database"
    # Only its place can identify a file without readable definitions.
    is_in_place = path.parent == home.path.resolve() and OWN_DATABASE.fullmatch(path.name)
    return "" if is_in_place else "nothing in it shows that it is this node's database"


def replace_damaged(home: Home, key: bytes, path: Path, fill: Fill) -> SalvageReport:
    """Replace a database with the one that `fill` builds from its pages. Raises BusyError and StoreError."""
    if sys.platform == "win32" and is_locked(path):  # elsewhere, `_lock` detects other programs
        raise _busy(path)
    try:
        with ExitStack() as stack:
            old = stack.enter_context(path.open("r+b", buffering=0)) if path.exists() else None
            if old is not None:
                _lock(old, path)
            saved_folder = Path(tempfile.mkdtemp(prefix=time.strftime("damaged-%Y%m%d-"), dir=home.path))
            try:
                _save_damaged_files(old, path, saved_folder)
                report = _build(path, saved_folder / path.name, key, fill)
            except BaseException:
                shutil.rmtree(saved_folder)  # the original is untouched
                raise
            _install(old, path)
        # The folder is empty if the database and its WAL were both missing.
        if any(saved_folder.iterdir()):
            report.summary += f"; the damaged files are kept in {saved_folder}"
        else:
            saved_folder.rmdir()
    except OSError as error:
        raise StoreError(f"cannot rebuild the database {path}: {reason_of(error)}") from error
    return report


def is_half_replaced(path: Path) -> bool:
    """Return whether a rebuild was killed between removing the old file and installing the new one."""
    # Opening the missing database since then may have left an empty file in its place.
    return _sibling(path, ".rebuilt").exists() and not (path.exists() and path.stat().st_size)


def rescue_unlinked(database: Database) -> bool:
    """Copy a database that was deleted while open, and stop writing; return whether there is a copy to `relink`."""
    if database.path.exists():
        return False
    copy = _sibling(database.path, ".rebuilding")
    _remove(copy)
    create_private(copy)
    try:
        database.copy_into(copy)
    except DamagedError:
        _remove(copy)
        return False
    with database.snapshot() as tx:
        tx.execute("PRAGMA query_only = ON")  # the copy would not have a later write
    replace_file(copy, _sibling(database.path, ".rescued"))
    sync_folder(copy.parent)
    return True


def relink(path: Path) -> None:
    """Move the copy that `rescue_unlinked` made into place."""
    _remove(path)
    replace_file(_sibling(path, ".rescued"), path)
    sync_folder(path.parent)


def pending_replacements(path: Path) -> list[Path]:
    """Return the paths where an interrupted repair leaves a database that the next repair may install."""
    return [_sibling(path, ".rebuilt"), _sibling(path, ".rescued")]


def _sibling(path: Path, suffix: str) -> Path:
    return path.with_name(path.name + suffix)


def _remove(path: Path) -> None:
    """Delete a database, and then its WAL and other companion files."""
    for file in database_files(path):
        file.unlink(missing_ok=True)
        sync_folder(path.parent)


def _lock(file: BinaryIO, path: Path) -> None:
    """Exclude other SQLite connections, which would go on writing to the replaced file."""
    if sys.platform == "win32":
        return  # Windows refuses to remove an open file
    import fcntl

    try:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, _LOCK_BYTES, _LOCK_OFFSET)
    except OSError as error:
        raise _busy(path) from error


def _busy(path: Path) -> BusyError:
    return BusyError(
        f"another program has the database {path} open: close it, then run `meshnode check --repair` again"
    )


def _save_damaged_files(old: BinaryIO | None, path: Path, folder: Path) -> None:
    if old is not None:
        _copy(old, folder / path.name)  # closing a second descriptor would drop the lock
    for journal in filter(Path.exists, (_sibling(path, "-wal"), _sibling(path, "-journal"))):
        with journal.open("rb", buffering=0) as file:
            _copy(file, folder / journal.name)
    sync_folder(folder)
    sync_folder(folder.parent)


def _copy(source: BinaryIO, path: Path) -> None:
    """Copy a file, with zeros in place of blocks that the disk cannot read."""
    create_private(path)
    with path.open("wb") as target:
        for offset in range(0, source.seek(0, os.SEEK_END), _BLOCK_BYTES):
            source.seek(offset)
            try:
                block = source.read(_BLOCK_BYTES)
            except OSError as error:
                if error.errno != errno.EIO:
                    raise
                block = bytes(_BLOCK_BYTES)
            target.write(block)
        target.flush()
        sync_to_disk(target.fileno())


def _open_or_empty(path: Path) -> BinaryIO:
    return path.open("rb") if path.exists() else io.BytesIO()


def _build(path: Path, copy: Path, key: bytes, fill: Fill) -> SalvageReport:
    """Write the new database beside `path` from the damaged `copy`, unless an interrupted run already has."""
    draft, ready = _sibling(path, ".rebuilding"), _sibling(path, ".rebuilt")
    with _open_or_empty(copy) as old, _open_or_empty(_sibling(copy, "-wal")) as wal:
        pages = Pages.detect(old, wal, key)
        # A database that is still there may have newer writes than the result of the interrupted run.
        if ready.exists() and _is_blank(path, pages):
            return SalvageReport("finished an interrupted rebuild; `meshnode notices` shows its report")
        try:
            report = fill(pages, draft)
            replace_file(draft, ready)
        finally:
            _remove(draft)
    return report


def _is_blank(path: Path, pages: Pages) -> bool:
    """Return whether a file is missing, empty, or an intact database without tables, as opening a missing one gives."""
    if not (path.exists() and path.stat().st_size):
        return True
    found = Salvage(pages, ())
    return not (found.schema or SCHEMA in found.damaged)


def create_empty(file: DatabaseFile, pragmas: dict[str, int | str]) -> None:
    """Create a database with the header settings of the one that it replaces."""
    _remove(file.path)
    create_private(file.path)
    try:
        with closing(connect(file.sqlite, str(file.path), file.key, isolation_level=None)) as connection:
            for name, value in pragmas.items():
                connection.execute(f"PRAGMA {name} = {value!r}")
            connection.executescript("CREATE TABLE first (x); DROP TABLE first")  # makes the encoding permanent
    except file.sqlite.Error as error:
        raise StoreError(f"cannot create the database {file.path}: {error}") from error


def _install(old: BinaryIO | None, path: Path) -> None:
    """Put the rebuilt file in place of the damaged one, `old`, with the same mode and owner."""
    ready = _sibling(path, ".rebuilt")
    if old is not None:
        shutil.copymode(path, ready)
        if sys.platform != "win32":
            with suppress(PermissionError):
                os.chown(ready, path.stat().st_uid, path.stat().st_gid)
        else:
            old.close()  # Windows cannot delete an open file
    _remove(path)
    # Destroy the old file's header, unless a hard link still leads to it.
    if old is not None and not old.closed and not os.fstat(old.fileno()).st_nlink:
        old.seek(0)
        old.write(bytes(_BLOCK_BYTES))  # a program waiting for the lock must fail, not write to the unlinked file
    replace_file(ready, path)
    sync_folder(path.parent)


def damaged_files(home: Home, key: SiteKey) -> list[AdoptedFile]:
    """Return the adopted files that need a rebuild, or whose rebuild was interrupted."""
    files = read_adopted_files(database_of(home, key))
    return [file for file in files if _needs_rebuild((home.path / file.path).resolve())]


def _needs_rebuild(path: Path) -> bool:
    try:
        return is_half_replaced(path) or bool(file_damage(path))
    except MeshError:  # `check` reports that it is missing, locked or too new
        return False


def rebuild_file(home: Home, key: SiteKey, file: AdoptedFile) -> SalvageReport:
    """Rebuild an adopted file that no program has open. Raises BusyError or StoreError, and then changes nothing."""
    path = (home.path / file.path).resolve()
    with closing(database_of(home, key).reader()) as reader, reader.snapshot() as store:
        file_key = file_keys.at(path) or key.database_key()
        return replace_damaged(home, file_key, path, partial(_build_file, store, file, path))


def _build_file(store: Tx, file: AdoptedFile, path: Path, pages: Pages, draft: Path) -> SalvageReport:
    source = Salvage(pages, ())
    is_unreadable = SCHEMA in source.damaged or (pages.key and not file_keys.at(path))
    if is_unreadable or ("table", app_file.POSITION) not in source.schema:
        why = "unreadable" if is_unreadable else "not those of an adopted file"
        raise StoreError(
            f"the table definitions of {path} are {why}, so it was left unchanged: replace it with a backup or "
            "with another device's copy, and the node brings it up to date"
        )
    pragmas = pages.pragmas()
    pages.encoding = str(pragmas.get("encoding", pages.encoding))
    file_keys.register(draft, file_keys.at(path))
    create_empty(DatabaseFile(draft, encrypted_sqlite3, file_keys.at(path)), pragmas)
    copier = TableCopier(source, (), sqlite3)
    report = SalvageReport(f"copied the readable rows of {path}")
    with app_file.open_file(draft) as db, app_file.transaction(db, write=True):
        tx = Tx(db, no_fault)
        define_collations(db, file.stand_ins)
        copied = copier.copy_tables(tx)
        report.losses += copier.create_all(tx, "index") + copier.create_all(tx, "view")
        lost_synced_rows = _restore_lost_rows(store, db, file, source.damaged)
        # Readable values may be damaged too. An unexpected position makes the node match every row with the store.
        if app_file.read_stamp(db) is not None:
            db.execute("UPDATE meshnode_position SET random = randomblob(8)")
        # `create_all` skips the node's capture triggers, which the node installs again.
        report.losses += copier.create_all(tx, "trigger")
    if app_file.NOTES in source.damaged or lost_synced_rows:
        report.losses.append(f"SQL writes to {path} that were not signed yet, if they were on the damaged pages")
    report.losses += [
        f"table {name!r} is damaged and no peer has a copy: {pluralize(copied[name], 'row')} could be read, and others "
        "may be missing"
        for name in sorted((copied.keys() & source.damaged) - {*file.options.tables, app_file.NOTES, app_file.POSITION})
    ]
    return report


def _restore_lost_rows(store: Tx, db: sqlite3.Connection, file: AdoptedFile, damaged: set[str]) -> bool:
    """Put back the lost rows of synced tables from their base rows. Return whether any such table is `damaged`.

    Call this before the application's triggers exist. The file's stamp says how far it was synced with the store.
    """
    stamp = app_file.read_stamp(db)
    tables = [(table_no, table) for table_no, table in synced_tables(store, db, file) if table.name in damaged]
    if stamp is None or stamp.position != file.state.position:
        return bool(tables)  # the base describes another file, and reconciliation supplies the rows
    for table_no, table in tables:
        # Rows that the application has deleted since the last capture are not lost, and must stay deleted.
        noted = app_file.noted_rows(db, table, file.state.captured_to)
        deleted = {row.key for row in noted if row.note is not None and row.note.deleted_ms is not None}
        for base in shown_rows(store, table_no):
            key = table.key_of(base.file_row)
            if key not in deleted and app_file.read_row(db, table, key) is None:
                row = table.paths.in_file({name: base.file_row.get(name) for name in table.names})
                # `blanks` fill the NOT NULL columns that do not sync, and so are not in the base.
                insert(Tx(db, no_fault), sqlite3, table.name, row | table.blanks)
    return bool(tables)
