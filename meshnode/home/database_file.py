"""Opening a home's database with the right DB-API module and encryption key.

The key is derived from the site key, so that one secret opens the database and all its backups. Encryption is detected
from the file itself.
"""

import os
import sqlite3
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, BinaryIO, Literal

from meshnode.errors import REPAIR_ADVICE, BusyError, DamagedError, MeshError, StoreError, UsageError, unreadable_file
from meshnode.home import application_setup, encrypted_sqlite3, file_keys
from meshnode.home.app_home import default_home
from meshnode.home.directory import Home
from meshnode.model.collations import Collation, define_collations
from meshnode.store.sqlite import connection, meta, migrations
from meshnode.store.sqlite.connection import connect, unreadable_error
from meshnode.store.sqlite.database import BUSY_MS, Database, Timing
from meshnode.store.sqlite.reader import Reader
from meshnode.store.sqlite.sqlcipher import sqlcipher
from meshnode.store.tables import adopted_files, whole_files
from meshnode.store.tables.application_files import ApplicationFile
from meshnode.util.file_guard import is_open_database
from meshnode.util.file_locks import lock_files
from meshnode.util.private_files import create_private_file, open_file
from meshnode.util.sqlite_uri import sqlite_uri

if TYPE_CHECKING:  # read-only commands do not load libsodium
    from meshnode.model.site import SiteKey


SECTOR_BYTES = 512  # SQLite's smallest page size; every database size is a multiple of it
NO_DATABASE_HERE = "run `meshnode check --repair`, or `meshnode restore FILE`"


@dataclass(frozen=True, slots=True)
class DatabaseFile:
    path: Path
    sqlite: ModuleType = sqlite3
    key: bytes | None = field(default=None, repr=False)
    manifest: Path | None = None  # set for the live database of a home
    collations: dict[str, Collation] = field(default_factory=dict, compare=False)  # for reading an adopted file

    def writer(self, timing: Timing | None = None) -> Database:
        return Database(self.path, sqlite=self.sqlite, key=self.key, timing=timing or Timing(), lock_files=lock_files)

    def reader(self, *, immutable: bool = False, mode: Literal["ro", "rw"] = "ro") -> Reader:
        setup = application_setup.of_file(self.path)
        return Reader(
            self.path,
            sqlite=self.sqlite,
            key=self.key,
            immutable=immutable,
            mode=mode,
            collations=self.collations,
            prepare=partial(application_setup.apply, setup=setup) if setup else None,
        )

    @property
    def is_immutable(self) -> bool:
        """Whether the folder is read-only and there is no WAL content, so the file must be read as immutable."""
        wal = self.path.with_name(self.path.name + "-wal")
        return not os.access(self.path.parent, os.W_OK) and not (wal.exists() and wal.stat().st_size)

    def opens(self) -> bool:
        try:
            self.reader().close()
        except StoreError:
            return False
        return True

    def refuse_foreign(self) -> None:
        """Raise StoreError if the file has no node's tables. Call it before `writer`, which switches to WAL mode."""
        try:
            with closing(self.reader(immutable=self.is_immutable)) as reader, reader.snapshot() as tx:
                if migrations.is_present(tx):
                    return
        except BusyError:
            raise
        except StoreError:  # the writer recovers from a crash, or reports the damage
            return
        raise StoreError(f"the database {self.path} holds no node: check the setting `database`, or {REPAIR_ADVICE}")


def encrypted_file(path: Path, key: SiteKey) -> DatabaseFile:
    """Return a new or existing database encrypted with a key derived from the site key."""
    return DatabaseFile(path, sqlcipher(), key.database_key())


def is_encrypted(path: Path) -> bool:
    """Return whether the file exists and is not plain SQLite. Raises StoreError if that cannot be determined."""
    return connection.is_encrypted(sqlite3, path)


def database_of(home: Home, key: SiteKey | None = None) -> DatabaseFile:
    """Return the home's database. If it is encrypted and `key` is None, the site key is read."""
    store = replace(_detect(home, key), manifest=home.manifest_path)
    _register_file_key(home, store)
    return store


def _register_file_key(home: Home, store: DatabaseFile) -> None:
    """Let this process open and create the files of a home's application. They are encrypted if its store is."""
    if store.key is None:
        if store.path.exists():
            file_keys.register(home.path, None)
        return
    with suppress(MeshError):  # opening the store reports its problems
        key = file_key(store)
        for path in (home.path, *(home.path / file.path for file in read_adopted_files(store))):
            file_keys.register(path, key)


def file_key(store: DatabaseFile) -> bytes | None:
    """Return the key of the applications' files in an encrypted home. It stays when the store gets a new one."""
    with closing(store.reader(immutable=store.is_immutable)) as reader, reader.snapshot() as tx:
        return meta.read(tx, meta.FILE_KEY) or store.key


def attached_database(path: Path, key: bytes | None) -> DatabaseFile:
    """Return an attached application's file. `key` is None unless it is encrypted."""
    return DatabaseFile(path, sqlcipher() if key else sqlite3, key)


