"""Reading and writing bundle files.

A bundle is untrusted: lengths are checked before reading, and every defect is a BundleError that names the file. It is
read twice, because nothing may be used before the seal is verified. Only one frame and a digest per chunk are kept in
memory; the digests detect a drive that returns different bytes on the second pass.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from meshnode.codec.digest import Digest, blake3_256
from meshnode.codec.framing import PREFIX_BYTES, FrameReader
from meshnode.errors import BundleError, CloseCode, CodecError, ProtocolError
from meshnode.limits import FRAME_BYTES, KIB
from meshnode.model.site import SiteKey, mesh_tag
from meshnode.offline.bundles.bundle_format import MAGIC, Bundle, check_seal_untrusted, decode_head_untrusted
from meshnode.offline.bundles.encrypted_file import Input, Output
from meshnode.offline.bundles.envelope import decrypt_untrusted

_CHUNK_BYTES: Final = 256 * KIB
_SEAL: Final = b"\xa2atdseal"  # the CBOR prefix of a seal
_OTHER_DEVICES: Final = (
    "it is encrypted for other devices, or damaged; export one for this device. If the exporting device does not know "
    "this one yet, first import a bundle there that this device or its inviter wrote"
)


class BundleReader:
    """An open bundle. Not thread-safe. The caller closes `file`."""

    def __init__(self, path: Path, file: Input, size: int | None = None) -> None:
        self.path = path
        self.size = os.fstat(file.fileno()).st_size if size is None else size
        self._chunk_digests: list[bytes] = []  # recorded by `check`
        self._file = file

    def unlock(self, key: SiteKey) -> None:
        """Decrypt the file from now on, if it is encrypted. Raises BundleError unless this device may read it."""
        with self._explain_errors():
            plaintext = decrypt_untrusted(self._file, key)
        if plaintext is None:
            raise self.fault(_OTHER_DEVICES)
        self._file = plaintext

    def check(self, mesh_id: bytes) -> Bundle:
        """Verify the whole file and return its header. Raises BundleError if it is damaged or from another mesh."""
        digest = Digest()
        digest.update(MAGIC)
        head: Bundle | None = None
        last = b""
        with self._explain_errors():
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
        return head

    def parts(self) -> Iterator[bytes]:
        """Yield the CBOR of each frame between header and seal. Call `check` first."""
        previous: bytes | None = None
        verified_digests = iter(self._chunk_digests)
        interrupted = f"bundle {self.path.name} was only partly imported"

        def check_unchanged(chunk_digest: bytes) -> None:
            if next(verified_digests, None) != chunk_digest:
                raise CodecError("a chunk differs from the verified one")

        try:
            # Stay one frame behind, so that the last one, the seal, is never yielded. Frame 0 is the header.
            for number, data in enumerate(self._read_frames(check_unchanged)):
                if number > 1 and previous is not None:
                    yield previous
                previous = data
        except CodecError as error:
            raise BundleError(f"{interrupted}: it changed while being read") from error
        except OSError as error:
            raise BundleError(f"{interrupted}: it cannot be read: {error.strerror}") from error

    def tell(self) -> int:
        return self._file.tell()

    def fault(self, what: str) -> BundleError:
        return BundleError(f"nothing was imported from bundle {self.path.name}: {what}")

    @contextmanager
    def _explain_errors(self) -> Iterator[None]:
        try:
            yield
        except ProtocolError as error:
            raise self._damaged(error) from error
        except CodecError as error:
            raise self.fault(f"{error}; export it again") from error
        except OSError as error:
            raise self.fault(f"it cannot be read: {error.strerror}") from error

    def _damaged(self, error: ProtocolError) -> BundleError:
        """Build the error for a decoding failure. An oversized frame length indicates foreign data."""
        # A bundle in another format version is not damaged.
        if error.code is CloseCode.VERSION:
            return self.fault(str(error))
        what = "unexpected data inside or after it" if error.code is CloseCode.LIMIT else str(error)
        return self.fault(f"it is damaged ({what}); export it again")

    def _read_frames(self, on_chunk: Callable[[bytes], None]) -> Iterator[bytes]:
        """Yield the frames from the start. `on_chunk` gets each chunk's hash, to detect a change between reads."""
        reader = FrameReader(FRAME_BYTES)
        self._file.seek(0)
        if self._file.read(len(MAGIC)) != MAGIC:
            raise self.fault("it is not a meshnode bundle")
        while chunk := self._file.read(_CHUNK_BYTES):
            on_chunk(blake3_256(chunk))
            yield from reader.feed(chunk)
        if reader.pending_bytes:
            raise self.fault("it is truncated or has trailing data; export it again")


class BundleWriter:
    """Writes a bundle to `file`, which the caller closes."""

    def __init__(self, file: Output) -> None:
        self.path = file.path
        self._digest = Digest()
        self._file = file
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
