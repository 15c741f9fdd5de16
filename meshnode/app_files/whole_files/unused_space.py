"""Clear the unused space in the node's own copy of a database (sqlite.org/fileformat.html §1).

SQLite leaves deleted content in free pages, between the cells of a b-tree page, and at the end of a value's last
overflow page. VACUUM would remove it too, but moves every row, so that each version would be sent in full. Here no
byte that SQLite reads is changed, and the result is the same on every device.
"""

import struct
from array import array
from itertools import pairwise
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from meshnode.app_files.whole_files import pages
from meshnode.app_files.whole_files.pages import Layout, Progress, read_varint
from meshnode.util.paths import file_size

_INDEX_INTERIOR: Final = 2
_TABLE_INTERIOR: Final = 5
_INDEX_LEAF: Final = 10
_TABLE_LEAF: Final = 13
_BTREE_HEADER_BYTES: Final = {_INDEX_INTERIOR: 12, _TABLE_INTERIOR: 12, _INDEX_LEAF: 8, _TABLE_LEAF: 8}
_BTREE_HEADER: Final = struct.Struct(">BHH2xB")  # kind, first free block, cells, bytes in fragments
_FREE_BLOCK_HEADER_BYTES: Final = 4
_LINK_BYTES: Final = 4  # a page number
# An overflow page starts with the next one's number. Below this, its first byte is not that of a b-tree page.
_MAX_PAGES: Final = _INDEX_INTERIOR << 24
_IN_USE: Final = -1


class _Overflow(NamedTuple):
    """The part of a cell that is in overflow pages."""

    first_page: int
    size: int


def clear(copy: Path, progress: Progress) -> bool:
    """Fill the unused space of an intact database with zeros. Return whether that has changed it."""
    size = file_size(copy)
    with copy.open("r+b") as file:
        layout = Layout.of(file.read(pages.HEADER_BYTES))
        first = layout.read_page(file, 1)
        has_checksums = pages.has_checksum(first) and pages.with_checksum(first) == first
        if any(first[layout.usable_size :]) and not has_checksums:
            return False  # an unknown extension may have derived the reserved bytes from the rest of each page
        if size // layout.page_size >= _MAX_PAGES:
            return False  # it has reached the size limit of a version
        cleaner = _Cleaner(file, layout, has_checksums=has_checksums)
        cleaner.clear_pages(size, progress)
        cleaner.clear_overflow_ends()
    return cleaner.has_changed


