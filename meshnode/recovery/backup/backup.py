"""Writes a verified backup of a device. It changes none of the node's data, so that may be running in any process."""

import os
import shutil
import sys
import tempfile
from collections import deque
from contextlib import closing
from itertools import chain
from pathlib import Path

from meshnode.api.views.backup import BackupView, Progress, no_progress, reporting
from meshnode.errors import BackupError, CodecError, DamagedError, IdentityError, UsageError, reason_of
from meshnode.home.app_home import default_home
from meshnode.home.config_file import load_config
from meshnode.home.database_file import adopted_paths, database_of
from meshnode.home.directory import Home
from meshnode.home.key_file import is_protected
from meshnode.home.move_marker import moved_text, read_move_marker
from meshnode.home.output_file import OutputFile, check_output_path, database_files
from meshnode.home.passphrase import normalize_passphrase
from meshnode.home.temp_folders import scratch_folder
from meshnode.model.site import short_text, site_text
from meshnode.recovery.backup import archive, last_backup
from meshnode.recovery.backup.recovery_key import keep_older_backup
from meshnode.recovery.backup.snapshots import check_snapshot, count_missing_blobs, take_snapshots
from meshnode.runtime.storage import wall_ms
from meshnode.util.paths import file_size, path_of
from meshnode.util.private_files import open_file
from meshnode.util.public_errors import public


@public
def backup(
    file: str | os.PathLike[str],
    home: Home | str | os.PathLike[str] | None = None,
    *,
    passphrase: str | None = None,
    force: bool = False,
    progress: Progress | None = None,
) -> BackupView:
    """Write the device's keys, settings and snapshots of its databases to `file`, whether or not its node is running.

    `passphrase` encrypts the file. Without one, the recovery key is left out. `force` replaces an existing file, but
    renames a backup that may have a recovery key which the new one lacks; the result's `older_backup` is its new path.

    Raises UsageError if the file is inside the home or cannot be written, DamagedError if the database is damaged, and
    BackupError if the file does not read back correctly.

    An adopted file that is missing or damaged is listed in the result's `left_out` instead. Such a backup never
    replaces `file`: it is written beside it, with `.incomplete` added to the name, and the result's `file` says so.
    """
    if not isinstance(home, Home):
        home = Home(default_home() if home is None else path_of(home, "home"))
    home.refuse_empty()
    path = path_of(file, "file").absolute()
    if Path(os.path.realpath(path.parent)).is_relative_to(os.path.realpath(home.path)):
        raise UsageError(
            f"{path} would be lost together with the node's own files: choose a folder outside {home.path}"
        )
    view = write_backup(path, home, passphrase=passphrase, force=force, progress=progress or no_progress)
    last_backup.remember(home.path, view)
    return view


def write_backup(
    path: Path, home: Home, *, passphrase: str | None = None, force: bool = False, progress: Progress = no_progress
) -> BackupView:
    """Write a backup anywhere. Those that the node takes by itself, before a merge, are inside its home."""
    if mark := read_move_marker(home):
        raise IdentityError(moved_text(mark))
    secret = None if passphrase is None else normalize_passphrase(passphrase)
    try:
        with closing(OutputFile(path, force=force)) as output, scratch_folder(_snapshot_folder(home)) as scratch:
            check_output_path(home, path)
            return _back_up(home, output, scratch, secret, progress)
    except DamagedError as error:
        raise DamagedError(
            f"{home.database_path} is damaged and was not backed up: run `meshnode check --repair`"
        ) from error
    except OSError as error:
        raise UsageError(f"cannot back up {home.path}: {reason_of(error)}") from error


