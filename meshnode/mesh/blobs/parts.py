"""Read, verify and store the parts in which a blob travels, on a connection or in a bundle.

A blob's address verifies the digests in part 0, and they verify the chunks.
"""

import shutil
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from meshnode.codec.digest import DIGEST_BYTES
from meshnode.errors import MalformedError, NoRoomError
from meshnode.limits import FREE_DISK_BYTES, MIB
from meshnode.model.blobs import Blob
from meshnode.store.blobs import content, holders, references, settings
from meshnode.store.blobs.content import Problem, StoredBlob
from meshnode.store.log import notices
from meshnode.store.sqlite.database import Tx
from meshnode.wire.blob_frames import DIGESTS

if TYPE_CHECKING:  # read-only commands do not load the engine
    from meshnode.engine.core.context import Context

NO_ROOM: Final = "blob-no-room"
WRONG_CONTENT: Final = "blob-invalid"
_VALUE_COPIES: Final = 4  # the blob and its table cell, and for an adopted file also the base row and the file


class Part(NamedTuple):
    blob: Blob
    number: int
    data: bytes


def check_disk(context: Context, size: int) -> None:
    """Raise NoRoomError unless the disk can take this many bytes and still has room for rows."""
    free = shutil.disk_usage(context.db.path.parent).free
    if free - size < FREE_DISK_BYTES:
        raise NoRoomError(
            f"the disk has {free // MIB:,} MiB free, and {-(-(size + FREE_DISK_BYTES) // MIB):,} MiB are needed to "
            "store a large value or attachment: make room"
        )


def missing_parts(context: Context, tx: Tx, blob: Blob, reserved: Collection[int] = ()) -> list[int]:
    """Return the parts to request, in order. Raises NoRoomError if the quota or the disk cannot take them.

    A blob that is not among the `reserved` numbers must leave room in the quota for those that are.
    """
    stored = content.find(tx, blob)
    if stored is None or not stored.missing:
        return []
    # Unlike an attachment, a large value is also copied into its table and into any adopted file.
    is_value = not all(each.is_attachment for each in references.to_blob(tx, stored.no))
    check_disk(context, stored.missing_bytes + (blob.size * (_VALUE_COPIES - 1) if is_value else 0))
    chunks = [number + 1 for number in content.missing_chunks(tx, stored)]
    # The digests are part 0. A blob counts against the quota as soon as they are stored.
    if content.digests(tx, stored) is not None:
        return chunks
    _check_quota(tx, stored, 0 if stored.no in reserved else settings.unstarted_bytes(tx, reserved))
    return [DIGESTS, *chunks]


def _check_quota(tx: Tx, stored: StoredBlob, reserved_bytes: int = 0) -> None:
    if not content.listed_digests(tx, stored.no):  # otherwise it counts as used already
        settings.check_quota(tx, stored.blob.size + reserved_bytes)


def may_complete(group: Sequence[Part], tx: Tx) -> bool:
    """Return whether storing these parts could complete a blob. Digests can, if only they were damaged."""
    blobs = filter(None, (content.find(tx, part.blob) for part in group))
    return any(part.number == DIGESTS for part in group) or any(each.missing <= len(group) for each in blobs)


def store_parts_untrusted(peer: bytes, group: Sequence[Part], context: Context, tx: Tx) -> None:
    for part in group:
        store_part_untrusted(peer, *part, context, tx)
    if any(content.has(tx, part.blob) for part in group) and not content.any_problem(tx):
        notices.end(tx, NO_ROOM)


def store_part_untrusted(peer: bytes, blob: Blob, part: int, data: bytes, context: Context, tx: Tx) -> None:
    """Store a part, unless the blob is complete or gone.

    Raises MalformedError if it does not match the address, and NoRoomError if other writes have taken its room.
    """
    stored = content.find(tx, blob)
    if stored is None or not stored.missing:
        return
    check_disk(context, len(data))
    if part == DIGESTS:
        digests = [data[at : at + DIGEST_BYTES] for at in range(0, len(data), DIGEST_BYTES)]
        valid = len(data) == blob.chunks * DIGEST_BYTES and Blob.of_digests(digests, blob.size) == blob
        if valid:
            _check_quota(tx, stored)
            content.put_digests(tx, stored, digests)
    else:
        valid = len(data) == blob.chunk_size(part - 1) and content.put_chunk(tx, stored, part - 1, data)
    if not valid:
        raise MalformedError(f"part {part} of blob {blob.hash.hex()[:16]} does not match its hash")
    # The sender has the blob, so it need not be asked to confirm that.
    holders.add(tx, context.sites.number(tx, peer), [stored.no])


def read_part(tx: Tx, stored: StoredBlob, part: int) -> bytes | None:
    """Return a verified part, or None if it is missing or damaged."""
    if part != DIGESTS:
        return content.read_chunk(tx, stored, part - 1)
    digests = content.digests(tx, stored)
    return None if digests is None else b"".join(digests)


def find_part(tx: Tx, *, blob: Blob, part: int) -> bytes | None:
    """Like `read_part`, but also return None for a blob that is not stored."""
    stored = content.find(tx, blob)
    return None if stored is None else read_part(tx, stored, part)


def record_failure(peer: bytes, blob: Blob, error: NoRoomError | MalformedError, context: Context, tx: Tx) -> None:
    """Record why a blob was not stored. Its rows keep waiting, and all others sync as usual."""
    if isinstance(error, MalformedError):
        context.record_notice(tx, WRONG_CONTENT, peer, f"{error}; it was discarded and is requested again")
    elif content.set_problem(tx, [blob], Problem.NO_ROOM):
        context.record_notice(tx, NO_ROOM, None, str(error))
