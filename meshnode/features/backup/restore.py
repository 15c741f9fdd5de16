"""Restores a backup: builds and checks a complete home in a temporary folder, then swaps it in."""

from __future__ import annotations

import os
import secrets
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from pathlib import Path

from meshnode.api.views.backup import Progress, RestoreView, no_progress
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
from meshnode.features.backup.home_swap import files_in_the_way, require_empty, swap_in
from meshnode.features.backup.placement import place
from meshnode.features.backup.restored_database import resume_from_backup
from meshnode.features.backup.snapshots import check_adopted_copies, check_snapshot
from meshnode.features.backup.unpack import NOT_IN_ARCHIVE, unpack, unpacked_path
from meshnode.home.app_home import default_home
from meshnode.home.config import Config
from meshnode.home.database_file import DatabaseFile, database_of, open_input, read_application_files
from meshnode.home.directory import INCARNATION_BYTES, Home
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

    `passphrase` opens the file and protected keys; if theirs differs, pass `Home(folder, passphrase=…)` too. Adopted
    files return to their old paths, unless `database` names another for the first. One that still exists stays, and is
    reconciled when the node runs. `force` moves it and an existing node aside instead. `dry_run` verifies the backup
    and changes nothing.

    Raises BackupError for a damaged or wrong file, IdentityError for a wrong passphrase, UsageError if files are in the
    way, and BusyError if they are in use. Nothing is changed then.
    """
    path, progress = path_of(file, "file").absolute(), progress or no_progress
    if not isinstance(home, Home):  # its present settings may be unreadable
        home = Home(default_home() if home is None else path_of(home, "home"), Config(), passphrase=passphrase)
    secret = home.passphrase if passphrase is None else Passphrase(passphrase)
    with _explain_errors(path, home), open_input(path) as stream, _staging(home.path, dry_run=dry_run) as scratch:
        if not (force or dry_run):
            require_empty(home)  # before the long work
        archive = ArchiveReader(stream, lambda unseal: _unlock(path, secret, unseal))
        # An export has one passphrase for the file and its keys. In a backup, the keys keep their own.
        key_passphrase = secret if archive.kind == EXPORT else home.passphrase
        staged = Home(scratch, passphrase=key_passphrase, encrypt=home.encrypt)
        key, setting = unpack(staged, archive, path, progress)  # `setting` is the backup's `database` setting
        store = database_of(staged, key)  # before its setting changes
        _, events = check_snapshot(store, progress)
        check_adopted_copies((each, unpacked_path(staged, each)) for each in read_application_files(store))
        chosen = str(database_path(database) or "")
        # If the real run would need `force`, a dry run shows its effect.
        replacing = force or (dry_run and bool(files_in_the_way(home, ())))
        placement = place(staged, store, home, setting, chosen, force=replacing)
        _resume(staged, store, key, archive.manifest.created_ms)
        replaced = files_in_the_way(home, placement.moves.values())
        kept = [] if dry_run else swap_in(staged, home, placement.moves, force=force)
        return RestoreView(
            file=str(path),
            bytes=stream.tell(),
            created_ms=archive.manifest.created_ms,
            site=site_text(key.site),
            short=short_text(key.site),
            name=staged.config.name,
            events=events,
            encrypted=archive.kind != BACKUP,
            keys_protected=archive.manifest.protected,
            recovery_key=RECOVERY_KEY in archive.files,
            adopted=placement.included,
            left_out=dict.fromkeys(placement.left_out, NOT_IN_ARCHIVE),
            home=str(home.path),
            database=str(placement.database),
            dry_run=dry_run,
            replaced=list(map(str, replaced)),
            kept=list(map(str, kept)),
            unchanged=placement.unchanged,
        )


@contextmanager
def _explain_errors(path: Path, home: Home) -> Iterator[None]:
    try:
        yield
    except (CodecError, DamagedError) as error:
        reason = error if isinstance(error, CodecError) else "the database in it is damaged"
        raise BackupError(f"{path} is not a usable backup, and nothing was changed: {reason}") from error
    except OSError as error:
        raise UsageError(f"cannot restore {path} to {home.path}: {reason_of(error)}") from error


def _unlock(path: Path, secret: Passphrase, unseal: Unseal) -> bytes:
    """Return the archive's decrypted first chunk. Raises IdentityError if that fails."""
    try:
        return secret.open(path, unseal, None)
    except LockedError:
        # No passphrase was given. This is also an IdentityError, but must keep its message.
        raise
    except IdentityError as error:
        raise IdentityError(f"cannot decrypt {path}: the passphrase is wrong, or the file is damaged") from error


def _staging(home: Path, *, dry_run: bool) -> AbstractContextManager[Path]:
    """Return a temporary folder on the home's file system, so that files can be renamed into place.

    A dry run renames nothing, so it can use the system's temporary folder if the home is read-only.
    """
    folder = next(each for each in (home, *home.parents) if each.exists())
    return scratch_folder(Path(tempfile.gettempdir()) if dry_run and not os.access(folder, os.W_OK) else folder)


def _resume(staged: Home, file: DatabaseFile, key: SiteKey, created_ms: int) -> None:
    """Prepare the store to continue as the device, under a new incarnation that the home shares."""
    incarnation = secrets.token_bytes(INCARNATION_BYTES)
    with closing(file.writer()) as database:
        resume_from_backup(database, environment(file), key, incarnation, created_ms)
        database.empty_wal()  # only the main file is moved
    staged.write_incarnation(incarnation)
