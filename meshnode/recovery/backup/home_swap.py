"""Moves a staged home into place and keeps every file that it replaces.

The folder itself stays: it may be a mount point or hold the user's files, and it holds the lock. The old site key
leaves first and the new one arrives last, so a swap interrupted by a crash leaves a home that refuses to start.
"""

import os
import shutil
import tempfile
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path

from meshnode.errors import BusyError, ConfigError, ErrorText, MeshError, UsageError
from meshnode.home.app_home import DATABASE
from meshnode.home.config_file import change_settings
from meshnode.home.database_file import adopted_paths, database_of
from meshnode.home.directory import Home, state_files
from meshnode.home.lock import busy_text, try_lock
from meshnode.home.output_file import database_files
from meshnode.home.temp_folders import scratch_folder
from meshnode.recovery.integrity.database_rebuild import pending_replacements
from meshnode.store.tables import application_files
from meshnode.util.disk_sync import replace_file, sync_to_disk
from meshnode.util.file_locks import is_locked
from meshnode.util.private_files import sync_folder


def files_in_the_way(home: Home, databases: Iterable[Path], *, keeps_recovery_key: bool) -> list[Path]:
    """Return the existing files that a restore with its databases at these paths would replace."""
    folder = home.path.resolve()
    paths = [folder / path.name for path in state_files(home)]
    if keeps_recovery_key:
        paths.remove(folder / home.recovery_key_path.name)
    for each in map(Path.resolve, (folder / DATABASE, *databases)):
        paths += [*database_files(each), *pending_replacements(each)]
    return [path for path in dict.fromkeys(paths) if os.path.lexists(path)]


def require_empty(home: Home, databases: Iterable[Path], *, keeps_recovery_key: bool) -> None:
    """Raise UsageError if a restore would replace anything."""
    if existing := files_in_the_way(home, databases, keeps_recovery_key=keeps_recovery_key):
        flag = "--home" if existing[0].parent == home.path.resolve() else "--database"
        raise UsageError(
            f"{existing[0]} already exists: choose another {flag}, or pass --force to move the old files aside"
        )


def swap_in(
    staged: Home, home: Home, databases: Mapping[Path, Path], *, force: bool, keeps_recovery_key: bool
) -> list[Path]:
    """Install the staged files and return the folders that now hold the old ones. An error undoes every move.

    `databases` maps each staged database to its target.
    """
    if not force:
        require_empty(home, databases.values(), keeps_recovery_key=keeps_recovery_key)
    home.prepare()
    lock = try_lock(home.lock_path, "restore")
    if lock is None:
        raise BusyError(busy_text(home.lock_path), text=ErrorText.ALREADY_RUNNING)
    with lock, ExitStack() as folders:
        arriving = [(_move_near(source, target, folders), target) for source, target in databases.items()]
        if not force:  # again, now under the lock
            require_empty(home, databases.values(), keeps_recovery_key=keeps_recovery_key)
        old = files_in_the_way(home, databases.values(), keeps_recovery_key=keeps_recovery_key)
        if busy := next(filter(is_locked, old), None):
            raise BusyError(f"a program has {busy} open: close it first")
        new = [(path, home.path / path.name) for path in reversed(state_files(staged)) if path.exists()]
        with ExitStack() as undo:
            kept = _move_aside(old, home.path.resolve() / home.incarnation_path.name, undo)
            # The incarnation file, `new[0]`, goes first, so that the home stays marked as in use.
            for source, target in (new[0], *arriving, *new[1:]):
                _rename(source, target, undo)
            undo.pop_all()
        home.config = staged.config
        _relink_kept_home(home, {path: kept[path.parent] / path.name for path in old}, kept)
    return list(kept.values())


def _move_near(source: Path, target: Path, folders: ExitStack) -> Path:
    """Move a file to the target's file system, from where a rename installs it."""
    target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    moved = Path(shutil.move(source, folders.enter_context(scratch_folder(target.parent))))
    with moved.open("r+b") as file:
        sync_to_disk(file.fileno())
    return moved


def _move_aside(paths: Sequence[Path], incarnation: Path, undo: ExitStack) -> dict[Path, Path]:
    """Move each file into a new subfolder beside it. Return the subfolders by parent, and add the reversal to `undo`.

    The `incarnation` file is copied instead. It marks the home as in use, so that `up` cannot create a new mesh in it.
    """
    kept: dict[Path, Path] = {}
    for path in paths:
        if path.parent not in kept:
            kept[path.parent] = Path(tempfile.mkdtemp(prefix=time.strftime("before-restore-%Y%m%d-"), dir=path.parent))
            undo.callback(kept[path.parent].rmdir)
        target = kept[path.parent] / path.name
        if path == incarnation:  # stays until the new one replaces it
            shutil.copy(path, target)
            undo.callback(replace_file, target, path)
        else:
            _rename(path, target, undo)
    return kept


def _rename(source: Path, target: Path, undo: ExitStack) -> None:
    replace_file(source, target)
    undo.callback(replace_file, target, source)
    sync_folder(target.parent)
    sync_folder(source.parent)


def _relink_kept_home(home: Home, moved: Mapping[Path, Path], kept: Mapping[Path, Path]) -> None:
    """Point the old home at its old databases, so that the kept folder can be read as a home.

    `moved` maps each replaced file to its new path. `kept` maps each folder to the subfolder with its old files.
    """
    folder = kept.get(home.path.resolve())
    if folder is None:  # no file of the home itself was replaced
        return
    with suppress(ConfigError):  # damaged settings are kept as they are
        old = Home(folder)
        # The target of a symlink was not moved aside, so it must not be edited.
        if old.config.database and not old.config_path.is_symlink():
            used = Home(home.path, old.config).database_path.resolve()
            change_settings(old.config_path, {"database": str(moved.get(used, used))})
    with suppress(MeshError):  # and so is a damaged store
        old = Home(folder)
        # Likewise, edit the store only if it was moved aside.
        if old.database_path in moved.values() and adopted_paths(old):
            with closing(database_of(old).writer()) as store, store.transaction() as tx:
                for file in application_files.read_all(tx):
                    used = (home.path / file.path).resolve()
                    application_files.set_path(tx, file, str(moved.get(used, used)))
