"""Turns a backup or an identity export into a home. `restore` and `identity import` both use this."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import Final

from meshnode.api.views.backup import Progress, no_progress
from meshnode.codec import pkcs8
from meshnode.codec.ed25519 import private_from_cose
from meshnode.errors import CodecError, StoreError, UsageError
from meshnode.home.app_home import DATABASE as DEFAULT_DATABASE
from meshnode.home.config_file import load_config
from meshnode.home.database_file import DatabaseFile, create_private, database_of, is_encrypted
from meshnode.home.directory import IMPORT, Home, choose_port
from meshnode.home.key_file import write_key
from meshnode.home.move_marker import COPY
from meshnode.home.output_file import database_files
from meshnode.model.site import SiteKey, site_text
from meshnode.recovery.backup.archive import (
    CONFIG,
    DATABASE,
    EXPORT,
    PORT,
    RECOVERY_KEY,
    SITE_KEY,
    ArchiveReader,
    adopted_part,
)
from meshnode.recovery.backup.encryption import DRAFTS, encrypt_in_place
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.migrations import migrate
from meshnode.store.tables import adopted_files, application_files
from meshnode.store.tables.application_files import ApplicationFile
from meshnode.util.disk_sync import replace_file, sync_to_disk
from meshnode.util.private_files import sync_folder, write_private

NOT_IN_ARCHIVE: Final = "it could not be copied when this file was written"
_ADOPTED: Final = "adopted"  # the folder in the home


def unpack(
    home: Home, archive: ArchiveReader, file: Path, progress: Progress = no_progress, *, in_place: bool = False
) -> tuple[SiteKey, str]:
    """Fill a locked home that has no node yet. Return the site key and the archive's `database` setting.

    The database goes into the home whatever that setting says, and so do the adopted files. `in_place` makes the node
    use them there. After an error the home has no node, keys or rows.
    """
    home.refuse_founded()
    if (home.path / _ADOPTED).exists():  # it may hold the only copy of an application's data
        raise UsageError(f"{home.path / _ADOPTED} already exists: move it away, or choose another --home")
    # Only the default database is known to be left by an interrupted attempt. Any other may be an application's.
    if home.database_path != home.path / DEFAULT_DATABASE and home.database_path.exists():
        raise UsageError(f"{home.database_path} already exists: remove `database` from the new home's config.toml")
    # The home is marked as unfinished, and not `founded`, until `finish`.
    home.begin(IMPORT)
    try:
        _remove_partial(home)  # from an interrupted attempt
        _write_databases(home, archive, progress)
        if pkcs8.is_sealed(archive.files[SITE_KEY]):  # ask now, so that the prompt and errors name the archive
            home.passphrase.open(file / SITE_KEY, partial(pkcs8.open_seed, archive.files[SITE_KEY]), None)
        _write_keys(home, archive)
        key = home.site_key()
        if site_text(key.site) != archive.manifest.site:
            raise CodecError("its key belongs to another device")
        _prepare_database(home, key, in_place=in_place)
        database = _write_settings(home, archive)
        home.finish()
    except BaseException:
        if not home.founded:
            _remove_partial(home)
        raise
    return key, database


def unpacked_path(home: Home, file: ApplicationFile) -> Path:
    """Return where `unpack` puts an adopted file, if the archive has it."""
    return home.path / _ADOPTED / str(file.no) / Path(file.path).name


def _write_databases(home: Home, archive: ArchiveReader, progress: Progress) -> None:
    """Write the archive's store into the home. Adopted files get temporary names there, until they are placed."""
    total = archive.database_bytes
    chunks = archive.databases(lambda done: progress("reading", done, total))
    for name, part in groupby(chunks, key=lambda chunk: chunk[0]):
        path = home.database_path if name == DATABASE else home.path / f"{COPY}{name}"
        _write_database(path, (data for _, data in part))


