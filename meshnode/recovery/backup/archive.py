"""The file format of backups and identity exports (docs/reference/backup.md, "File format").

`ArchiveReader` parses untrusted input: it uses bounded memory and raises CodecError for every defect.
"""

import re
import secrets
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from typing import Annotated, BinaryIO, Final

import msgspec

from meshnode.codec.digest import DIGEST_BYTES, Digest
from meshnode.codec.encrypted_stream import CHUNK_BYTES, StreamDecryptor, seal
from meshnode.codec.pkcs8 import SALT_BYTES
from meshnode.errors import CodecError
from meshnode.home.passphrase import Unseal

# The first line of a file. All have the same length.
EXPORT: Final = b"meshnode device 1\n"
BACKUP: Final = b"meshnode backup 1\n"
ENCRYPTED_BACKUP: Final = b"meshnode secret 1\n"

SITE_KEY, RECOVERY_KEY, CONFIG, PORT, DATABASE = "site.key", "recovery.key", "config.toml", "port", "database"

SMALL_PART_BYTES: Final = 1024 * 1024  # the limit for the manifest and every part but the databases
_MAX_PARTS: Final = 1024
_DATABASE_PART: Final = re.compile(f"{DATABASE}(-[0-9]{{1,9}})?")
_LENGTH_BYTES: Final = 4


class Part(msgspec.Struct, frozen=True):
    """One file in an archive."""

    name: str
    bytes: Annotated[int, msgspec.Meta(ge=0, le=2**48)]


class ArchiveManifest(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An archive's table of contents."""

    site: str
    protected: bool  # whether the keys were under a passphrase
    parts: Annotated[list[Part], msgspec.Meta(max_length=_MAX_PARTS)]
    created_ms: Annotated[int, msgspec.Meta(ge=0, le=2**47)] = 0  # 0 in exports


def adopted_part(file_no: int) -> str:
    return f"{DATABASE}-{file_no}"


def parts_of(files: Mapping[str, bytes], database_sizes: Mapping[str, int]) -> list[Part]:
    """Return the manifest entries for small files followed by databases."""
    sizes = {name: len(data) for name, data in files.items()} | dict(database_sizes)
    return [Part(name, size) for name, size in sizes.items()]


def encode_archive(
    kind: bytes, manifest: ArchiveManifest, content: Iterable[bytes], passphrase: bytes | None
) -> Iterator[bytes]:
    """Yield an archive whose parts, concatenated, are `content`. Every kind but BACKUP takes a passphrase."""
    assert (kind == BACKUP) == (passphrase is None)
    head = msgspec.json.encode(manifest)
    body = chain([len(head).to_bytes(_LENGTH_BYTES), head], content)
    if passphrase is not None:
        yield from seal(kind, body, passphrase, salt=secrets.token_bytes(SALT_BYTES))
        return
    digest = Digest()
    for chunk in chain([kind], body):
        digest.update(chunk)
        yield chunk
    yield digest.value()


def encrypt_backup(stream: BinaryIO, passphrase: bytes) -> Iterator[bytes]:
    """Yield the encrypted form of an unencrypted backup, whose first line has been read."""
    return seal(ENCRYPTED_BACKUP, _checksummed(stream), passphrase, salt=secrets.token_bytes(SALT_BYTES))


def chunks_of(stream: BinaryIO) -> Iterator[bytes]:
    while chunk := stream.read(CHUNK_BYTES):
        yield chunk


class ArchiveReader:
    """Reads an archive once.

    If it is encrypted, `unlock` gets a function that tries a passphrase, and must return the decrypted first chunk.
    """

    def __init__(self, stream: BinaryIO, unlock: Callable[[Unseal], bytes]) -> None:
        self.kind = stream.read(len(BACKUP))
        if self.kind == BACKUP:
            self._buffer, self._chunks = b"", _checksummed(stream)
        elif self.kind in (EXPORT, ENCRYPTED_BACKUP):
            stream.seek(0)
            opening = StreamDecryptor(self.kind, stream.read)
            self._buffer, self._chunks = unlock(opening.first), opening.rest()
        else:
            raise CodecError("it is another kind of file, or comes from a newer meshnode")
        self.manifest = self._read_manifest()
        self.files: dict[str, bytes] = {}  # the small parts, once `databases` is exhausted

    @property
    def database_bytes(self) -> int:
        """The total size of the databases according to the manifest."""
        return sum(part.bytes for part in self.manifest.parts if _DATABASE_PART.fullmatch(part.name))

    def databases(self, progress: Callable[[int], object] = lambda _done: None) -> Iterator[tuple[str, bytes]]:
        """Yield the databases in chunks, each with its part's name, and fill `files`.

        Nothing is verified until the iterator ends.
        """
        done = 0
        for part in self.manifest.parts:
            if _DATABASE_PART.fullmatch(part.name):
                for chunk in self._stream(part.bytes):
                    yield part.name, chunk
                    done += len(chunk)
                    progress(done)
            else:
                self.files[part.name] = self._read(part.bytes)
        if self._buffer or any(self._chunks):
            raise CodecError("there is extra data after its end")

    def _read_manifest(self) -> ArchiveManifest:
        data = self._read(int.from_bytes(self._read(_LENGTH_BYTES)))
        try:
            manifest = msgspec.json.decode(data, type=ArchiveManifest)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise CodecError("its table of contents is damaged") from error
        names = {part.name for part in manifest.parts}
        if len(names) < len(manifest.parts) or not {SITE_KEY, DATABASE} <= names:
            raise CodecError("its table of contents repeats a part, or lacks the key or the database")
        return manifest

    def _read(self, count: int) -> bytes:
        """Read exactly `count` bytes into memory. The count comes from the untrusted archive, so it is limited."""
        if count > SMALL_PART_BYTES:
            raise CodecError(f"a part has {count} bytes, and the limit is {SMALL_PART_BYTES}")
        return b"".join(self._stream(count))

    def _stream(self, count: int) -> Iterator[bytes]:
        """Yield exactly `count` bytes in pieces, and keep the rest of the last chunk for the next read."""
        while count:
            self._buffer = self._buffer or next(filter(None, self._chunks), b"")
            if not self._buffer:
                raise CodecError("it is cut short")
            chunk, self._buffer = self._buffer[:count], self._buffer[count:]
            count -= len(chunk)
            yield chunk


def open_with_passphrase(stream: BinaryIO, passphrase: bytes | None) -> ArchiveReader:
    """Start reading an archive without prompting. Raises CodecError if the passphrase does not open it."""
    return ArchiveReader(stream, lambda unseal: unseal(passphrase or b"") or b"")


def _checksummed(stream: BinaryIO) -> Iterator[bytes]:
    """Yield the body of an unencrypted backup, then check the digest that follows it."""
    digest, tail = Digest(), b""
    digest.update(BACKUP)
    for chunk in chunks_of(stream):
        data = tail + chunk
        body, tail = data[:-DIGEST_BYTES], data[-DIGEST_BYTES:]  # hold back the last bytes, which may be the digest
        digest.update(body)
        yield body
    if tail != digest.value():
        raise CodecError("its checksum is wrong, so it is damaged or cut short")
