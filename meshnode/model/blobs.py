"""Content addresses, and the two kinds of cell that refer to content: large values and attachments (protocol §24)."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import msgspec

from meshnode.codec.digest import DIGEST_BYTES, blake3_256, derive_key
from meshnode.errors import UsageError
from meshnode.limits import ATTACHMENT_BYTES, ATTACHMENT_NAME_BYTES, BLOB_CHUNK_BYTES, NAME_BYTES, VALUE_BYTES

REFERENCE_SUFFIX: Final = ":meshnode-blob"
"""Appended to a column's name in an event. A node that does not know it ignores the cell."""

NAME_RULE: Final = (
    f"a large value or attachment needs a column name of at most {NAME_BYTES - len(REFERENCE_SUFFIX)} bytes"
)
ATTACHMENT_PREFIX: Final = "meshnode-attachment:"
VERSIONS_TABLE: Final = "meshnode-versions"  # its attachments are the versions of whole files

_HASH_CONTEXT: Final = "meshnode 2026 blob v1"
_ATTACHMENT: Final = re.compile(
    ATTACHMENT_PREFIX + r"([0-9a-f]{64}):(0|[1-9][0-9]{0,10}):([^\x00-\x1f\x7f/\\\ud800-\udfff]*)"
)
_ENCODED_ATTACHMENT: Final = re.compile(ATTACHMENT_PREFIX.encode() + rb"([0-9a-f]{64}):([0-9]{1,11}):")
_SIZE_BYTES: Final = 8
_PACKED_BYTES: Final = 1 + _SIZE_BYTES + DIGEST_BYTES
_EXTENSION_CODE: Final = 1  # of a large value in MessagePack


