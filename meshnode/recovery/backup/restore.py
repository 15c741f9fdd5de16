"""Restores a backup: builds and checks a complete home in a temporary folder, then swaps it in."""

import os
import secrets
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from meshnode.api.views.backup import Progress, RestoreView, no_progress
from meshnode.app_files.adoption import status
from meshnode.errors import (
    BackupError,
    CodecError,
    DamagedError,
    IdentityError,
    LockedError,
    UsageError,
    reason_of,
)
from meshnode.home import file_keys
from meshnode.home.app_home import DATABASE, app_name, default_home
from meshnode.home.config import Config
from meshnode.home.database_file import DatabaseFile, database_of, open_input, read_application_files
from meshnode.home.directory import INCARNATION_BYTES, Home, state_files
from meshnode.home.ownership import Content, content_of
from meshnode.home.passphrase import Passphrase, Unseal
from meshnode.home.temp_folders import scratch_folder
from meshnode.mesh.pairing import mesh_app
from meshnode.model.formatting import quoted
from meshnode.model.site import SiteKey, short_text, site_text
from meshnode.recovery.backup.archive import BACKUP, EXPORT, RECOVERY_KEY, ArchiveReader
from meshnode.recovery.backup.home_swap import files_in_the_way, require_empty, swap_in
from meshnode.recovery.backup.recovery_key import keeps_own_key, stage_former_key
from meshnode.recovery.backup.restored_database import resume_from_backup
from meshnode.recovery.backup.snapshots import check_adopted_copies, check_snapshot
from meshnode.recovery.backup.unpack import NOT_IN_ARCHIVE, unpack, unpacked_path
from meshnode.runtime.storage import environment
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, application_files, whole_files
from meshnode.store.tables.application_files import ApplicationFile
from meshnode.store.tables.whole_files import WholeFile
from meshnode.util.paths import database_path, path_of
from meshnode.util.public_errors import public


@public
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
    and changes nothing. If the backup has no recovery key, the home keeps the one that it has for that mesh.

    Raises BackupError for a damaged or wrong file, IdentityError for a wrong passphrase, UsageError if files are in the
    way or the backup is another application's, and BusyError if files are in use. Nothing is changed then.
    """
    path, progress = path_of(file, "file").absolute(), progress or no_progress
    if not isinstance(home, Home):  # its present settings may be unreadable
        home = Home(default_home() if home is None else path_of(home, "home"), Config(), passphrase=passphrase)
    secret = home.passphrase if passphrase is None else Passphrase(passphrase)
    with _explain_errors(path, home), open_input(path) as stream, _staging(home.path, dry_run=dry_run) as scratch:
        if not (force or dry_run):
            require_empty(home, (), keeps_recovery_key=True)  # before the long work
        archive = ArchiveReader(stream, lambda unseal: _unlock(path, secret, unseal))
        # An export has one passphrase for the file and its keys. In a backup, the keys keep their own.
        key_passphrase = secret if archive.kind == EXPORT else home.passphrase
        staged = Home(scratch, passphrase=key_passphrase, encrypt=home.encrypt)
        key, setting = unpack(staged, archive, path, progress)  # `setting` is the backup's `database` setting
        store = database_of(staged, key)  # before its setting changes
        _, events = check_snapshot(store, progress)
        check_adopted_copies((each, unpacked_path(staged, each)) for each in read_application_files(store))
        keeps_key = _settle_recovery_key(home, staged, store)
        chosen = str(database_path(database) or "")
        # If the real run would need `force`, a dry run shows its effect.
        replacing = force or (dry_run and bool(files_in_the_way(home, (), keeps_recovery_key=keeps_key)))
        placement = place(staged, store, home, setting, chosen, force=replacing)
        _resume(staged, store, key, archive.manifest.created_ms)
        _require_same_app(path, home, store, key)
        replaced = files_in_the_way(home, placement.moves.values(), keeps_recovery_key=keeps_key)
        kept = [] if dry_run else swap_in(staged, home, placement.moves, force=force, keeps_recovery_key=keeps_key)
        if not dry_run:
            _create_whole_file_folders(home, key)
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


def _settle_recovery_key(home: Home, staged: Home, store: DatabaseFile) -> bool:
    """Find the restored mesh's recovery key. Return whether the home's own key file stays in place."""
    with closing(store.reader()) as reader, reader.snapshot() as tx:
        mesh_id, founder = meta.read_bytes(tx, meta.MESH_ID), meta.read_bytes(tx, meta.FOUNDER)
    stage_former_key(home, staged, mesh_id)
    return keeps_own_key(home, staged, founder)


def _resume(staged: Home, file: DatabaseFile, key: SiteKey, created_ms: int) -> None:
    """Prepare the store to continue as the device, under a new incarnation that the home shares."""
    incarnation = secrets.token_bytes(INCARNATION_BYTES)
    with closing(file.writer()) as database:
        resume_from_backup(database, environment(file), key, incarnation, created_ms)
        database.empty_wal()  # only the main file is moved
    staged.write_incarnation(incarnation)


def _require_same_app(path: Path, home: Home, store: DatabaseFile, key: SiteKey) -> None:
    """Raise UsageError if the backup is another application's. This home's would sync with that one's devices."""
    with closing(store.reader()) as reader, reader.snapshot() as tx:
        theirs = mesh_app.published_by(tx, key.site)
    ours = app_name(home.path)
    if theirs and ours and theirs != ours:
        raise UsageError(
            f"{path} is a backup of the application {quoted(theirs)}, not of {quoted(ours)}, so nothing was changed: "
            "restore it for that application"
        )


