"""Digests and deltas of a database's pages. Content passes through as a stream of chunks, so its size does not matter.

A delta is a sequence of pages in ascending order, each after its index as four big-endian bytes. In a unit, each
file has its own range of indexes, so that one can grow without moving the pages of the next.
"""

import heapq
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, repeat
from operator import itemgetter
from typing import BinaryIO, Final, NamedTuple

from meshnode.app_files.whole_files.versions import PAGE_SIZES, Content
from meshnode.codec.digest import Digest
from meshnode.errors import CodecError
from meshnode.limits import BLOB_CHUNK_BYTES

type Write = Callable[[bytes], object]
type Progress = Callable[[int, int], object]  # gets the bytes done and the total, and may raise to stop the work

CHUNK_BYTES: Final = BLOB_CHUNK_BYTES  # a multiple of every page size
HEADER_BYTES: Final = 100
JOURNAL_MODE: Final = slice(18, 20)
CHANGE_COUNTER: Final = slice(24, 28)
PAGE_COUNT: Final = slice(28, 32)
FREE_LIST: Final = slice(32, 40)  # its first trunk page, and its number of pages
CACHE_CHECK: Final = slice(24, 40)  # a connection without a WAL keeps its cached pages while these bytes stay the same
SCHEMA_COOKIE: Final = slice(40, 44)
VALID_FOR: Final = slice(92, 96)  # repeats the change counter, or else SQLite ignores the page count
CHECKSUM_BYTES: Final = 8  # SQLite's checksum VFS reserves these at the end of each page
LOCK_BYTES: Final = range(2**30, 2**30 + 512)  # SQLite locks these, and stores nothing in their page
MAGIC: Final = b"SQLite format 3\0"

_PAGE_SIZE: Final = slice(16, 18)
_RESERVED_SIZE: Final = slice(20, 21)
_LARGEST_ROOT: Final = slice(52, 56)  # zero without auto_vacuum, which needs a pointer map
_MAP_ENTRY_BYTES: Final = 5
_INDEXES_PER_FILE: Final = 2**26
_INDEX_BYTES: Final = 4
# The header fields that change although the data does not. The last is about the SQLite that wrote most recently.
_VOLATILE: Final = (JOURNAL_MODE, CHANGE_COUNTER, SCHEMA_COOKIE, slice(92, 100))


