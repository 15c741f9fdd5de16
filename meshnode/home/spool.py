"""The temporary copy of a pipe. Its key exists only in memory, so a copy that is left behind cannot be read."""

import io
import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, BinaryIO, Final

from cryptography.hazmat.primitives.ciphers import Cipher, CipherContext, algorithms, modes

from meshnode.errors import UsageError, reason_of
from meshnode.home.output_file import OutputFile
from meshnode.home.temp_folders import scratch_folder
from meshnode.limits import KIB

_CHUNK_BYTES: Final = 64 * KIB
_KEY_BYTES: Final = 32
_BLOCK_BYTES: Final = 16


@contextmanager
def spool_folder(home: Path) -> Iterator[Path]:
    """Create a temporary folder that the node can reach too. Raises UsageError."""
    with ExitStack() as stack:
        try:
            folder = stack.enter_context(scratch_folder(home if home.is_dir() else Path(tempfile.gettempdir())))
        except OSError as error:
            raise cannot_spool(error) from error
        yield folder


def cannot_spool(error: OSError) -> UsageError:
    return UsageError(f"cannot make a temporary copy of the piped data: {reason_of(error)}")


def new_key() -> bytes:
    return os.urandom(_KEY_BYTES)


class SpoolOutput(OutputFile):
    """An `OutputFile` for `read_spool`."""

    def __init__(self, path: Path, key: bytes, *, force: bool) -> None:
        self._cipher = _cipher_at(key, 0)
        super().__init__(path, force=force)

    def write(self, data: bytes) -> None:
        super().write(self._cipher.update(data))


def write_spool(source: BinaryIO, spool: BinaryIO) -> bytes:
    """Copy a stream, encrypted with a new key, and return the key."""
    key = new_key()
    cipher = _cipher_at(key, 0)
    while chunk := source.read(_CHUNK_BYTES):
        spool.write(cipher.update(chunk))
    spool.flush()
    return key


def read_spool(spool: BinaryIO, key: bytes) -> BinaryIO:
    """Return a seekable view of the plaintext. Closing it leaves `spool` open."""
    spool.seek(0)
    return io.BufferedReader(_Decrypted(spool, key), _CHUNK_BYTES)


def _cipher_at(key: bytes, position: int) -> CipherContext:
    """Return an AES-CTR cipher that starts at this byte of the file. It both encrypts and decrypts."""
    if len(key) != _KEY_BYTES:
        raise UsageError(f"spool_key must have {_KEY_BYTES} bytes")
    block, offset = divmod(position, _BLOCK_BYTES)
    cipher = Cipher(algorithms.AES(key), modes.CTR(block.to_bytes(_BLOCK_BYTES))).encryptor()
    cipher.update(bytes(offset))  # skip the key stream up to the position within its block
    return cipher


class _Decrypted(io.RawIOBase):
    def __init__(self, spool: BinaryIO, key: bytes) -> None:
        self._spool, self._key = spool, key

    def readable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._spool.fileno()

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        return self._spool.seek(offset, whence)

    def readinto(self, buffer: Any) -> int:
        cipher = _cipher_at(self._key, self._spool.tell())
        data = cipher.update(self._spool.read(len(buffer)))
        buffer[: len(data)] = data
        return len(data)
