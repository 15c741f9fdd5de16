"""Files encrypted with libsodium's secretstream, and bound to their names (profile §8.13)."""

from __future__ import annotations

import io
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from nacl import bindings as sodium
from nacl.exceptions import CryptoError

from meshnode.errors import BundleError, NotFoundError
from meshnode.features.folder.drive import Drive
from meshnode.home.database_file import open_input
from meshnode.home.output_file import OutputFile
from meshnode.limits import KIB

CHUNK_BYTES: Final = 64 * KIB
_MESSAGE: Final = sodium.crypto_secretstream_xchacha20poly1305_TAG_MESSAGE
_FINAL: Final = sodium.crypto_secretstream_xchacha20poly1305_TAG_FINAL
_HEADER_BYTES: Final = sodium.crypto_secretstream_xchacha20poly1305_HEADERBYTES
_OVERHEAD_BYTES: Final = sodium.crypto_secretstream_xchacha20poly1305_ABYTES


class EncryptedOutput(OutputFile):
    """An `OutputFile` that encrypts in memory, so that its temporary file holds no plaintext either."""

    def __init__(self, path: Path, key: bytes, drive: Drive) -> None:
        self._drive = drive
        drive.call(partial(super().__init__, path, force=True))
        self._state = sodium.crypto_secretstream_xchacha20poly1305_state()
        self._pending = bytearray()
        drive.call(super().write, sodium.crypto_secretstream_xchacha20poly1305_init_push(self._state, key))

    def write(self, data: bytes) -> None:
        self._pending += data
        while len(self._pending) >= CHUNK_BYTES:
            self._push(_MESSAGE)

    def commit(self, verify: Callable[[Path], None] = lambda _temporary: None) -> None:
        self._push(_FINAL)
        self._drive.call(super().commit, verify)

    def close(self) -> None:
        self._drive.clean_up(super().close)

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
        """Return `size` bytes, or fewer at the end."""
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
    except (BundleError, NotFoundError):  # its writer may just have replaced it
        return False
    return True
