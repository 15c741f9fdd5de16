"""The files of a home that belong to its mesh, and their replacement around the switch of the database.

The file `merging` names the old mesh while the database may or may not have switched. `finish_merge` completes or
abandons the rest, so a crash leaves the device wholly in one mesh.
"""

from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from meshnode.errors import StoreError, reason_of
from meshnode.home.database_file import database_of
from meshnode.home.directory import Home
from meshnode.model.site import SiteKey, mesh_tag
from meshnode.store.sqlite import meta
from meshnode.util.disk_sync import replace_file
from meshnode.util.private_files import sync_folder, write_private

BACKUPS: Final = "before-merge"  # the folder in the home
_MARKER: Final = "merging"


def backup_path(home: Home, now_ms: int) -> Path:
    """Return the path for a new backup, in a folder that only this user can read."""
    stamp = datetime.fromtimestamp(now_ms / 1000, UTC).strftime("%Y%m%d-%H%M%S-%f")[:-3]
    return _folder(home) / f"{stamp}.backup"


def former_recovery_key_path(home: Home, mesh_id: bytes) -> Path:
    """Return where the recovery key of a mesh is kept once the device has left that mesh."""
    return home.path / BACKUPS / f"recovery-{mesh_tag(mesh_id).hex()}.key"


def set_aside(home: Home) -> list[Path]:
    """Return the backups and former recovery keys that merges left in the home."""
    return sorted((home.path / BACKUPS).glob("*"))


def begin_merge(home: Home, old_mesh_id: bytes) -> None:
    """Record that the database is about to switch. The manifest is written again when the database is next opened."""
    write_private(home.path / _MARKER, old_mesh_id)
    home.manifest_path.unlink(missing_ok=True)
    sync_folder(home.path)


def finish_merge(home: Home, key: SiteKey) -> None:
    """Leave the home with no recovery key but that of its database's mesh. Call this with the home locked."""
    marker = home.path / _MARKER
    try:
        if marker.exists() and home.database_path.exists():
            _remove_other_key(home, key, marker.read_bytes())
            marker.unlink()
            sync_folder(home.path)
        # Only once the marker is gone, or a repeat would take the new key for the old one.
        if home.next_recovery_key_path.exists():
            replace_file(home.next_recovery_key_path, home.recovery_key_path)
    except OSError as error:
        raise StoreError(f"cannot finish the merge in {home.path}: {reason_of(error)}") from error


def _remove_other_key(home: Home, key: SiteKey, old_mesh_id: bytes) -> None:
    """Set the old mesh's recovery key aside if the database has switched, and otherwise delete the new mesh's."""
    with closing(database_of(home, key).reader()) as reader, reader.snapshot() as tx:
        mesh_id = meta.read_bytes(tx, meta.MESH_ID)
    if mesh_id == old_mesh_id:
        home.next_recovery_key_path.unlink(missing_ok=True)
    elif home.recovery_key_path.exists():
        _folder(home)  # creates it
        home.recovery_key_path.replace(former_recovery_key_path(home, old_mesh_id))
    sync_folder(home.path)


def _folder(home: Home) -> Path:
    folder = home.path / BACKUPS
    try:
        folder.mkdir(mode=0o700, exist_ok=True)
    except OSError as error:
        raise StoreError(f"cannot create {folder}: {reason_of(error)}") from error
    return folder
