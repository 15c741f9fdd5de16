"""Encrypt an existing installation. This code blocks, and the home must be locked.

Each step replaces one file whole and skips what is done, so the next start finishes an interrupted attempt. The store
changes last. An application's file follows when `node.database` opens it, because its schema may need `setup`.
"""

import re
from collections.abc import Mapping
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from meshnode.app_files.sqlite import app_file
from meshnode.app_files.sqlite.setup_calls import RecordingConnection, SetupCalls
from meshnode.errors import StoreError, UsageError
from meshnode.home import application_setup, file_keys, merge_files
from meshnode.home.application_setup import Setup
from meshnode.home.database_file import database_of
from meshnode.home.directory import Home
from meshnode.home.key_file import is_protected, read_key, write_key
from meshnode.home.manifest_file import ManifestFile
from meshnode.home.output_file import OutputFile
from meshnode.home.temp_folders import remove_abandoned
from meshnode.mesh.retention.adoption_copies import BACKUPS
from meshnode.model.collations import Collation, define_collations
from meshnode.recovery.backup import archive
from meshnode.recovery.backup.encryption import Definition, encrypt_in_place
from meshnode.recovery.identity.key_encryption import protect
from meshnode.recovery.identity.renewal import finish_renewal
from meshnode.store.sqlite.migrations import migrate
from meshnode.store.sqlite.sqlcipher import sqlcipher
from meshnode.store.tables import adopted_files, whole_files
from meshnode.util.private_files import open_file
from meshnode.util.sqlite_uri import sqlite_uri

_SET_ASIDE: Final = ("damaged-*", "before-restore-*")  # the folders that a repair and a restore leave in the home


def encrypt_home(home: Home) -> None:
    """Encrypt a home's keys, store and backups, unless its store is encrypted already.

    Raises StoreError without a passphrase, and UsageError if some data would stay readable. Nothing is changed then.
    """
    if not file_keys.is_plain(home.database_path):
        return
    sqlcipher()  # raises if it is not installed
    plain = Home(home.path, home.config, passphrase=home.passphrase)
    finish_renewal(plain)
    key = plain.site_key()
    passphrase = plain.passphrase.said()
    if passphrase is None:
        raise StoreError(
            f"the database {home.database_path} was created without encryption; to encrypt it, pass a `passphrase` too"
        )
    _require_no_other_copies(plain, _own_files(plain))

    if not is_protected(home.site_key_path):
        protect(plain, passphrase.decode(errors="surrogateescape"))
    remove_abandoned(home.path)
    for path in merge_files.set_aside(home):
        if path.suffix == ".key" and not is_protected(path):
            write_key(path, read_key(path, home.passphrase).seed, passphrase)
        elif path.suffix == ".backup":
            _encrypt_backup(path, passphrase)
        elif path.suffix == ".db" and file_keys.is_plain(path):
            encrypt_in_place(path, key.database_key())
    manifests = ManifestFile(home.manifest_path, encrypted=True)  # so that a lost store is rebuilt encrypted
    if manifest := manifests.load(key):
        manifests.save(key, manifest)
    encrypt_in_place(home.database_path, key.database_key())


def encrypt_own_file(
    home: Path, path: Path, key: bytes, setup: Setup | None, collations: Mapping[str, Collation]
) -> None:
    """Encrypt an application's file and the node's copies of it, as far as they are plain."""
    add_collations: Definition = partial(define_collations, stand_ins=collations)
    for each in filter(file_keys.is_plain, [*_copies_of(home, path), path]):
        encrypt_in_place(each, key, [add_collations, *_definitions(each, setup)])


def _own_files(home: Home) -> list[Path]:
    """Return the files of `node.database`. Raises UsageError if the home syncs another program's file."""
    with closing(database_of(home).writer()) as store, store.transaction() as tx:
        migrate(tx)
        files = adopted_files.read_all(tx)
        if whole_files.read_all(tx) or adopted_files.has_old_adoption(tx) or not all(x.options.own for x in files):
            raise UsageError(
                f"{home.path} cannot be encrypted, because it has adopted a file of another program, which lacks the "
                "key: run `meshnode release` first"
            )
    return [home.path / file.path for file in files]


def _require_no_other_copies(home: Home, own_files: list[Path]) -> None:
    """Raise UsageError if the home has copies that cannot be encrypted, such as damaged files."""
    encryptable = {copy for path in own_files for copy in _copies_of(home.path, path)}
    others = [each for each in (home.path / BACKUPS).glob("*") if each not in encryptable]
    others += [each for pattern in _SET_ASIDE for each in home.path.glob(pattern)]
    if others:
        names = ", ".join(map(str, sorted(others)))
        raise UsageError(f"{home.path} was not encrypted, because these would stay readable; move or delete: {names}")


def _copies_of(home: Path, path: Path) -> list[Path]:
    name = re.compile(rf"{re.escape(path.stem)}-\d{{8}}-\d{{6}}-\d{{3}}\+*{re.escape(path.suffix)}")
    return [each for each in (home / BACKUPS).glob("*") if name.fullmatch(each.name)]


def _definitions(path: Path, setup: Setup | None) -> list[Definition]:
    """Return what `setup` defines on a connection to a plain file."""
    if setup is None:
        return []
    with app_file.store_errors(path), closing(RecordingConnection(sqlite_uri(path, "rw"), uri=True)) as db:
        db.recording = SetupCalls()
        application_setup.apply(db, setup)
        return db.recording.calls


def _encrypt_backup(path: Path, passphrase: bytes) -> None:
    with closing(OutputFile(path, force=True)) as output:
        with open_file(path) as stream:
            if stream.read(len(archive.BACKUP)) != archive.BACKUP:
                return
            for chunk in archive.encrypt_backup(stream, passphrase):
                output.write(chunk)
        output.commit()
