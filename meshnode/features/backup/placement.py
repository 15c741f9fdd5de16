"""Decides where the databases of a backup go."""

from __future__ import annotations

import os
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from meshnode.errors import UsageError
from meshnode.features.adoption import status
from meshnode.features.backup.unpack import unpacked_path
from meshnode.home.app_home import DATABASE
from meshnode.home.config import Config
from meshnode.home.database_file import DatabaseFile, read_application_files
from meshnode.home.directory import Home
from meshnode.home.output_file import state_files
from meshnode.home.ownership import Content, content_of
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, application_files, whole_files
from meshnode.store.tables.application_files import ApplicationFile
from meshnode.store.tables.whole_files import WholeFile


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
        is_redirected = is_first and bool(chosen) and _real_path(home, chosen) != _real_path(home, file.path)
        path = chosen if is_redirected else file.path
        target = _checked_target(home, path, "--database FILE" if is_first else "", needs_folder=copy.exists())
        if target in taken:
            raise UsageError(f"two databases cannot both be restored as {target}: name another file with --database")
        taken.add(target)
        if is_first:
            placement.database = target
        (placement.included if copy.exists() else placement.left_out).append(str(target))
        # An existing file at a newly chosen path may be unrelated, so it is never kept and merged with the mesh.
        is_restored = copy.exists() and (force or is_redirected or not target.exists())
        if is_restored:
            if force and (is_redirected or not isinstance(file, WholeFile)):  # a whole file has no mark
                _require_own(staged, target, is_chosen=is_redirected)
            placement.moves[copy] = target
        elif target.exists():
            placement.unchanged.append(str(target))
        with closing(store.writer()) as database, database.transaction() as tx:
            application_files.set_path(tx, file, path)
            if not is_restored:
                _distrust(tx, file, target)
    return placement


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
    if target.is_dir() or target in (folder, *(folder / each.name for each in (*state_files(home), home.lock_path))):
        raise UsageError(f"the database cannot be restored as {target}: free that name{alternative}")
    # The restore itself creates the home, its parents and the folders inside it.
    is_made = folder.is_relative_to(target.parent) or target.is_relative_to(folder)
    if needs_folder and not (target.parent.is_dir() or is_made):
        raise UsageError(f"the folder for the database {target} is missing: create it{alternative}")
    return target