class Layout(NamedTuple):
    """Where a database's pages are. They are numbered from 1."""

    page_size: int
    usable_size: int  # without the reserved bytes
    has_pointer_map: bool

    @classmethod
    def of(cls, header: bytes | bytearray) -> Layout:
        size = page_size_of(header)
        return cls(size, size - reserved_size(header), any(header[_LARGEST_ROOT]))

    @property
    def lock_page(self) -> int:
        return LOCK_BYTES.start // self.page_size + 1

    def offset_of(self, page: int) -> int:
        return (page - 1) * self.page_size

    def read_page(self, file: BinaryIO, page: int) -> bytes:
        file.seek(self.offset_of(page))
        return file.read(self.page_size)

    def map_page_of(self, page: int) -> int:
        """Return the page of the pointer map that describes a page, or that is this page."""
        found = page - (page - 2) % (self.usable_size // _MAP_ENTRY_BYTES + 1)
        return found + 1 if found == self.lock_page else found

    def can_hold_data(self, page: int) -> bool:
        return page != self.lock_page and not (self.has_pointer_map and page == self.map_page_of(page))


def no_progress(_done: int, _total: int) -> None:
    """Report nothing."""


def page_size_of(header: bytes | bytearray) -> int:
    """Return a database's page size, or 0 if this is no database."""
    stated = int.from_bytes(header[_PAGE_SIZE])
    size = PAGE_SIZES[-1] if stated == 1 else stated
    return size if header.startswith(MAGIC) and size in PAGE_SIZES else 0


def stated_size(header: bytes | bytearray) -> int:
    """Return a database's size, or 0 if its header does not tell. Its file may be larger."""
    is_valid = header[CHANGE_COUNTER] == header[VALID_FOR]
    return int.from_bytes(header[PAGE_COUNT]) * page_size_of(header) if is_valid else 0


def is_wal(header: bytes) -> bool:
    return header.startswith(MAGIC) and header[JOURNAL_MODE] == b"\2\2"


def reserved_size(header: bytes | bytearray) -> int:
    """Return how many bytes at the end of each page belong to an extension, which may derive them from the rest."""
    return int.from_bytes(header[_RESERVED_SIZE])


def has_checksum(first_page: bytes | bytearray) -> bool:
    """Return whether a database seems to be written through SQLite's checksum VFS."""
    return reserved_size(first_page) == CHECKSUM_BYTES and any(first_page[-CHECKSUM_BYTES:])


def with_checksum(page: bytes | bytearray) -> bytearray:
    """Return a page as SQLite's checksum VFS writes it."""
    data, low, high = page[:-CHECKSUM_BYTES], 0, 0
    for even, odd in struct.iter_unpack("<II", data):
        low = (low + even + high) % 2**32
        high = (high + odd + low) % 2**32
    return bytearray(data) + struct.pack("<II", low, high)


def read_varint(data: bytes | bytearray, at: int) -> tuple[int, int]:
    """Return a SQLite varint and the offset after it. Up to eight bytes give 7 bits each, and a ninth gives 8."""
    value = 0
    for offset in range(at, at + 8):
        value = value << 7 | data[offset] & 0x7F
        if data[offset] < 0x80:
            return value, offset + 1
    return value << 8 | data[at + 8], at + 9


def with_added(header: bytes | bytearray, amount: int, *counters: slice) -> bytearray:
    """Return a header with an amount added to some of its counters."""
    changed = bytearray(header)
    for field in counters:
        changed[field] = ((int.from_bytes(header[field]) + amount) % 2**32).to_bytes(4)
    return changed


def without_volatile(start: bytes) -> bytearray:
    """Return the start of a database, with the volatile fields of its header as zeros."""
    changed = bytearray(start)
    for field in _VOLATILE:
        changed[field] = bytes(len(changed[field]))
    return changed


def hash_of(chunks: Iterable[bytes]) -> str:
    digest = Digest()
    for chunk in chunks:
        digest.update(chunk)
    return digest.value().hex()


def digest_of(chunks: Iterable[bytes]) -> str:
    """Return the BLAKE3 hash of a database, with the volatile fields of its header as zeros."""
    rest = iter(chunks)
    return hash_of(chain([bytes(without_volatile(next(rest, b"")))], rest))


def write_verified(write: Write, chunks: Iterable[bytes], expected: Content, progress: Progress) -> None:
    """Pass one file's chunks to `write`, and then raise CodecError unless they have the expected digest."""

    def written() -> Iterator[bytes]:
        for number, chunk in enumerate(chunks):
            write(chunk)
            progress(number * CHUNK_BYTES + len(chunk), expected.size)
            yield chunk

    if (digest_of if expected.is_database else hash_of)(written()) != expected.digest:
        raise CodecError("it does not match its digest")


def differing(old: bytes, new: bytes, page_size: int) -> Iterator[int]:
    """Yield the offsets of the pages in which two chunks differ, including those that only one has."""
    for start in range(0, max(len(old), len(new)), page_size) if old != new else ():
        if old[start : start + page_size] != new[start : start + page_size]:
            yield start


def delta(old: Iterable[bytes], new: Iterable[bytes], page_size: int, file_no: int = 0) -> Iterator[bytes]:
    """Yield the entries of the delta that turns `old` into `new`."""
    for number, (chunk, old_chunk) in enumerate(zip(new, chain(old, repeat(b"")), strict=False)):
        for start in differing(old_chunk[: len(chunk)], chunk, page_size):
            index = file_no * _INDEXES_PER_FILE + (number * CHUNK_BYTES + start) // page_size
            yield index.to_bytes(_INDEX_BYTES) + chunk[start : start + page_size].ljust(page_size, b"\0")


def rechunked(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Join pieces of at most a chunk into whole chunks, and a shorter last one."""
    rest = b""
    for piece in pieces:
        rest += piece
        if len(rest) >= CHUNK_BYTES:
            yield rest[:CHUNK_BYTES]
            rest = rest[CHUNK_BYTES:]
    if rest:
        yield rest


def patched_untrusted(
    snapshot: Iterable[bytes], deltas: Sequence[Iterable[bytes]], goal: Content, file_no: int = 0
) -> Iterator[bytes]:
    """Yield the chunks of one file with deltas applied, oldest first. Raises CodecError if a delta is malformed."""
    total = goal.files[file_no].size
    # The merge is stable, so the newest copy of a page comes last.
    pages = heapq.merge(*(_pages_untrusted(each, goal.page_size, file_no) for each in deltas), key=itemgetter(0))
    waiting = next(pages, None)
    for start, chunk in zip(range(0, total, CHUNK_BYTES), chain(snapshot, repeat(b"")), strict=False):
        size = min(CHUNK_BYTES, total - start)
        if len(chunk) == size and (waiting is None or waiting[0] >= start + size):
            yield chunk
            continue
        patched = bytearray(chunk[:size].ljust(size, b"\0"))
        while waiting is not None and waiting[0] < start + size:
            offset, page = waiting
            patched[offset - start : offset - start + len(page)] = page
            waiting = next(pages, None)
        yield bytes(patched[:size])


def _pages_untrusted(chunks: Iterable[bytes], page_size: int, file_no: int) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and content of each page that a delta has for one file."""
    entry_size, rest, previous = _INDEX_BYTES + page_size, b"", -1
    for chunk in chunks:
        rest += chunk
        end = len(rest) - len(rest) % entry_size
        for start in range(0, end, entry_size):
            index = int.from_bytes(rest[start : start + _INDEX_BYTES])
            if index <= previous:
                raise CodecError("the pages of a delta are out of order")
            if index // _INDEXES_PER_FILE == file_no:
                yield index % _INDEXES_PER_FILE * page_size, rest[start + _INDEX_BYTES : start + entry_size]
            previous = index
        rest = rest[end:]
    if rest:
        raise CodecError("a delta ends within a page")
