"""The subfolder that one device writes and one other device reads: its key, and its files' names (profile §8.13)."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from nacl import bindings as sodium

from meshnode.codec.digest import derive_key
from meshnode.features.folder.encryption import EncryptedInput, EncryptedOutput, is_authentic
from meshnode.model.blobs import Blob
from meshnode.model.site import SiteKey
from meshnode.wire.blob_frames import pack_addresses

RETIREMENT_NAME: Final = "last.records"

_KEY_CONTEXT: Final = "meshnode 2026 folder key v1"
_NAME_CONTEXT: Final = "meshnode 2026 folder name v1"
_NAME_BYTES: Final = 16
_FILE_NAME: Final = re.compile(r"[0-9]{16}\.bundle|[0-9a-f]{32}\.blob|" + re.escape(RETIREMENT_NAME))


def bundle_name(number: int) -> str:
    return f"{number:016}.bundle"


class Channel:
    """One direction between two devices. Methods that touch the folder block, and raise OSError or MeshError."""

    def __init__(self, folder: Path, secret: bytes) -> None:
        self._secret = secret
        self._key = derive_key(_KEY_CONTEXT, secret)
        self.path = folder / derive_key(_NAME_CONTEXT, secret, _NAME_BYTES).hex()
        self.files: dict[str, tuple[int, int]] = {}  # size and modification time, as of the last scan
        self._intact: dict[str, bool] = {}

    def scan(self) -> bool:
        """Refresh `files` with each file's size and modification time, and return whether any changed.

        Names that meshnode does not write are ignored.
        """
        found = {}
        with suppress(FileNotFoundError), os.scandir(self.path) as entries:
            for entry in entries:
                if _FILE_NAME.fullmatch(entry.name) and entry.is_file(follow_symlinks=False):
                    with suppress(FileNotFoundError):
                        found[entry.name] = entry.stat().st_size, entry.stat().st_mtime_ns
        before, self.files = self.files, found
        # A file that changed has to be authenticated again.
        self._intact = {
            name: is_intact for name, is_intact in self._intact.items() if found.get(name) == before.get(name)
        }
        return found != before

    def is_intact(self, name: str) -> bool:
        """Return whether a file is present and authentic. It is read again only after it changes."""
        if name in self.files and name not in self._intact:
            self._intact[name] = is_authentic(self.path / name, self._key)
        return self._intact.get(name, False)

    def forget_damage(self) -> None:
        """Have damaged files checked again, because a download can finish without changing their size or time."""
        self._intact = {name: True for name, intact in self._intact.items() if intact}

    def bundle_numbers(self) -> list[int]:
        return sorted(int(Path(name).stem) for name in self.files if name.endswith(".bundle"))

    def blob_names(self) -> set[str]:
        return {name for name in self.files if name.endswith(".blob")}

    def blob_name(self, blob: Blob) -> str:
        """Return a name from which the storage provider cannot recognize known content."""
        return f"{derive_key(_NAME_CONTEXT, self._secret + pack_addresses([blob]), _NAME_BYTES).hex()}.blob"

    def open(self, name: str, prefix_bytes: int = 0) -> EncryptedInput:
        return EncryptedInput(self.path / name, self._key, prefix_bytes)

    def create(self, name: str) -> EncryptedOutput:
        self.path.mkdir(exist_ok=True)  # never its parent, which may be on a drive that is not mounted
        self._intact.pop(name, None)
        return EncryptedOutput(self.path / name, self._key)

    def remove(self, *names: str) -> None:
        for name in names:
            (self.path / name).unlink(missing_ok=True)


def channels(folder: Path, mesh_id: bytes, own: SiteKey, peer_key: bytes) -> tuple[Channel, Channel]:
    # X25519 gives both devices the same secret. The order of the public keys separates the two directions.
    shared = sodium.crypto_box_beforenm(
        sodium.crypto_sign_ed25519_pk_to_curve25519(peer_key), sodium.crypto_sign_ed25519_sk_to_curve25519(own.secret)
    )
    return (
        Channel(folder, shared + mesh_id + own.public_key + peer_key),
        Channel(folder, shared + mesh_id + peer_key + own.public_key),
    )
