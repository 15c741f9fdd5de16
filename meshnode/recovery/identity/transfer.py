"""Move a device to a new home through one encrypted file that holds its keys, settings and databases.

The databases are included because no other device may have their rows. Both homes must be locked, with no node
running.
"""

import os
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import UTC, datetime
from itertools import chain, filterfalse
from pathlib import Path

from meshnode.api.views.common import IDENTITY_CHOICE_HINT, MovedView
from meshnode.codec.ed25519 import private_to_cose
from meshnode.errors import CodecError, IdentityError, UsageError, reason_of, unreadable_file
from meshnode.home.database_file import database_of, read_application_files
from meshnode.home.directory import Home
from meshnode.home.key_file import is_protected
from meshnode.home.move_marker import MoveMarker, check_not_moved, clear_move_marker, mark_moved
from meshnode.home.output_file import check_output_path
from meshnode.home.passphrase import normalize_passphrase
from meshnode.home.temp_folders import scratch_folder
from meshnode.model.site import SiteKey, short_text, site_text
from meshnode.recovery.backup import archive
from meshnode.recovery.backup.snapshots import take_snapshots
from meshnode.recovery.backup.unpack import NOT_IN_ARCHIVE, unpack
from meshnode.recovery.identity.renewal import finish_renewal
from meshnode.store.sqlite.meta import may_publish
from meshnode.store.tables.application_files import is_archived_as_versions
from meshnode.util.disk_sync import replace_file, sync_to_disk
from meshnode.util.private_files import create_private_file, open_file, sync_folder


def export_device(home: Home, file: Path, passphrase: str | None) -> MovedView:
    """Export the device to `file`, encrypted with its keys' passphrase, or with `passphrase` if they have none.

    Afterwards this home no longer writes or syncs (`home.move_marker`). Raises UsageError if the file cannot be
    written, and IdentityError if the home may be a copy, was already exported, or its key cannot be decrypted.
    """
    # An interrupted `identity renew` may have left the old key in place.
    finish_renewal(home)
    check_not_moved(home)
    file = file.absolute()
    if file.exists():
        raise UsageError(f"{file} already exists: choose another name")
    key, protected = home.site_key(), is_protected(home.site_key_path)
    secret = home.passphrase.said() if protected else normalize_passphrase(passphrase or "")
    assert secret is not None
    check_output_path(home, file)
    _check_not_copy(home, key)
    temporary = file.with_name(f".{file.name}.{os.getpid()}")
    try:
        files = {archive.SITE_KEY: private_to_cose(key.seed)}
        if home.recovery_key_path.exists():
            files[archive.RECOVERY_KEY] = private_to_cose(home.recovery_key().seed)
        if home.config_path.exists():
            files[archive.CONFIG] = home.config_path.read_bytes()
        with scratch_folder(home.path) as folder:
            snapshots = take_snapshots(home.path, database_of(home, key), folder)
            parts = archive.parts_of(files, snapshots.sizes)
            manifest = archive.ArchiveManifest(site=site_text(key.site), protected=protected, parts=parts)
            content = chain(files.values(), snapshots.chunks())
            _write(temporary, archive.encode_archive(archive.EXPORT, manifest, content, secret))
        _rename(home, temporary, file)
    except OSError as error:
        raise UsageError(f"cannot write {file}, so the device was not moved: {reason_of(error)}") from error
    finally:
        temporary.unlink(missing_ok=True)
    return _view(home, key, file, snapshots.included, snapshots.left_out)


def import_device(home: Home, file: Path) -> MovedView:
    """Import a file from `export_device` into a home that has no node yet. Adopted files go into the home too.

    Raises IdentityError for a wrong passphrase or a damaged file, and leaves the home without a node.
    """
    file = file.absolute()
    try:
        with open_file(file) as stream:
            reader = archive.ArchiveReader(stream, lambda unseal: home.passphrase.open(file, unseal, None))
            if reader.kind != archive.EXPORT:
                raise IdentityError(f"{file} is a backup: use `meshnode restore`")
            key, _ = unpack(home, reader, file, in_place=True)
    except OSError as error:
        raise unreadable_file(file, error) from error
    except CodecError as error:
        raise IdentityError(f"{file} is damaged or was not written by `meshnode identity export`: {error}") from error
    # The database lists every adopted file, including any that the export had to leave out.
    archived = {part.name for part in reader.manifest.parts}
    adopted_paths = {
        archive.adopted_part(file.no): str(home.path / file.path)
        for file in filterfalse(is_archived_as_versions, read_application_files(database_of(home, key)))
    }
    included = [path for part, path in adopted_paths.items() if part in archived]
    return _view(
        home,
        key,
        file,
        included,
        {path: NOT_IN_ARCHIVE for part, path in adopted_paths.items() if part not in archived},
    )


def _view(home: Home, key: SiteKey, file: Path, adopted: list[str], left_out: dict[str, str]) -> MovedView:
    return MovedView(
        site=site_text(key.site),
        short=short_text(key.site),
        name=home.config.name,
        home=str(home.path),
        file=str(file),
        bytes=file.stat().st_size,
        adopted=adopted,
        left_out=left_out,
    )


def _rename(home: Home, temporary: Path, file: Path) -> None:
    """Commit the move. The home is marked first, so that the device is never active in both places."""
    try:
        mark_moved(
            home,
            MoveMarker(file=str(file), draft=str(temporary), day=f"{datetime.now(UTC).astimezone():%Y-%m-%d %H:%M}"),
        )
        replace_file(temporary, file)
    except BaseException:
        if not file.exists():  # otherwise the rename succeeded, and the device has moved
            clear_move_marker(home)
        raise
    with suppress(OSError):  # if a power cut undoes the rename, the temporary file shows that the device did not move
        sync_folder(file.parent)


def _check_not_copy(home: Home, key: SiteKey) -> None:
    """Raise IdentityError if sending is paused, as when the database and the home hold different incarnation ids."""
    with closing(database_of(home, key).reader()) as reader, reader.snapshot() as tx:
        if not may_publish(tx, home.incarnation()):
            raise IdentityError(f"cannot export a node that may be a copy of the device: {IDENTITY_CHOICE_HINT}")


def _write(temporary: Path, chunks: Iterator[bytes]) -> None:
    with create_private_file(temporary) as file:
        file.writelines(chunks)
        file.flush()
        sync_to_disk(file.fileno())
    sync_folder(temporary.parent)  # after a crash, the temporary file's presence shows that the device did not move
