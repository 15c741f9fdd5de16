"""The subfolder that one device writes and one other device reads: its key and its files (protocol §8.13).

Each file's name is authenticated with its content, so a renamed file is rejected.
"""

import os
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from nacl import bindings as sodium

from meshnode.codec.digest import derive_key
from meshnode.errors import CodecError, NotFoundError
from meshnode.model.blobs import Blob
from meshnode.model.site import SiteKey
from meshnode.offline.bundles.encrypted_file import CHUNK_BYTES, EncryptedInput, EncryptedOutput
from meshnode.offline.folder.drive import Drive, DriveInput, DriveOutput
from meshnode.util.tasks import run_in_thread_shielded as in_thread
from meshnode.wire.blob_frames import pack_addresses

RETIREMENT_NAME: Final = "last.records"

_KEY_CONTEXT: Final = "meshnode 2026 folder key v1"
_NAME_CONTEXT: Final = "meshnode 2026 folder name v1"
_NAME_BYTES: Final = 16
_BUNDLE_NAME: Final = re.compile(r"([0-9]{16})\.bundle")
_FILE_NAME: Final = re.compile(rf"{_BUNDLE_NAME.pattern}|[0-9a-f]{{32}}\.blob|{re.escape(RETIREMENT_NAME)}")
# The most bundles that one round checks, and the most files that it removes, so that stray files cannot hold it up.
FILES_PER_ROUND: Final = 250


def is_authentic(path: Path, key: bytes, drive: Drive) -> bool:
    """Return whether a file is complete, and was written with this key under this name."""
    try:
        with closing(DriveInput(path, drive)) as file:
            plaintext = EncryptedInput(file, key, path.name.encode())
            while plaintext.read(CHUNK_BYTES):
                pass
    except CodecError, NotFoundError:  # its writer may just have replaced it
        return False
    return True


def bundle_name(number: int) -> str:
    return f"{number:016}.bundle"


class Channel:
    """One direction between two devices. Methods that touch the folder block, and raise OSError or MeshError."""

    def __init__(self, folder: Path, secret: bytes, drive: Drive) -> None:
        self._drive = drive
        self._secret = secret
        self._key = derive_key(_KEY_CONTEXT, secret)
        self.path = folder / derive_key(_NAME_CONTEXT, secret, _NAME_BYTES).hex()
        self.files: dict[str, tuple[int, int]] = {}  # size and modification time, as of the last scan
        self.newest = 0  # the highest bundle number, counting the placeholders of files that are not downloaded yet
        self.has_unchecked = False  # `intact_bundles` left some for the next round
        self._intact: dict[str, bool] = {}

    def scan(self) -> bool:
        """List the channel, and return whether it changed. Names that meshnode does not write are ignored."""
        before, newest_before = self.files, self.newest
        found, self.newest = self._drive.call(self._list)
        self.files = found
        # A file that changed has to be authenticated again.
        self._intact = {
            name: is_intact for name, is_intact in self._intact.items() if found.get(name) == before.get(name)
        }
        return found != before or self.newest != newest_before

    def _list(self) -> tuple[dict[str, tuple[int, int]], int]:
        found, newest = {}, 0
        with suppress(FileNotFoundError), os.scandir(self.path) as entries:
            for entry in entries:
                # Cloud clients extend the name of a file that is still to come, as in .NAME.icloud or NAME.nextcloud.
                if bundle := _BUNDLE_NAME.search(entry.name):
                    newest = max(newest, int(bundle[1]))
                if _FILE_NAME.fullmatch(entry.name) and entry.is_file(follow_symlinks=False):
                    with suppress(FileNotFoundError):
                        found[entry.name] = entry.stat().st_size, entry.stat().st_mtime_ns
        return found, newest

    def intact_bundles(self, after: int, now_ms: int) -> list[int]:
        """Return the numbers above `after` of the bundles that are known to be authentic, after checking some more."""
        numbers = [number for number in self.bundle_numbers() if number > after]
        unchecked = [number for number in numbers if bundle_name(number) not in self._intact]
        # A writer numbers its bundles by its clock, so those near the present are the likeliest to be real.
        for number in sorted(unchecked, key=lambda number: abs(number - now_ms))[:FILES_PER_ROUND]:
            self.is_intact(bundle_name(number))
        self.has_unchecked = len(unchecked) > FILES_PER_ROUND
        return [number for number in numbers if self._intact.get(bundle_name(number))]

    def is_intact(self, name: str) -> bool:
        """Return whether a file is present and authentic. It is read again only after it changes."""
        if name in self.files and name not in self._intact:
            self._intact[name] = is_authentic(self.path / name, self._key, self._drive)
        return self._intact.get(name, False)

    def forget_damage(self) -> None:
        """Have damaged files checked again, because a download can finish without changing their size or time."""
        if not self.has_unchecked:  # or the last ones would never get their turn
            self._intact = {name: True for name, intact in self._intact.items() if intact}

    def bundle_numbers(self) -> list[int]:
        return sorted(int(name.removesuffix(".bundle")) for name in self.files if name.endswith(".bundle"))

    def blob_names(self) -> set[str]:
        return {name for name in self.files if name.endswith(".blob")}

    def blob_name(self, blob: Blob) -> str:
        """Return a name from which the storage provider cannot recognize known content."""
        return f"{derive_key(_NAME_CONTEXT, self._secret + pack_addresses([blob]), _NAME_BYTES).hex()}.blob"

    @asynccontextmanager
    async def open(self, name: str, prefix_bytes: int = 0) -> AsyncIterator[EncryptedInput]:
        """Open a file for a coroutine, which must use it on a thread."""
        file = await in_thread(partial(DriveInput, self.path / name, self._drive))
        try:
            yield await in_thread(partial(EncryptedInput, file, self._key, name.encode(), prefix_bytes))
        finally:
            await in_thread(file.close)

    @asynccontextmanager
    async def create(self, name: str) -> AsyncIterator[EncryptedOutput]:
        """Start a file for a coroutine, which must use it on a thread. It is discarded unless it is committed."""
        file = await in_thread(partial(self._create, name))
        try:
            yield await in_thread(partial(EncryptedOutput, file, self._key, name.encode()))
        finally:
            await in_thread(file.close)

    def _create(self, name: str) -> DriveOutput:
        self._drive.call(partial(self.path.mkdir, exist_ok=True))  # never its parent, whose drive may be unmounted
        self._intact.pop(name, None)
        return DriveOutput(self.path / name, self._drive)

    def remove(self, *names: str) -> None:
        for name in names[:FILES_PER_ROUND]:
            self._drive.call(partial((self.path / name).unlink, missing_ok=True))


def channels(folder: Path, drive: Drive, mesh_id: bytes, own: SiteKey, peer_key: bytes) -> tuple[Channel, Channel]:
    # X25519 gives both devices the same secret. The order of the public keys separates the two directions.
    shared = sodium.crypto_box_beforenm(
        sodium.crypto_sign_ed25519_pk_to_curve25519(peer_key), sodium.crypto_sign_ed25519_sk_to_curve25519(own.secret)
    )
    return (
        Channel(folder, shared + mesh_id + own.public_key + peer_key, drive),
        Channel(folder, shared + mesh_id + peer_key + own.public_key, drive),
    )
