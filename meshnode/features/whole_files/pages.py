"""Digests and deltas of a database's pages. Content passes through as a stream of chunks, so its size does not matter.

A delta is a sequence of pages in ascending order, each after its index as four big-endian bytes.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, repeat
from operator import itemgetter
from typing import Final

from meshnode.codec.digest import Digest
from meshnode.errors import CodecError
from meshnode.features.whole_files.versions import Content
from meshnode.limits import BLOB_CHUNK_BYTES

CHUNK_BYTES: Final = BLOB_CHUNK_BYTES  # a multiple of every page size
JOURNAL_MODE: Final = slice(18, 20)
CHANGE_COUNTER: Final = slice(24, 28)
SCHEMA_COOKIE: Final = slice(40, 44)

_INDEX_BYTES: Final = 4
# The header fields that change although the data does not. The last is about the SQLite that wrote most recently.
_VOLATILE: Final = (JOURNAL_MODE, CHANGE_COUNTER, SCHEMA_COOKIE, slice(92, 100))


def digest_of(chunks: Iterable[bytes]) -> str:
    """Return the BLAKE3 hash of a database, with the volatile fields of its header as zeros."""
    digest, rest = Digest(), iter(chunks)
    first = bytearray(next(rest, b""))
    for field in _VOLATILE:
        first[field] = bytes(len(first[field]))
    for chunk in chain([bytes(first)], rest):
        digest.update(chunk)
    return digest.value().hex()


def delta(old: Iterable[bytes], new: Iterable[bytes], page_size: int) -> Iterator[bytes]:
    """Yield the entries of the delta that turns `old` into `new`."""
    for number, (chunk, old_chunk) in enumerate(zip(new, chain(old, repeat(b"")), strict=False)):
        for start in range(0, len(chunk), page_size) if chunk != old_chunk else ():
            if (page := chunk[start : start + page_size]) != old_chunk[start : start + page_size]:
                yield ((number * CHUNK_BYTES + start) // page_size).to_bytes(_INDEX_BYTES) + page


def patched_untrusted(snapshot: Iterable[bytes], deltas: Sequence[Iterable[bytes]], goal: Content) -> Iterator[bytes]:
    """Yield the chunks of a snapshot with deltas applied, oldest first. Raises CodecError if a delta is malformed."""
    # The merge is stable, so the newest copy of a page comes last.
    pages = heapq.merge(*(_pages_untrusted(each, goal.page_size) for each in deltas), key=itemgetter(0))
    waiting = next(pages, None)
    for start, chunk in zip(range(0, goal.size, CHUNK_BYTES), chain(snapshot, repeat(b"")), strict=False):
        size = min(CHUNK_BYTES, goal.size - start)
        if len(chunk) == size and (waiting is None or waiting[0] >= start + size):
            yield chunk
            continue
        patched = bytearray(chunk[:size].ljust(size, b"\0"))
        while waiting is not None and waiting[0] < start + size:
            offset, page = waiting
            patched[offset - start : offset - start + len(page)] = page
            waiting = next(pages, None)
        yield bytes(patched)


def _pages_untrusted(chunks: Iterable[bytes], page_size: int) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and content of each page of a delta."""
    entry_size, rest, previous = _INDEX_BYTES + page_size, b"", -1
    for chunk in chunks:
        rest += chunk
        end = len(rest) - len(rest) % entry_size
        for start in range(0, end, entry_size):
            index = int.from_bytes(rest[start : start + _INDEX_BYTES])
            if index <= previous:
                raise CodecError("the pages of a delta are out of order")
            yield index * page_size, rest[start + _INDEX_BYTES : start + entry_size]
            previous = index
        rest = rest[end:]
    if rest:
        raise CodecError("a delta ends within a page")
