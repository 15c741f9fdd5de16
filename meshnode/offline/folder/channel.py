"""The subfolder that one device writes and one other device reads: its key and its files (protocol §8.13).

Files are encrypted with libsodium's secretstream, and bound to their names.
"""

import io
import os
import re
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from nacl import bindings as sodium
from nacl.exceptions import CryptoError

from meshnode.codec.digest import derive_key
from meshnode.errors import BundleError, NotFoundError
from meshnode.home.database_file import open_input
from meshnode.home.output_file import OutputFile
from meshnode.limits import KIB
from meshnode.model.blobs import Blob
from meshnode.model.site import SiteKey
from meshnode.offline.folder.drive import Drive
from meshnode.util.tasks import run_in_thread_shielded as in_thread
from meshnode.wire.blob_frames import pack_addresses

CHUNK_BYTES: Final = 64 * KIB
_MESSAGE: Final = sodium.crypto_secretstream_xchacha20poly1305_TAG_MESSAGE
_FINAL: Final = sodium.crypto_secretstream_xchacha20poly1305_TAG_FINAL
_HEADER_BYTES: Final = sodium.crypto_secretstream_xchacha20poly1305_HEADERBYTES
_OVERHEAD_BYTES: Final = sodium.crypto_secretstream_xchacha20poly1305_ABYTES


RETIREMENT_NAME: Final = "last.records"

_KEY_CONTEXT: Final = "meshnode 2026 folder key v1"
_NAME_CONTEXT: Final = "meshnode 2026 folder name v1"
_NAME_BYTES: Final = 16
_BUNDLE_NAME: Final = re.compile(r"([0-9]{16})\.bundle")
_FILE_NAME: Final = re.compile(rf"{_BUNDLE_NAME.pattern}|[0-9a-f]{{32}}\.blob|{re.escape(RETIREMENT_NAME)}")
# The most bundles that one round checks, and the most files that it removes, so that stray files cannot hold it up.
FILES_PER_ROUND: Final = 250


class EncryptedOutput(OutputFile):
    """An `OutputFile` that encrypts in memory, so that its temporary file holds no plaintext either."""

    def __init__(self, path: Path, key: bytes, drive: Drive) -> None:
        self._drive = drive
        self._state = sodium.crypto_secretstream_xchacha20poly1305_state()
        self._pending = bytearray()
        self._turn = threading.Lock()  # an abandoned drive may still be creating the file when it is closed
        self._is_created = self._is_closed = False
        try:
            drive.call(self._create, path)
            drive.call(super().write, sodium.crypto_secretstream_xchacha20poly1305_init_push(self._state, key))
        except BaseException:
            self.close()
            raise

    def write(self, data: bytes) -> None:
        self._pending += data
        while len(self._pending) >= CHUNK_BYTES:
            self._push(_MESSAGE)

    def commit(self, verify: Callable[[Path], None] = lambda _temporary: None) -> None:
        self._push(_FINAL)
        self._drive.call(super().commit, verify)

    def close(self) -> None:
        self._drive.clean_up(self._discard)

    def _create(self, path: Path) -> None:
        with self._turn:
            if not self._is_closed:
                super().__init__(path, force=True)
                self._is_created = True

    def _discard(self) -> None:
        with self._turn:
            self._is_closed = True
            if self._is_created:
                super().close()

    def _push(self, tag: int) -> None:
        """Encrypt and write one chunk. The file's name is authenticated with it, so a renamed file is rejected."""
        chunk, name = bytes(self._pending[:CHUNK_BYTES]), self.path.name.encode()
        del self._pending[:CHUNK_BYTES]
        self._drive.call(
            super().write, sodium.crypto_secretstream_xchacha20poly1305_push(self._state, chunk, name, tag)
        )


