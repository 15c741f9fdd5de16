"""Reading and writing bundle files.

A bundle is untrusted: lengths are checked before reading, and every defect is a BundleError that names the file. It is
read twice, because nothing may be used before the seal is verified. Only one frame and a digest per chunk are kept in
memory; the digests detect a drive that returns different bytes on the second pass.
"""

import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, Protocol

from meshnode.codec.digest import Digest, blake3_256
from meshnode.codec.framing import PREFIX_BYTES, FrameReader
from meshnode.errors import BundleError, CloseCode, ProtocolError
from meshnode.home.database_file import open_input
from meshnode.home.output_file import OutputFile
from meshnode.limits import FRAME_BYTES, KIB
from meshnode.model.site import mesh_tag
from meshnode.offline.bundles.bundle_format import MAGIC, Bundle, check_seal_untrusted, decode_head_untrusted

_CHUNK_BYTES: Final = 256 * KIB
_SEAL: Final = b"\xa2atdseal"  # the CBOR prefix of a seal


class Input(Protocol):
    """The part of a binary file that a reader uses. It seeks only to the start."""

    def read(self, size: int, /) -> bytes: ...
    def seek(self, offset: int, /) -> int: ...
    def tell(self) -> int: ...
    def fileno(self) -> int: ...
    def close(self) -> None: ...


class BundleReader:
    """An open bundle. Not thread-safe. Raises NotFoundError or UsageError if the file cannot be opened."""

    def __init__(self, path: Path, file: Input | None = None, size: int | None = None) -> None:
        self.path = path
        self._chunk_digests: list[bytes] = []  # recorded by `check`
        self._file: Input = file or open_input(path)
        self.size = os.fstat(self._file.fileno()).st_size if size is None else size

    def check(self, mesh_id: bytes) -> Bundle:
        """Verify the whole file and return its header. Raises BundleError if it is damaged or from another mesh."""
        digest = Digest()
        digest.update(MAGIC)
        head: Bundle | None = None
        last = b""
        try:
            for data in self._read_frames(self._chunk_digests.append):
                if head is None:
                    head = decode_head_untrusted(data)
                    if head.tag != mesh_tag(mesh_id):
                        raise self.fault(f"it belongs to another mesh ({head.tag.hex()})")
                else:  # hash one frame behind, because the last frame is the seal itself
                    digest.update(len(last).to_bytes(PREFIX_BYTES, "big"))
                    digest.update(last)
                last = data
            if head is None or not last.startswith(_SEAL):
                raise self.fault("it is truncated or has trailing data; export it again")
            check_seal_untrusted(last, head, mesh_id, digest.value())
        except ProtocolError as error:
            raise self.damaged(error) from error
        return head

    def parts(self) -> Iterator[bytes]:
        """Yield the CBOR of each frame between header and seal. Call `check` first."""
        previous: bytes | None = None
        verified_digests = iter(self._chunk_digests)

        def check_unchanged(chunk_digest: bytes) -> None:
            if next(verified_digests, None) != chunk_digest:
                text = f"bundle {self.path.name} changed while being read and was only partly imported"
                raise BundleError(text)

        # Stay one frame behind, so that the last one, the seal, is never yielded. Frame 0 is the header.
        for number, data in enumerate(self._read_frames(check_unchanged)):
            if number > 1 and previous is not None:
                yield previous
            previous = data

    def tell(self) -> int:
        return self._file.tell()

    def close(self) -> None:
        self._file.close()

    def fault(self, what: str) -> BundleError:
        return BundleError(f"nothing was imported from bundle {self.path.name}: {what}")

    def damaged(self, error: ProtocolError) -> BundleError:
        """Build the error for a decoding failure. An oversized frame length indicates foreign data."""
        # A bundle in another format version is not damaged.
        if error.code is CloseCode.VERSION:
            return self.fault(str(error))
        what = "unexpected data inside or after it" if error.code is CloseCode.LIMIT else str(error)
        return self.fault(f"it is damaged ({what}); export it again")

    def _read_frames(self, on_chunk: Callable[[bytes], None]) -> Iterator[bytes]:
        """Yield the frames from the start. `on_chunk` gets each chunk's hash, to detect a change between reads."""
        reader = FrameReader(FRAME_BYTES)
        try:
            self._file.seek(0)
            if self._file.read(len(MAGIC)) != MAGIC:
                raise self.fault("it is not a meshnode bundle")
            while chunk := self._file.read(_CHUNK_BYTES):
                on_chunk(blake3_256(chunk))
                yield from reader.feed(chunk)
        except OSError as error:
            raise self.fault(f"it cannot be read: {error.strerror}") from error
        if reader.pending_bytes:
            raise self.fault("it is truncated or has trailing data; export it again")


class BundleWriter:
    def __init__(self, path: Path, *, force: bool, file: OutputFile | None = None) -> None:
        """Start a bundle in `file` if one is given, or else in a new file at `path`. `force` allows overwriting."""
        self.path = path
        self._digest = Digest()
        self._file = file or OutputFile(path, force=force)
        self.write(MAGIC)

    @property
    def size(self) -> int:
        return self._file.size

    @property
    def digest(self) -> bytes:
        return self._digest.value()

    def write(self, data: bytes) -> None:
        self._file.write(data)
        self._digest.update(data)

    def finish(self, seal: bytes) -> None:
        self.write(seal)
        self._file.commit()

    def close(self) -> None:
        """Discard the file unless it was finished."""
        self._file.close()