def _back_up(home: Home, output: OutputFile, folder: Path, secret: bytes | None, progress: Progress) -> BackupView:
    """Snapshot the databases into the temporary `folder`, write the archive and verify it. `secret` encrypts it."""
    protected = is_protected(home.site_key_path)
    files = _small_files(home, with_recovery_key=secret is not None)
    created_ms = wall_ms()
    # Protected keys are copied unopened, so that a scheduled backup needs no passphrase. After an interrupted
    # key renewal, the key must be opened, to check that it still belongs to the database.
    key = None if protected and not home.renewed_key_path.exists() else home.site_key()
    source = database_of(home, key)
    snapshots = take_snapshots(home.path, source, folder, progress)
    site, events = check_snapshot(snapshots.store, progress)
    if key is not None and key.site != site:
        raise IdentityError(f"{home.site_key_path} is not the key of {source.path}: run `meshnode doctor`")
    if snapshots.left_out and output.path.exists():  # that backup may have the only good copy of what this one lacks
        output.path = output.path.with_name(f"{output.path.name}.incomplete")
    sizes = snapshots.sizes
    manifest = archive.ArchiveManifest(
        site=site_text(site), protected=protected, parts=archive.parts_of(files, sizes), created_ms=created_ms
    )
    kind = archive.BACKUP if secret is None else archive.ENCRYPTED_BACKUP
    content = chain(files.values(), reporting(snapshots.chunks(), progress, "writing", sum(sizes.values())))
    for chunk in archive.encode_archive(kind, manifest, content, secret):
        output.write(chunk)
    older_backup = _commit(output, files.get(archive.RECOVERY_KEY), secret, progress)
    return BackupView(
        file=str(output.path),
        bytes=output.size,
        created_ms=created_ms,
        site=site_text(site),
        short=short_text(site),
        name=home.config.name,
        events=events,
        encrypted=secret is not None,
        keys_protected=protected,
        recovery_key=archive.RECOVERY_KEY in files,
        recovery_key_left_out=secret is None and home.recovery_key_path.exists(),
        older_backup=str(older_backup or ""),
        adopted=snapshots.included,
        left_out=snapshots.left_out,
        missing_blobs=count_missing_blobs(snapshots.store),
    )


def _commit(output: OutputFile, recovery_key: bytes | None, secret: bytes | None, progress: Progress) -> Path | None:
    """Verify the backup and give it its name. Return the new path of an older backup that had to be kept."""
    older_backup = None

    def prepare(temporary: Path) -> None:
        nonlocal older_backup
        _read_back(temporary, secret, progress)
        if output.force:
            older_backup = keep_older_backup(output.path, recovery_key, secret)

    try:
        output.commit(prepare)
    except CodecError as error:
        raise BackupError(f"{output.path} did not read back correctly and was not kept: try another disk") from error
    return older_backup


def _small_files(home: Home, *, with_recovery_key: bool) -> dict[str, bytes]:
    """Return the content of the home's keys, settings and port file, by file name."""
    load_config(home.config_path)  # a backup with invalid settings could not be restored
    files = {}
    keys = (archive.SITE_KEY, archive.RECOVERY_KEY) if with_recovery_key else (archive.SITE_KEY,)
    for name in (*keys, archive.CONFIG, archive.PORT):
        if (path := home.path / name).exists():
            with open_file(path) as stream:
                files[name] = stream.read(archive.SMALL_PART_BYTES + 1)
            if len(files[name]) > archive.SMALL_PART_BYTES:
                raise UsageError(f"{path} has more than {archive.SMALL_PART_BYTES} bytes and cannot be backed up")
    return files


def _snapshot_folder(home: Home) -> Path:
    """Return the folder for the snapshots: the home if it is writable and has room, or else the temporary folder.

    The backup's own medium is not used, because it must not see unencrypted data.
    """
    paths = chain.from_iterable(map(database_files, [home.database_path, *adopted_paths(home)]))
    needed = sum(map(file_size, paths))
    usable = os.access(home.path, os.W_OK) and shutil.disk_usage(home.path).free > needed
    return home.path if usable else Path(tempfile.gettempdir())


def _read_back(path: Path, secret: bytes | None, progress: Progress) -> None:
    """Read the whole backup again, which verifies it. Raises CodecError if it is damaged."""
    with path.open("rb") as stream:
        if sys.platform == "linux":  # read the medium, not the page cache
            os.posix_fadvise(stream.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        reader = archive.open_with_passphrase(stream, secret)
        total = reader.database_bytes
        deque(reader.databases(lambda done: progress("verifying", done, total)), maxlen=0)