class _Cleaner:
    """Goes through a file once, and then returns to the overflow pages that are not full."""

    def __init__(self, file: BinaryIO, layout: Layout, *, has_checksums: bool) -> None:
        self.has_changed = False
        self._file = file
        self._layout = layout
        self._has_checksums = has_checksums
        self._links = array("I", [0])  # the first four bytes of each page, by its number
        self._overflows: list[_Overflow] = []  # those that do not fill their last page
        # The bounds of what a cell holds itself if it overflows (§1.6).
        self._min_local = (layout.usable_size - 12) * 32 // 255 - 23
        self._max_index_local = (layout.usable_size - 12) * 64 // 255 - 23
        self._max_table_local = layout.usable_size - 35

    def clear_pages(self, size: int, progress: Progress) -> None:
        """Clear the free pages and the b-tree pages."""
        page_size = self._layout.page_size
        free = _read_free_list(self._file, self._layout, size // page_size)
        for offset in range(0, size, pages.CHUNK_BYTES):
            self._file.seek(offset)
            old = self._file.read(pages.CHUNK_BYTES)
            cleared = []
            for start in range(0, len(old), page_size):
                number = (offset + start) // page_size + 1
                cleared.append(self._cleared(old[start : start + page_size], number, free[number]))
            self._write(offset, old, b"".join(cleared))
            progress(offset + len(old), size)

    def clear_overflow_ends(self) -> None:
        capacity = self._layout.usable_size - _LINK_BYTES
        for number, size in self._overflows:
            for _ in range(size // capacity):
                number = self._links[number]
            old = self._layout.read_page(self._file, number)
            page = bytearray(old)
            _zero(page, _LINK_BYTES + size % capacity, self._layout.usable_size)
            self._write(self._layout.offset_of(number), old, self._sealed(old, page))

    def _cleared(self, old: bytes, number: int, used_if_free: int) -> bytes:
        self._links.append(int.from_bytes(old[:_LINK_BYTES]))
        page = bytearray(old)
        if used_if_free != _IN_USE:
            _zero(page, used_if_free, self._layout.usable_size)
        elif number == 1:
            self._clear_btree_page(page, pages.HEADER_BYTES)
        elif page[0] in _BTREE_HEADER_BYTES and self._layout.can_hold_data(number):
            self._clear_btree_page(page, 0)
        return self._sealed(old, page)

    def _clear_btree_page(self, page: bytearray, header: int) -> None:
        kind, first_block, count, fragments = _BTREE_HEADER.unpack_from(page, header)
        pointers = header + _BTREE_HEADER_BYTES[kind]
        cells = struct.unpack_from(f">{count}H", page, pointers)
        blocks = _free_blocks(page, first_block)
        starts = sorted((*cells, *blocks, self._layout.usable_size))
        _zero(page, pointers + 2 * count, starts[0])
        # Parsing cells is the main cost. A short one cannot overflow, so only a fragment makes its end matter.
        shortest = 0 if fragments else self._min_local
        for start, following in pairwise(starts):
            if start in blocks:
                _zero(page, start + _FREE_BLOCK_HEADER_BYTES, following)
            elif following - start > shortest and (end := self._read_cell(page, kind, start)) < following:
                _zero(page, end, following)

    def _read_cell(self, page: bytearray, kind: int, start: int) -> int:
        """Return where a cell ends, and note its overflow."""
        if kind == _TABLE_INTERIOR:
            return read_varint(page, start + _LINK_BYTES)[1]
        size, payload = read_varint(page, start + _LINK_BYTES if kind == _INDEX_INTERIOR else start)
        max_local = self._max_index_local
        if kind == _TABLE_LEAF:
            payload = read_varint(page, payload)[1]  # skips the rowid
            max_local = self._max_table_local
        if size <= max_local:
            return payload + size
        local = self._min_local + (size - self._min_local) % (self._layout.usable_size - _LINK_BYTES)
        if local <= max_local:  # which fills the last overflow page exactly
            return payload + local + _LINK_BYTES
        link = payload + self._min_local
        self._overflows.append(_Overflow(int.from_bytes(page[link : link + _LINK_BYTES]), size - self._min_local))
        return link + _LINK_BYTES

    def _sealed(self, old: bytes, page: bytearray) -> bytes:
        """Return a cleared page with its new checksum, if it needs one."""
        if page == old:
            return old
        return bytes(pages.with_checksum(page) if self._has_checksums else page)

    def _write(self, offset: int, old: bytes, new: bytes) -> None:
        """Write the pages from the first that differs to the last."""
        page_size = self._layout.page_size
        if changed := list(pages.differing(old, new, page_size)):
            self._file.seek(offset + changed[0])
            self._file.write(new[changed[0] : changed[-1] + page_size])
            self.has_changed = True


def _read_free_list(file: BinaryIO, layout: Layout, count: int) -> array[int]:
    """Return, by page number, how many bytes of each free page the list itself needs. Other pages have `_IN_USE`."""
    used = array("i", [_IN_USE]) * (count + 1)
    trunk, _ = struct.unpack(">II", layout.read_page(file, 1)[pages.FREE_LIST])
    while trunk:
        page = layout.read_page(file, trunk)
        following, leaves = struct.unpack_from(">II", page)
        used[trunk] = (2 + leaves) * _LINK_BYTES
        for leaf in struct.unpack_from(f">{leaves}I", page, 2 * _LINK_BYTES):
            used[leaf] = 0
        trunk = following
    return used


def _free_blocks(page: bytearray, start: int) -> set[int]:
    """Return the offsets of a b-tree page's free blocks, given the first."""
    found = set()
    while start:
        found.add(start)
        start = int.from_bytes(page[start : start + 2])
    return found


def _zero(page: bytearray, start: int, end: int) -> None:
    page[start:end] = bytes(end - start)