def _move_adopted_files(home: Home, tx: Tx, *, in_place: bool) -> None:
    """Give the unpacked adopted files their own names. With `in_place`, the node uses them there from now on."""
    for file in application_files.read_all(tx):
        part = home.path / f"{COPY}{adopted_part(file.no)}"
        path = unpacked_path(home, file)
        # The archive lacks a file that was missing or damaged when it was written.
        if part.exists():
            for folder in (path.parent.parent, path.parent):
                folder.mkdir(mode=0o700, exist_ok=True)
            replace_file(part, path)
            for folder in (path.parent, path.parent.parent):
                sync_folder(folder)
            if in_place:
                application_files.set_path(tx, file, path.relative_to(home.path).as_posix())


def _write_database(path: Path, chunks: Iterator[bytes]) -> None:
    create_private(path)
    try:
        with path.open("wb") as file:
            file.writelines(chunks)
            file.flush()
            sync_to_disk(file.fileno())
    except OSError as error:
        raise StoreError(f"cannot write the database {path}: {error.strerror}") from error


def _write_keys(home: Home, archive: ArchiveReader) -> None:
    """Write the archive's keys to the home, protected by a passphrase if they were on the original device."""
    for name, path in ((RECOVERY_KEY, home.recovery_key_path), (SITE_KEY, home.site_key_path)):
        if name not in archive.files:
            continue
        if archive.kind == EXPORT:  # holds bare keys, where a backup holds the key files
            # The export of protected keys is encrypted with their passphrase, so the user has just given it.
            secret = home.passphrase.said() if archive.manifest.protected else None
            write_key(path, private_from_cose(archive.files[name]), secret)
        else:
            write_private(path, archive.files[name])


def _prepare_database(home: Home, key: SiteKey, *, in_place: bool) -> None:
    """Encrypt and migrate the unpacked database, and check that it belongs to the key."""
    if home.encrypt and not is_encrypted(home.database_path):
        _check_nothing_adopted(DatabaseFile(home.database_path))
        encrypt_in_place(home.database_path, key.database_key())
    with closing(database_of(home, key).writer()) as database, database.transaction() as tx:
        migrate(tx)
        if meta.read_bytes(tx, meta.SITE) != key.site:
            raise StoreError("the database and the key in the file belong to different devices")
        incarnation = meta.read_bytes(tx, meta.INCARNATION)
        _move_adopted_files(home, tx, in_place=in_place)
    home.write_incarnation(incarnation)  # otherwise the node would take the database for a copy, and not send


def _check_nothing_adopted(store: DatabaseFile) -> None:
    """Raise UsageError if the store has an adopted file, including one adopted by an older release."""
    with closing(store.writer()) as database, database.transaction() as tx:
        migrate(tx)
        if application_files.read_all(tx) or adopted_files.has_old_adoption(tx):
            raise UsageError(
                "a device with an adopted database cannot be encrypted, because the application lacks the key: "
                "omit --encrypt, or run `meshnode release` before exporting"
            )


def _write_settings(home: Home, archive: ArchiveReader) -> str:
    """Write the archive's settings and port, and return its `database` setting.

    That setting is cleared, because the database is unpacked into the home and not at its old path.
    """
    database = ""
    # Settings that the new home already has take precedence.
    if CONFIG in archive.files and not home.config_path.exists():
        write_private(home.config_path, archive.files[CONFIG])
        if database := load_config(home.config_path).database:
            home.change_setting("database", "")
        home.config = load_config(home.config_path)
    if PORT in archive.files:  # peers remember it
        write_private(home.port_path, archive.files[PORT])
    else:
        home.write_port(choose_port(home))
    return database


def _remove_partial(home: Home) -> None:
    keys = (home.site_key_path, home.recovery_key_path)
    for path in (*keys, *database_files(home.database_path), *home.path.glob(f"{COPY}*"), *home.path.glob(DRAFTS)):
        path.unlink(missing_ok=True)
    shutil.rmtree(home.path / _ADOPTED, ignore_errors=True)