class Blob(NamedTuple):
    """The address of some content. The hash covers the digests of its chunks, so each can be verified alone."""

    hash: bytes
    size: int

    @classmethod
    def of_digests(cls, digests: Sequence[bytes], size: int) -> Blob:
        return cls(derive_key(_HASH_CONTEXT, size.to_bytes(_SIZE_BYTES) + b"".join(digests)), size)

    @property
    def chunks(self) -> int:
        return -(-self.size // BLOB_CHUNK_BYTES)

    def chunk_size(self, number: int) -> int:
        """Return the length of a chunk. Only the last one can be short."""
        return min(BLOB_CHUNK_BYTES, self.size - number * BLOB_CHUNK_BYTES)


def split_chunks(data: bytes) -> Iterator[bytes]:
    return (data[start : start + BLOB_CHUNK_BYTES] for start in range(0, len(data), BLOB_CHUNK_BYTES))


def content_of(value: str | bytes) -> bytes:
    """Return the bytes that the blob of a value holds. Raises UsageError for a lone surrogate."""
    try:
        return value.encode() if isinstance(value, str) else value
    except UnicodeEncodeError:
        raise UsageError("text is not valid Unicode: it contains a lone surrogate") from None


class LargeValue:
    """Takes the place of a TEXT or BLOB value that does not fit its event. Applications never see one."""

    # Not a dataclass or tuple, so that an encoder fails instead of writing it as if it were the value.
    __slots__ = ("blob", "is_text")

    def __init__(self, blob: Blob, *, is_text: bool) -> None:
        self.blob = blob
        self.is_text = is_text

    @classmethod
    def of(cls, value: str | bytes) -> LargeValue:
        data = content_of(value)
        digests = [blake3_256(chunk) for chunk in split_chunks(data)]
        return cls(Blob.of_digests(digests, len(data)), is_text=isinstance(value, str))

    @classmethod
    def unpack_untrusted(cls, data: bytes) -> LargeValue | None:
        """Decode the result of `pack`, or return None if it is malformed or over the size limit."""
        # The layout is a flag byte (1 for text), the size, and the content's hash.
        size = int.from_bytes(data[1 : 1 + _SIZE_BYTES])
        if len(data) != _PACKED_BYTES or data[0] > 1 or size > VALUE_BYTES:
            return None
        return cls(Blob(data[1 + _SIZE_BYTES :], size), is_text=bool(data[0]))

    def pack(self) -> bytes:
        return bytes([self.is_text]) + self.blob.size.to_bytes(_SIZE_BYTES) + self.blob.hash

    def stands_for(self, value: object) -> bool:
        """Return whether `value` is the value that this refers to, or an equal reference."""
        if isinstance(value, str | bytes):
            # The length check avoids hashing. It is `<=` because text can have fewer characters than bytes.
            return len(value) <= self.blob.size and self == LargeValue.of(value)
        return self == value

    def __eq__(self, other: object) -> bool:
        return type(other) is LargeValue and (self.blob, self.is_text) == (other.blob, other.is_text)

    def __hash__(self) -> int:
        return hash(self.blob)

    def __repr__(self) -> str:
        return f"<{'text' if self.is_text else 'blob'} of {self.blob.size} bytes>"


@dataclass(frozen=True, slots=True)
class Attachment:
    """A file in the node's blob store, as the value of a field. `add_attachment` creates one.

    The row holds only this description, which SQL and untyped reads show as the text `str(attachment)`. Read the
    content with `read_attachment` or `export_attachment`.
    """

    hash: str
    """The content's BLAKE3 address, in hex. Equal content has equal hashes."""
    size: int
    """The content's length in bytes."""
    name: str = ""
    """A file name, without a folder. It is chosen by the device that wrote the row, so treat it as untrusted."""

    @classmethod
    def parse(cls, text: str) -> Attachment | None:
        """Return the attachment that a column's text describes, or None for any other text."""
        found = _ATTACHMENT.fullmatch(text)  # the groups are the hash, size and file name
        if found is None or int(found[2]) > ATTACHMENT_BYTES:
            return None
        fits = len(found[3].encode()) <= ATTACHMENT_NAME_BYTES
        return cls(found[1], int(found[2]), found[3]) if fits else None

    def __str__(self) -> str:
        return f"{ATTACHMENT_PREFIX}{self.hash}:{self.size}:{self.name}"


def blob_of(reference: LargeValue | Attachment) -> Blob:
    if isinstance(reference, Attachment):
        return Blob(bytes.fromhex(reference.hash), reference.size)
    return reference.blob


def reference_in(value: object) -> LargeValue | Attachment | None:
    """Return the large value or attachment that a cell refers to, or None for an ordinary cell."""
    if type(value) is str:
        return Attachment.parse(value) if value.startswith(ATTACHMENT_PREFIX) else None
    return value if type(value) is LargeValue else None


def blobs_in(values: Iterable[object]) -> set[Blob]:
    return {blob_of(found) for found in map(reference_in, values) if found is not None}


def attachments_in(encoded: bytes) -> set[Blob]:
    """Return the attachments that CBOR or MessagePack data may describe, without decoding it."""
    return {Blob(bytes.fromhex(hash_.decode()), int(size)) for hash_, size in _ENCODED_ATTACHMENT.findall(encoded)}


def encode_references(columns: Mapping[str, Any]) -> dict[str, Any]:
    """Return the cells as an event carries them, with each reference under its suffixed name. Raises UsageError."""
    payload = {}
    for name, value in columns.items():
        if reference_in(value) is None:
            payload[name] = value
        elif fits_reference(name):
            payload[name + REFERENCE_SUFFIX] = value.pack() if type(value) is LargeValue else value
        else:
            raise UsageError(f"column {name!r}: {NAME_RULE}")
    return payload


def fits_reference(column: str) -> bool:
    return len((column + REFERENCE_SUFFIX).encode()) <= NAME_BYTES


def decode_references_untrusted(payload: Mapping[str, Any]) -> tuple[dict[str, Any], tuple[str, ...]]:
    """Return an event's cells with `photo:meshnode-blob` decoded as `photo`, and the names of such columns.

    An invalid reference, or one beside a cell with the plain name, stays under its suffixed name and is ignored.
    """
    columns, referring = {}, []
    for name, value in payload.items():
        plain = name.removesuffix(REFERENCE_SUFFIX)
        found = None
        # An ordinary cell fails this test too, since its plain name is its own.
        if plain and plain not in payload and not plain.endswith(REFERENCE_SUFFIX):
            found = LargeValue.unpack_untrusted(value) if type(value) is bytes else reference_in(value)
        if found is None:
            columns[name] = value
        else:
            columns[plain] = found if type(found) is LargeValue else value
            referring.append(plain)
    return columns, tuple(referring)


def to_extension(value: Any) -> msgspec.msgpack.Ext:
    """Encode a large value for MessagePack, as an `enc_hook`."""
    if type(value) is not LargeValue:
        raise TypeError(f"cannot encode a value of type {type(value).__name__}")
    return msgspec.msgpack.Ext(_EXTENSION_CODE, value.pack())


def from_extension(code: int, data: memoryview) -> LargeValue:
    """Decode the result of `to_extension`, as an `ext_hook`. Raises msgspec.DecodeError if it is malformed."""
    value = LargeValue.unpack_untrusted(bytes(data)) if code == _EXTENSION_CODE else None
    if value is None:
        raise msgspec.DecodeError("invalid reference to a large value")
    return value
