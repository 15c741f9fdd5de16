"""Encrypt a byte stream with a passphrase, using the STREAM construction.

The format is a magic prefix (`mark`), the salt, then 64 KiB chunks encrypted with ChaCha20-Poly1305 (RFC 8439). Each
nonce is the chunk number plus a final-chunk flag, so a truncated, extended or reordered stream fails to decrypt.
"""

from collections.abc import Callable, Iterable, Iterator

import nacl.bindings
import nacl.exceptions

from meshnode.codec.pkcs8 import SALT_BYTES, passphrase_key
from meshnode.errors import CodecError

CHUNK_BYTES = 64 * 1024
_TAG_BYTES = 16
_NUMBER_BYTES = 11  # the nonce's twelfth byte is the final-chunk flag

Read = Callable[[int], bytes]
"""Reads the given number of bytes, or fewer at the end of the stream."""


def seal(mark: bytes, pieces: Iterable[bytes], passphrase: bytes, *, salt: bytes) -> Iterator[bytes]:
    """Encrypt the concatenation of `pieces`. `salt` must be random and never reused."""
    key = passphrase_key(passphrase, salt)
    yield mark + salt
    waiting, number = bytearray(), 0
    for piece in pieces:
        waiting += piece
        while len(waiting) > CHUNK_BYTES:  # hold back the final chunk
            yield _seal_chunk(mark, bytes(waiting[:CHUNK_BYTES]), key, number, last=False)
            del waiting[:CHUNK_BYTES]
            number += 1
    yield _seal_chunk(mark, bytes(waiting), key, number, last=True)


class StreamDecryptor:
    __slots__ = ("_first", "_key", "_mark", "_next_chunk", "_number", "_read", "_salt")

    def __init__(self, mark: bytes, read: Read) -> None:
        """Read the header. Raises CodecError if the stream does not start with `mark`."""
        if read(len(mark)) != mark:
            raise CodecError("unrecognized file header")
        self._salt = read(SALT_BYTES)
        self._mark, self._read, self._number = mark, read, 0
        self._key = b""
        # Read one chunk ahead, because a chunk's nonce depends on whether it is the last.
        self._first, self._next_chunk = read(CHUNK_BYTES + _TAG_BYTES), read(CHUNK_BYTES + _TAG_BYTES)

    def first(self, passphrase: bytes) -> bytes | None:
        """Return the first chunk, or None if the passphrase is wrong or the chunk is damaged."""
        self._key = passphrase_key(passphrase, self._salt)
        try:
            return self._decrypt(self._first, last=not self._next_chunk)
        except CodecError:
            return None

    def rest(self) -> Iterator[bytes]:
        """Yield the remaining chunks. Raises CodecError if one is damaged, missing or out of order."""
        while self._next_chunk:
            chunk, self._next_chunk = self._next_chunk, self._read(CHUNK_BYTES + _TAG_BYTES)
            yield self._decrypt(chunk, last=not self._next_chunk)

    def _decrypt(self, chunk: bytes, *, last: bool) -> bytes:
        try:
            plain: bytes = nacl.bindings.crypto_aead_chacha20poly1305_ietf_decrypt(
                chunk, self._mark, _nonce(self._number, last=last), self._key
            )
        except (nacl.exceptions.CryptoError, ValueError) as error:
            raise CodecError(f"damaged or truncated after {self._number} chunks of {CHUNK_BYTES} bytes") from error
        self._number += 1
        return plain


def _seal_chunk(mark: bytes, chunk: bytes, key: bytes, number: int, *, last: bool) -> bytes:
    sealed: bytes = nacl.bindings.crypto_aead_chacha20poly1305_ietf_encrypt(chunk, mark, _nonce(number, last=last), key)
    return sealed


def _nonce(number: int, *, last: bool) -> bytes:
    return number.to_bytes(_NUMBER_BYTES, "big") + bytes([last])
