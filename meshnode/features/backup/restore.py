"""Restores a backup: builds and checks a complete home in a temporary folder, then swaps it in."""

from __future__ import annotations

import os
import secrets
import tempfile
from contextlib import closing
from pathlib import Path

from msgspec.structs import asdict

from meshnode.api.views.backup import BackupView, Progress, RestoreView, no_progress
from meshnode.errors import (
    BackupError,
    CodecError,
    DamagedError,
    IdentityError,
    LockedError,
    UsageError,
    reason_of,
)
from meshnode.features.backup.archive import BACKUP, EXPORT, RECOVERY_KEY, ArchiveReader
from meshnode.features.backup.backup import check_snapshot
from meshnode.features.backup.home_swap import files_in_the_way, require_empty, swap_in
from meshnode.features.backup.restored_database import resume_from_backup
from meshnode.features.backup.unpack import unpack
from meshnode.home.config import Config
from meshnode.home.database_file import database_of, open_input
from meshnode.home.default_path import DATABASE, default_home
from meshnode.home.directory import INCARNATION_BYTES, Home
from meshnode.home.output_file import state_files
from meshnode.home.passphrase import Passphrase, Unseal
from meshnode.home.temp_folders import scratch_folder
from meshnode.model.site import SiteKey, short_text, site_text
from meshnode.runtime.storage import environment
from meshnode.util.paths import database_path, path_of


def restore(
    file: str | os.PathLike[str],
    home: Home | str | os.PathLike[str] | None = None,
    *,
    passphrase: str | None = None,
    database: str | os.PathLike[str] | None = None,
    force: bool = False,
    dry_run: bool = False,
    progress: Progress | None = None,
) -> RestoreView:
    """Restore the device in a backup to `home`. Once its node runs, peers supply what was written later.

    `passphrase` opens the file and protected keys; if theirs differs, pass `Home(folder, passphrase=…)` too. An
    application's database returns to its old path unless `database` names another. `force` moves existing files aside.
    `dry_run` verifies the backup and changes nothing.

    Raises BackupError for a damaged or wrong file, IdentityError for a wrong passphrase, UsageError if files are in the
    way, and BusyError if they are in use. Nothing is changed then.
    """
    path, progress = path_of(file, "file").absolute(), progress or no_progress
    if not isinstance(home, Home):  # its present settings may be unreadable
        home = Home(default_home() if home is None else path_of(home, "home"), Config(), passphrase=passphrase)
    secret = home.passphrase if passphrase is None else Passphrase(passphrase)
    try:
        with open_input(path) as stream, scratch_folder(_staging_folder(home.path, dry_run=dry_run)) as scratch:
            if not (force or dry_run):
                require_empty(home, home.path / DATABASE)  # before the long work
            archive = ArchiveReader(stream, lambda unseal: _unlock(path, secret, unseal))
            keys = secret if archive.kind == EXPORT else home.passphrase
            staged = Home(scratch, passphrase=keys, encrypt=home.encrypt)
            key, setting = unpack(staged, archive, path, progress)
            events = _check_and_resume(staged, key, archive.manifest.created_ms, progress)
            target = _place_database(staged, home, str(database_path(database) or setting))
            replaced = files_in_the_way(home, target)
            kept = [] if dry_run else swap_in(staged, home, target, force=force)
            return RestoreView(
                **asdict(_describe(path, stream.tell(), archive, key, staged.config.name, events)),
                home=str(home.path),
                database=str(target),
                dry_run=dry_run,
                replaced=list(map(str, replaced)),
                kept=list(map(str, kept)),
            )
    except (CodecError, DamagedError) as error:
        reason = error if isinstance(error, CodecError) else "the database in it is damaged"
        raise BackupError(f"{path} is not a usable backup, and nothing was changed: {reason}") from error
    except OSError as error:
        raise UsageError(f"cannot restore {path} to {home.path}: {reason_of(error)}") from error


def _describe(path: Path, size: int, archive: ArchiveReader, key: SiteKey, name: str, events: int) -> BackupView:
    return BackupView(
        file=str(path),
        bytes=size,
        created_ms=archive.manifest.created_ms,
        site=site_text(key.site),
        short=short_text(key.site),
        name=name,
        events=events,
        encrypted=archive.kind != BACKUP,
        keys_protected=archive.manifest.protected,
        recovery_key=RECOVERY_KEY in archive.files,
    )


def _unlock(path: Path, secret: Passphrase, unseal: Unseal) -> bytes:
    try:
        return secret.open(path, unseal, None)
    except LockedError:
        raise
    except IdentityError as error:
        raise IdentityError(f"cannot decrypt {path}: the passphrase is wrong, or the file is damaged") from error


def _staging_folder(home: Path, *, dry_run: bool) -> Path:
    """Return an existing folder on the home's file system, so that files can be renamed into place."""
    folder = next(each for each in (home, *home.parents) if each.exists())
    return Path(tempfile.gettempdir()) if dry_run and not os.access(folder, os.W_OK) else folder


def _check_and_resume(staged: Home, key: SiteKey, created_ms: int, progress: Progress) -> int:
    """Check the unpacked database, prepare it to continue as the device, and return its event count."""
    file, incarnation = database_of(staged, key), secrets.token_bytes(INCARNATION_BYTES)
    _, events = check_snapshot(file, progress)
    with closing(file.writer()) as database:
        resume_from_backup(database, environment(file), key, incarnation, created_ms)
        database.empty_wal()  # only the main file is moved
    staged.write_incarnation(incarnation)
    return events


def _place_database(staged: Home, home: Home, setting: str) -> Path:
    """Record the database's location in the staged settings and return it."""
    target = Path(os.path.realpath(Home(home.path, Config(database=setting)).database_path))
    folder = home.path.resolve()
    if target.is_dir() or target in (folder, *(folder / each.name for each in (*state_files(home), home.lock_path))):
        raise UsageError(f"the database cannot be restored as {target}: name another file with --database")
    if not (target.parent.is_dir() or folder.is_relative_to(target.parent)):
        raise UsageError(f"the folder for the database {target} is missing: create it, or pass --database FILE")
    if setting and target != folder / DATABASE:
        staged.change_setting("database", setting)
    return target