@dataclass(slots=True)
class Placement:
    """Where each database will be. The lists hold the paths of adopted files."""

    database: Path  # the one that `--database` refers to
    moves: dict[Path, Path]  # from the staged file to its target
    included: list[str] = field(default_factory=list)  # in the backup
    left_out: list[str] = field(default_factory=list)  # adopted, but not in the backup
    unchanged: list[str] = field(default_factory=list)  # existing files that stay in place


def place(staged: Home, store: DatabaseFile, home: Home, setting: str, chosen: str, *, force: bool) -> Placement:
    """Choose where the store and each adopted file go, and record that in the staged home. Raises UsageError.

    `setting` is the backup's `database` setting. `chosen` is the path given with `--database`. It applies to the first
    adopted file, or if there is none, to the store. An adopted file that still exists is kept, unless `force` is set.
    """
    files = sorted(read_application_files(store), key=lambda file: not _is_primary(file))
    if chosen and not files:
        setting = chosen
    target = _checked_target(home, setting, "--database FILE" if not files else "")
    if force and target != home.path.resolve() / DATABASE:
        _require_own(staged, target, is_chosen=bool(chosen) and not files)
    # The default location needs no setting.
    if setting and target != home.path.resolve() / DATABASE:
        staged.change_setting("database", setting)
    placement, taken = Placement(target, {store.path: target}), {target}
    for file in files:
        is_first, copy = file is files[0], unpacked_path(staged, file)
        usual_path = _usual_path(file, home)
        is_redirected = is_first and bool(chosen) and _real_path(home, chosen) != _real_path(home, usual_path)
        is_included = copy.exists() or application_files.is_archived_as_versions(file)
        path = chosen if is_redirected else usual_path
        if copy.exists() and not is_first and not _can_create(_real_path(home, path).parent):
            path = copy.relative_to(staged.path).as_posix()  # in the home, since no option names another place
        target = _checked_target(home, path, "--database FILE" if is_first else "", needs_folder=is_included)
        if target in taken:
            raise UsageError(f"two databases cannot both be restored as {target}: name another file with --database")
        taken.add(target)
        file_keys.register(target, file_keys.at(staged.path))
        if is_first:
            placement.database = target
        (placement.included if is_included else placement.left_out).append(str(target))
        # An existing file at a newly chosen path may be unrelated, so it is never kept and merged with the mesh.
        is_restored = copy.exists() and (force or is_redirected or not target.exists())
        if is_restored:
            if force and (is_redirected or not isinstance(file, WholeFile)):  # a whole file has no mark
                _require_own(staged, target, is_chosen=is_redirected)
            placement.moves[copy] = target
        elif os.path.exists(target):
            placement.unchanged.append(str(target))
        with closing(store.writer()) as database, database.transaction() as tx:
            application_files.set_path(tx, file, path)
            if not is_restored:
                _distrust(tx, file, target)
    return placement


