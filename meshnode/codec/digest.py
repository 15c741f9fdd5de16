"""BLAKE3 hashing for ids, digests and derived keys (SSP/1 §3, protocol §3, §8, §10)."""

from collections.abc import Iterable

from blake3 import blake3

DIGEST_BYTES = 32


def blake3_256(data: bytes) -> bytes:
    return blake3(data).digest()


class Digest:
    __slots__ = ("_hasher",)

    def __init__(self) -> None:
        self._hasher = blake3()

    def update(self, data: bytes) -> None:
        self._hasher.update(data)

    def value(self) -> bytes:
        return self._hasher.digest()


def derive_key(context: str, material: bytes, length: int = DIGEST_BYTES) -> bytes:
    """Derive a key from `material`. Each purpose has its own `context`, so that no two share a key."""
    return blake3(material, derive_key_context=context).digest(length)


def keyed_hash(key: bytes, data: bytes) -> bytes:
    """Return the 32-byte MAC of `data` under a 32-byte `key`."""
    return blake3(data, key=key).digest()


def keyed_numbers(key: bytes, pieces: Iterable[bytes], length: int) -> list[int]:
    """Return the first `length` bytes of each piece's MAC as an integer. Batched for speed."""
    number = int.from_bytes
    return [number(blake3(piece, key=key).digest(length), "big") for piece in pieces]