class EncryptedInput:
    """Reads the plaintext that follows a prefix of fixed size. Raises BundleError where the file is not authentic."""

    def __init__(self, path: Path, key: bytes, drive: Drive, prefix_bytes: int = 0) -> None:
        self._name, self._key, self._prefix_bytes = path.name, key, prefix_bytes
        self._drive = drive
        self._file = drive.call(open_input, path)
        try:
            self.seek(0)
        except BaseException:
            self.close()
            raise

    def seek(self, offset: int) -> int:
        """Restart decryption, and read `prefix` again. Each chunk depends on those before it, so `offset` must be 0."""
        if offset:
            raise io.UnsupportedOperation("an encrypted file can only be rewound")
        self._file.seek(0)
        header = self._drive.call(self._file.read, _HEADER_BYTES)
        if len(header) < _HEADER_BYTES:
            raise self._damaged()
        self._state = sodium.crypto_secretstream_xchacha20poly1305_state()
        sodium.crypto_secretstream_xchacha20poly1305_init_pull(self._state, header, self._key)
        self._pending, self._ended = bytearray(), False
        self.prefix = self.read(self._prefix_bytes)
        if len(self.prefix) < self._prefix_bytes:
            raise self._damaged()
        return 0

    def read(self, size: int) -> bytes:
        while len(self._pending) < size and not self._ended:
            sealed = self._drive.call(self._file.read, CHUNK_BYTES + _OVERHEAD_BYTES)
            try:
                chunk, tag = sodium.crypto_secretstream_xchacha20poly1305_pull(self._state, sealed, self._name.encode())
            except CryptoError as error:
                raise self._damaged() from error
            self._pending += chunk
            self._ended = tag == _FINAL
        data = bytes(self._pending[:size])
        del self._pending[:size]
        return data

    def tell(self) -> int:
        """Return the position in the encrypted file."""
        return self._file.tell()

    def fileno(self) -> int:
        return self._file.fileno()

    def close(self) -> None:
        self._drive.clean_up(self._file.close)

    def _damaged(self) -> BundleError:
        return BundleError(f"{self._name} is incomplete or damaged")


def is_authentic(path: Path, key: bytes, drive: Drive) -> bool:
    """Return whether a file is complete, and was written with this key under this name."""
    try:
        with closing(EncryptedInput(path, key, drive)) as file:
            while file.read(CHUNK_BYTES):
                pass
    except BundleError, NotFoundError:  # its writer may just have replaced it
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

    def open(self, name: str, prefix_bytes: int = 0) -> AbstractAsyncContextManager[EncryptedInput]:
        """Open a file for a coroutine, which must use it on a thread."""
        return _opened(partial(EncryptedInput, self.path / name, self._key, self._drive, prefix_bytes))

    def create(self, name: str) -> AbstractAsyncContextManager[EncryptedOutput]:
        """Start a file for a coroutine, which must use it on a thread. It is discarded unless it is committed."""

        def create() -> EncryptedOutput:
            self._drive.call(partial(self.path.mkdir, exist_ok=True))  # never its parent, whose drive may be unmounted
            self._intact.pop(name, None)
            return EncryptedOutput(self.path / name, self._key, self._drive)

        return _opened(create)

    def remove(self, *names: str) -> None:
        for name in names[:FILES_PER_ROUND]:
            self._drive.call(partial((self.path / name).unlink, missing_ok=True))


@asynccontextmanager
async def _opened[File: ("EncryptedInput", "EncryptedOutput")](open_file: Callable[[], File]) -> AsyncIterator[File]:
    file = await in_thread(open_file)
    try:
        yield file
    finally:
        await in_thread(file.close)


def channels(folder: Path, drive: Drive, mesh_id: bytes, own: SiteKey, peer_key: bytes) -> tuple[Channel, Channel]:
    # X25519 gives both devices the same secret. The order of the public keys separates the two directions.
    shared = sodium.crypto_box_beforenm(
        sodium.crypto_sign_ed25519_pk_to_curve25519(peer_key), sodium.crypto_sign_ed25519_sk_to_curve25519(own.secret)
    )
    return (
        Channel(folder, shared + mesh_id + own.public_key + peer_key, drive),
        Channel(folder, shared + mesh_id + peer_key + own.public_key, drive),
    )