def _usual_path(file: ApplicationFile, home: Home) -> str:
    """Return a file's old path, or its place in the new home if it was inside the old one."""
    if isinstance(file, WholeFile) or not (file.state.home and Path(file.path).is_relative_to(file.state.home)):
        return file.path
    return str(home.path.resolve() / Path(file.path).relative_to(file.state.home))


def _require_own(staged: Home, target: Path, *, is_chosen: bool) -> None:
    """Raise UsageError unless the file at `target` is the device's, so that `force` may move it aside.

    A damaged or adopted file counts only at the backup's own path, not at a chosen one. That includes the path of a
    store from an early release, which was inside the application's file until the upgrade.
    """
    content = content_of(target, staged)
    if content not in (Content.NOTHING, Content.OWN, *(() if is_chosen else (Content.UNREADABLE, Content.ADOPTED))):
        raise UsageError(
            f"{target} is {content.value}, which a restore does not replace: move it away, or name another file with "
            "--database"
        )


def _is_primary(file: ApplicationFile) -> bool:
    return not isinstance(file, WholeFile) and file.options.primary


def _distrust(tx: Tx, file: ApplicationFile, path: Path) -> None:
    """Have the node compare a file that does not come from the backup with the mesh, before it sends any of it."""
    if isinstance(file, WholeFile):
        whole_files.forget_state(tx, file)
    elif not status.is_captured(path, file):  # its later writes may be signed already, and peers have those events
        adopted_files.request_reconciliation(tx, file.no, awaits_peer=True)


def _real_path(home: Home, setting: str) -> Path:
    """Return the absolute path, without symbolic links, that a `database` setting stands for in this home."""
    return Path(os.path.realpath(Home(home.path, Config(database=setting)).database_path))


def _checked_target(home: Home, setting: str, flag: str, *, needs_folder: bool = True) -> Path:
    """Return the path at which to restore a database. Raises UsageError if it cannot be put there.

    `setting` is the configured path. `flag` is the option that errors suggest, if any. `needs_folder` is false for an
    adopted file that the backup lacks, since nothing is written there.
    """
    target, folder = _real_path(home, setting), home.path.resolve()
    alternative = f", or pass {flag}" if flag else ""
    reserved = folder, *(folder / each.name for each in (*state_files(home), home.lock_path))
    if os.path.isdir(target) or target in reserved:
        raise UsageError(f"the database cannot be restored as {target}: free that name{alternative}")
    if needs_folder and not (target.is_relative_to(folder) or _can_create(target.parent)):
        raise UsageError(f"the folder for the database {target} cannot be created: plug in its drive{alternative}")
    return target


def _create_whole_file_folders(home: Home, key: SiteKey) -> None:
    """Create the folders of the files that the node recreates from their versions."""
    for file in read_application_files(database_of(home, key)):
        for path in file.paths(home.path) if isinstance(file, WholeFile) and file.companions else ():
            with suppress(OSError):  # the restore is done, and `status` reports a file that cannot be written
                path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)


def _can_create(folder: Path) -> bool:
    """Return whether a folder exists, or this user may create it."""
    nearest = next((each for each in (folder, *folder.parents) if os.path.exists(each)), folder)
    return os.path.isdir(nearest) and (nearest == folder or os.access(nearest, os.W_OK))
