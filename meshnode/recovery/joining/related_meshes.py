"""Meshes that descend from one mesh, because a device has moved out of it to shut out another (protocol §10.6).

Their rows have the same keys, and each device that follows signs its own *copy* of the writes that it has. Copies keep
the millisecond of their original, so one can name those on the other devices before it has seen them.
"""

from collections.abc import Collection, Iterable
from functools import reduce
from operator import or_
from typing import Final

from meshnode.model import ancestry
from meshnode.model.ancestry import UNKNOWN_WRITE, Claim, Ranges, reading
from meshnode.model.hlc import U64_MAX, Hlc, clock_bytes

_SHARED_BYTES: Final = 6  # of the mesh id; the rest stays unknown to the former members
_LATEST_WRITES: Final = 16  # a device that has missed more writes of a row gets a needless conflict


def related_id(mesh_id: bytes, random_id: bytes) -> bytes:
    return mesh_id[:_SHARED_BYTES] + random_id[_SHARED_BYTES:]


def are_related(mesh_id: bytes, other_id: bytes) -> bool:
    return mesh_id[:_SHARED_BYTES] == other_id[:_SHARED_BYTES]


def replaced_times(written_ms: Iterable[int], until_ms: int) -> list[int]:
    """Return the times of a row's first and latest writes up to `until_ms`, given those of all its writes."""
    times = sorted({each for each in written_ms if each <= until_ms})
    return times[:1] + times[1:][-_LATEST_WRITES:]


def including_copies(
    sites: Collection[bytes], times_ms: Collection[int], sums: Iterable[str], *, is_annotation: bool
) -> bytes:
    """Return the ancestry cell of a write that includes what these sites sign for its row at these times.

    The columns in `sums` may hold an increment that the sites lack, so even an equal value of theirs is a conflict.
    """
    copies = reduce(or_, (_millisecond(site, at_ms) for site in sites for at_ms in times_ms))
    claims: dict[str | None, Claim] = {None: Claim(0, copies)}
    claims.update(dict.fromkeys(sums, Claim(0, copies, (UNKNOWN_WRITE,))))
    return ancestry.encode(claims, is_annotation=is_annotation)


def _millisecond(site: bytes, at_ms: int) -> Ranges:
    return Ranges.up_to(clock_bytes(Hlc(at_ms, U64_MAX), site), reading(Hlc(at_ms, 0)) - 1)
