"""Keep the recovery key when a backup or a restore replaces files. It cannot be made again."""

import os
from itertools import count
from pathlib import Path

from meshnode.codec import pkcs8
from meshnode.codec.ed25519 import private_from_cose
from meshnode.errors import CodecError
from meshnode.home.directory import Home
from meshnode.home.merge_files import former_recovery_key_path
from meshnode.model.site import SiteKey
from meshnode.recovery.backup import archive
from meshnode.util.disk_sync import replace_file
from meshnode.util.private_files import open_file, write_private


def keep_older_backup(path: Path, recovery_key: bytes | None, passphrase: bytes | None) -> Path | None:
    """Rename the backup at `path` if it may have a recovery key that the new one lacks, and return its new path.

    `recovery_key` is the key file in the new backup, and `passphrase` encrypts that backup.
    """
    if not path.is_file() or not _may_have_other_key(path, recovery_key, passphrase):
        return None
    names = (path.with_name(f"{path.name}.kept-{number}") for number in count(1))
    kept = next(name for name in names if not os.path.lexists(name))
    replace_file(path, kept)
    return kept


def _may_have_other_key(path: Path, recovery_key: bytes | None, passphrase: bytes | None) -> bool:
    try:
        with open_file(path) as stream:
            if stream.read(len(archive.BACKUP)) not in (archive.BACKUP, archive.ENCRYPTED_BACKUP, archive.EXPORT):
                return False
            stream.seek(0)
            reader = archive.open_with_passphrase(stream, passphrase)
            if all(part.name != archive.RECOVERY_KEY for part in reader.manifest.parts):
                return False
            next(reader.databases(), None)  # the keys precede the databases
            return recovery_key is None or reader.files.get(archive.RECOVERY_KEY) != recovery_key
    except CodecError, OSError:  # it has another passphrase, is damaged or cannot be read
        return True


def keeps_own_key(home: Home, staged: Home, founder: bytes) -> bool:
    """Return whether the home's recovery key stays in place: the backup has none, and it may be the restored mesh's.

    `founder` is the public half of that mesh's recovery key.
    """
    if staged.recovery_key_path.exists():
        return False
    return _public_key(home.recovery_key_path, staged.passphrase.said()) in (None, founder)


def _public_key(path: Path, passphrase: bytes | None) -> bytes | None:
    """Return the public half of a key file, or None if it cannot be read without asking for a passphrase."""
    try:
        with open_file(path) as stream:
            data = stream.read(archive.SMALL_PART_BYTES)
        seed = pkcs8.open_seed(data, passphrase or b"") if pkcs8.is_sealed(data) else private_from_cose(data)
    except CodecError, OSError:
        return None
    return None if seed is None else SiteKey.from_seed(seed).public_key


def stage_former_key(home: Home, staged: Home, mesh_id: bytes) -> None:
    """Give the staged home the recovery key that was set aside when the device left the restored mesh."""
    former = former_recovery_key_path(home, mesh_id)
    if former.exists() and not staged.recovery_key_path.exists():
        write_private(staged.recovery_key_path, former.read_bytes())