def _detect(home: Home, key: SiteKey | None) -> DatabaseFile:
    """Tell from the file whether it is encrypted, and with which key. Raises DamagedError if it is no database."""
    path = home.database_path
    if home.founded and path.is_file() and not path.stat().st_size:  # SQLite would delete its WAL
        raise DamagedError(f"the database {path} is empty: {NO_DATABASE_HERE}")
    if not is_encrypted(path):
        if home.encrypt and home.founded and path.exists():
            raise StoreError(
                f"the database {path} was created without encryption; open the home without `encrypt`, or open a "
                "`Node` on it first, which encrypts it"
            )
        return DatabaseFile(path)
    # Any file without SQLite's header looks encrypted, but a database consists of whole pages.
    if path.stat().st_size % SECTOR_BYTES:
        raise DamagedError(f"{path} is not a database: {NO_DATABASE_HERE}")
    try:
        sqlcipher()
    except UsageError as error:
        raise DamagedError(
            f"{path} is encrypted or is not a database: {error} to open it, or else {NO_DATABASE_HERE}"
        ) from error
    file = encrypted_file(path, home.site_key() if key is None else key)
    if home.renewed_key_path.exists() and not file.opens():  # a renewal was interrupted after rekeying
        return encrypted_file(path, home.renewed_key())
    return file


def adopted_paths(home: Home) -> list[Path]:
    """Return the resolved paths of a home's adopted files, of both modes."""
    files = _listed_files(home)
    companions = (each for file in files if isinstance(file, whole_files.WholeFile) for each in file.companions)
    return [(home.path / each).resolve() for each in (*(file.path for file in files), *companions)]


def _listed_files(home: Home) -> list[ApplicationFile]:
    """Return a home's adopted files. Those of an encrypted home are unknown if its key would need a prompt."""
    path = home.database_path
    if not (path.exists() and path.stat().st_size):  # SQLite would delete an empty file's WAL
        return []
    if not is_encrypted(path):
        return read_application_files(DatabaseFile(path))
    with suppress(MeshError):
        return read_application_files(database_of(Home(home.path, home.config) if home.passphrase.may_ask else home))
    return []


def application_database(path: Path, collations: dict[str, Collation] | None = None) -> DatabaseFile:
    """Return an application's file, or a copy of one, with its key."""
    key = file_keys.of_file(path)
    return DatabaseFile(path, encrypted_sqlite3 if key else sqlite3, key, collations=collations or {})


def adopted_database(home: Home, file: adopted_files.AdoptedFile) -> DatabaseFile:
    """Return an adopted file, with the stand-ins for its application's collations."""
    return application_database(home.path / file.path, file.stand_ins)


def read_application_files(store: DatabaseFile, *, immutable: bool = False) -> list[ApplicationFile]:
    """Return the files that a store of any format lists: those that sync by rows, and then the whole ones."""
    return [*read_adopted_files(store, immutable=immutable), *read_whole_files(store, immutable=immutable)]


def read_whole_files(store: DatabaseFile, *, immutable: bool = False) -> list[whole_files.WholeFile]:
    with closing(store.reader(immutable=immutable or store.is_immutable)) as reader, reader.snapshot() as tx:
        is_store = tx.execute("SELECT 1 FROM sqlite_master WHERE name = 'meshnode_meta'").fetchone()
        return whole_files.read_all(tx) if is_store else []


def read_adopted_files(store: DatabaseFile, *, immutable: bool = False) -> list[adopted_files.AdoptedFile]:
    with closing(store.reader(immutable=immutable or store.is_immutable)) as reader, reader.snapshot() as tx:
        # Formats from before adoption lack this table.
        listed = tx.execute("SELECT 1 FROM sqlite_master WHERE name = 'meshnode_files'").fetchone()
        return adopted_files.read_all(tx) if listed else []


def open_database(
    home: Home | str | os.PathLike[str] | None = None, *, read_only: bool = False, adopted: bool = True
) -> Any:
    """Open a DB-API connection to a node's database, to read replicated tables or use the application's own.

    The connection and its exceptions come from `sqlite3`, or from `sqlcipher3` for the node's own database if that
    is encrypted. `home` is the same as for `Node`. After an adoption, this opens the first adopted file, and writes to
    its synced tables replicate; `adopted=False` opens the node's own database instead. Write to its replicated tables
    through the node.

    Raises NotFoundError if the home has no node, IdentityError if its key cannot be read, and StoreError if the
    database cannot be opened.
    """
    place = home if isinstance(home, Home) else Home(home if home is not None else default_home())
    place.refuse_empty()
    store = database_of(place)
    files = read_adopted_files(store) if adopted and store.path.exists() else []
    primary = next((adopted_database(place, each) for each in files if each.options.primary), None)
    file = primary or store
    target = sqlite_uri(file.path, "ro" if read_only else "rw")
    try:
        opened = connect(file.sqlite, target, file.key, adapts=True, uri=True)
        opened.execute(f"PRAGMA busy_timeout = {BUSY_MS}")
        define_collations(opened, file.collations)
        if setup := application_setup.of_file(file.path):
            setup(opened)
        if primary is None:  # the node checkpoints its own database
            connection.defer_checkpoints(opened)
    except file.sqlite.DatabaseError as error:
        raise unreadable_error(file.path, error, file.key) from error
    return opened


def open_input(path: Path) -> BinaryIO:
    """Open a file that a user named, unless closing it would drop SQLite's locks. Raises NotFoundError, UsageError."""
    if is_open_database(path):
        raise UsageError(f"cannot read {path}: it is part of the node's open database")
    try:
        return open_file(path)
    except OSError as error:
        raise unreadable_file(path, error) from error


def create_private(path: Path) -> None:
    """Create an empty database with mode 0600, because it will store invite secrets. The WAL inherits the mode.

    An existing file is not opened: closing it would drop the locks of the application's connections.
    """
    try:
        create_private_file(path).close()
    except FileExistsError:
        return
    except OSError as error:
        raise StoreError(f"cannot create the database {path}: {error.strerror}") from error
