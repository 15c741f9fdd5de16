"""Files encrypted with libsodium's secretstream: bundles, and everything in a sync folder (protocol §8.12)."""

import io
from pathlib import Path
from typing import Final, Protocol

from nacl import bindings as sodium
from nacl.exceptions import CryptoError

from meshnode.errors import CodecError
from meshnode.limits import KIB

CHUNK_BYTES: Final = 64 * KIB
_MESSAGE: Final = sodium.crypto_secretstream_xchacha20poly1305_TAG_MESSAGE
_FINAL: Final = sodium.crypto_secretstream_xchacha20poly1305_TAG_FINAL
_HEADER_BYTES: Final = sodium.crypto_secretstream_xchacha20poly1305_HEADERBYTES
_OVERHEAD_BYTES: Final = sodium.crypto_secretstream_xchacha20poly1305_ABYTES


class Input(Protocol):
    """The part of a binary file that a reader uses."""

    def read(self, size: int, /) -> bytes: ...
    def seek(self, offset: int, /) -> int: ...
    def tell(self) -> int: ...
    def fileno(self) -> int: ...


class Output(Protocol):
    """The part of an `OutputFile` that a writer uses."""

    @property
    def path(self) -> Path: ...
    @property
    def size(self) -> int: ...
    def write(self, data: bytes, /) -> None: ...
    def commit(self) -> None: ...


class EncryptedOutput:
    """Encrypts in memory, so that the temporary file holds no plaintext either. The caller closes `file`.

    `additional_data` is authenticated with every chunk, but is not written.
    """

    def __init__(self, file: Output, key: bytes, additional_data: bytes) -> None:
        self.path = file.path
        self._file = file
        self._additional_data = additional_data
        self._state = sodium.crypto_secretstream_xchacha20poly1305_state()
        self._pending = bytearray()
        file.write(sodium.crypto_secretstream_xchacha20poly1305_init_push(self._state, key))

    @property
    def size(self) -> int:
        return self._file.size

    def write(self, data: bytes) -> None:
        self._pending += data
        while len(self._pending) >= CHUNK_BYTES:
            self._push(_MESSAGE)

    def commit(self) -> None:
        self._push(_FINAL)
        self._file.commit()

    def _push(self, tag: int) -> None:
        chunk = bytes(self._pending[:CHUNK_BYTES])
        del self._pending[:CHUNK_BYTES]
        encrypted = sodium.crypto_secretstream_xchacha20poly1305_push(self._state, chunk, self._additional_data, tag)
        self._file.write(encrypted)


class EncryptedInput:
    """Decrypts an untrusted file from its present position. The caller closes `file`.

    The first `prefix_bytes` of the plaintext are in `prefix`, and `read` returns what follows them. Raises CodecError
    where the file is not authentic.
    """

    def __init__(self, file: Input, key: bytes, additional_data: bytes, prefix_bytes: int = 0) -> None:
        self._file = file
        self._key = key
        self._additional_data = additional_data
        self._prefix_bytes = prefix_bytes
        self._start = file.tell()
        self.seek(0)

    def seek(self, offset: int) -> int:
        """Restart decryption, and read `prefix` again. Each chunk depends on those before it, so `offset` must be 0."""
        if offset:
            raise io.UnsupportedOperation("an encrypted file can only be rewound")
        self._file.seek(self._start)
        header = self._file.read(_HEADER_BYTES)
        if len(header) < _HEADER_BYTES:
            raise damaged_error()
        self._state = sodium.crypto_secretstream_xchacha20poly1305_state()
        sodium.crypto_secretstream_xchacha20poly1305_init_pull(self._state, header, self._key)
        self._pending, self._ended = bytearray(), False
        self.prefix = self.read(self._prefix_bytes)
        if len(self.prefix) < self._prefix_bytes:
            raise damaged_error()
        return 0

    def read(self, size: int) -> bytes:
        while len(self._pending) < size and not self._ended:
            self._pull()
        data = bytes(self._pending[:size])
        del self._pending[:size]
        return data

    def tell(self) -> int:
        """Return the position in the encrypted file."""
        return self._file.tell()

    def fileno(self) -> int:
        return self._file.fileno()

    def _pull(self) -> None:
        encrypted = self._file.read(CHUNK_BYTES + _OVERHEAD_BYTES)
        try:
            chunk, tag = sodium.crypto_secretstream_xchacha20poly1305_pull(
                self._state, encrypted, self._additional_data
            )
        except CryptoError as error:
            raise damaged_error() from error
        self._pending += chunk
        self._ended = tag == _FINAL


def damaged_error() -> CodecError:
    return CodecError("the encrypted file is truncated or damaged")
