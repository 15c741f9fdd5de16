"""Undo what release 0.4.0 did to the databases that it copied or installed (sqlite.org/fileformat.html §1).

It wrote a header's change counter without the field that repeats it, which breaks the checksum of page 1, if there is
one. It also makes SQLite ignore the header's page count and use the file's size. If the application then grows its file
in chunks, the padding becomes *stray pages*: blank ones that are neither in use nor free. `integrity_check` reports
them, although no data is lost.

Only the node's own copies are changed here. A repair is deterministic, and does nothing the second time.
"""

import struct
from collections.abc import Sequence
from pathlib import Path
from typing import BinaryIO, Final

from meshnode.app_files.whole_files import inspection, pages
from meshnode.app_files.whole_files.pages import Layout, Write
from meshnode.app_files.whole_files.versions import Content
from meshnode.util.paths import file_size

_FREE_PAGE_ENTRY: Final = b"\2\0\0\0\0"  # in the pointer map
_TRUNK_SPARE_SLOTS: Final = 8  # two for the trunk's own fields, and six that SQLite leaves unused


def repair_header(copy: Path) -> bool:
    """Repair page 1 of a copy, which need not be a database. Return whether that has changed it."""
    if not file_size(copy):
        return False
    with copy.open("r+b") as file:
        start = file.read(pages.CHUNK_BYTES)
        if (repaired := _with_own_header(start, file_size(copy))) != start:
            _write_at(file, 0, repaired)
    return repaired != start


def repairing_header(write: Write, content: Content) -> Write:
    """Wrap a function that writes the chunks of one file of a version, so that it gets a repaired page 1."""
    is_first = True

    def write_repaired(chunk: bytes) -> None:
        nonlocal is_first
        write(_with_own_header(chunk, content.size) if is_first and content.is_database else chunk)
        is_first = False

    return write_repaired


def release_stray_pages(copy: Path) -> bool:
    """Repair a damaged copy if stray pages are its only fault, and return whether they were.

    Those at the end are cut off, and the others join the free list. Unlike VACUUM, this keeps every rowid, and needs
    none of the application's collations.
    """
    stray = inspection.leaked_pages(copy)
    if not stray:
        return False
    with copy.open("r+b") as file:
        header = bytearray(file.read(pages.HEADER_BYTES))
        layout = Layout.of(header)
        size = layout.page_size
        uses_reserved_bytes = any(layout.read_page(file, 1)[layout.usable_size :])
        if uses_reserved_bytes or any(layout.read_page(file, page) != bytes(size) for page in stray):
            return False
        count = (pages.stated_size(header) or file_size(copy)) // size
        while count in stray or not layout.can_hold_data(count):
            count -= 1
        header[pages.FREE_LIST] = _add_to_free_list(
            file, layout, header, sorted(page for page in stray if page < count)
        )
        header[pages.PAGE_COUNT] = count.to_bytes(4)
        header[pages.CHANGE_COUNTER] = header[pages.VALID_FOR]
        _write_at(file, 0, header)
        file.truncate(count * size)
    return True


def _with_own_header(start: bytes, total_size: int) -> bytes:
    """Return the first chunk of a file, with a header that its application could have written."""
    size = pages.page_size_of(start)
    if not size or int.from_bytes(start[pages.PAGE_COUNT]) * size != total_size:
        return start
    first, second = bytearray(start[:size]), start[size : 2 * size]
    was_edited = first[pages.CHANGE_COUNTER] != first[pages.VALID_FOR]
    first[pages.CHANGE_COUNTER] = first[pages.VALID_FOR]
    if pages.has_checksum(first) and pages.with_checksum(second) == second:
        if was_edited:
            first = pages.with_checksum(first)
        else:  # the schema cookie was also raised by itself, which only the checksum shows
            earlier = pages.with_added(first, -1, pages.SCHEMA_COOKIE)
            first = earlier if pages.with_checksum(earlier) == earlier else first
    return bytes(first) + start[size:]


def _add_to_free_list(file: BinaryIO, layout: Layout, header: bytearray, freed: Sequence[int]) -> bytes:
    """Put pages at the head of the free list, and return the header's new fields for it."""
    first_trunk, total = struct.unpack(">II", header[pages.FREE_LIST])
    per_trunk = 1 + layout.usable_size // 4 - _TRUNK_SPARE_SLOTS
    for at in range(0, len(freed), per_trunk):
        trunk, *leaves = freed[at : at + per_trunk]
        _write_at(file, layout.offset_of(trunk), struct.pack(f">{len(leaves) + 2}I", first_trunk, len(leaves), *leaves))
        first_trunk = trunk
    for page in freed if layout.has_pointer_map else ():
        map_page = layout.map_page_of(page)
        _write_at(file, layout.offset_of(map_page) + (page - map_page - 1) * len(_FREE_PAGE_ENTRY), _FREE_PAGE_ENTRY)
    return struct.pack(">II", first_trunk, total + len(freed))


def _write_at(file: BinaryIO, offset: int, data: bytes | bytearray) -> None:
    file.seek(offset)
    file.write(data)
