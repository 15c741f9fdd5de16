"""Read the pages of a damaged SQLite or SQLCipher file without SQLite (sqlite.org/fileformat2.html).

SQLite stops at the first bad page, and Python's builds lack its recovery extension. Nothing here trusts the file.
"""

import hashlib
import hmac
import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, BinaryIO, Final, NamedTuple

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from meshnode.app_files.whole_files.pages import read_varint
from meshnode.store.sqlite.database import read_text

_MAGIC: Final = b"SQLite format 3\0"
_HEADER_BYTES: Final = 100
_PAGE_SIZES: Final = (4096, 512, 1024, 2048, 8192, 16384, 32768, 65536)  # the default first, so that it wins a tie
_SAMPLE_PAGES: Final = 256
_WAL_HEADER_BYTES, _FRAME_HEADER_BYTES = 32, 24
_SALT_BYTES, _IV_BYTES, _MAC_BYTES = 16, 16, 64  # SQLCipher 4
_INDEX_INTERIOR, _TABLE_INTERIOR, _INDEX_LEAF, _TABLE_LEAF = 2, 5, 10, 13
_FIXED_BYTES: Final = (0, 1, 2, 3, 4, 6, 8, 8, 0, 0)  # by serial type
_ENCODINGS: Final = {1: "UTF-8", 2: "UTF-16le", 3: "UTF-16be"}


class TreePage(NamedTuple):
    data: bytes
    kind: int
    cells: tuple[int, ...]  # offsets
    children: tuple[int, ...]

    @property
    def has_rowids(self) -> bool:
        """Return False for a page of an index or of a WITHOUT ROWID table."""
        return self.kind in (_TABLE_INTERIOR, _TABLE_LEAF)


class Cell(NamedTuple):
    """One row, with its values in storage order."""

    rowid: int | None
    values: list[Any]


class Pages:
    """A database file, overlaid with the committed frames of its WAL."""

    def __init__(self, file: BinaryIO, wal: BinaryIO, size: int, key: bytes | None) -> None:
        self._file = file
        self._wal = wal
        self._page_size = size
        self.key = key  # None for a file that is not encrypted
        self._frames, pages_at_last_commit = _wal_index(wal, size)
        self.count = pages_at_last_commit or -(-file.seek(0, 2) // size)  # rounded up, for a truncated last page
        self._usable_size = size - _IV_BYTES - _MAC_BYTES if key else size
        self._mac_key = self._find_mac_key(key) if key else None
        self._header = self._read_header()
        if self._header and not key:
            self._usable_size -= self._header[20]  # the bytes reserved at the end of each page
        self.encoding = str(self.pragmas().get("encoding", "UTF-8"))

    @classmethod
    def detect(cls, file: BinaryIO, wal: BinaryIO, key: bytes) -> Pages:
        """Choose the page size and encryption that fit the pages best, since the header may be lost."""
        candidates = [*(cls(file, wal, size, None) for size in _PAGE_SIZES), cls(file, wal, _PAGE_SIZES[0], key)]
        return max(candidates, key=cls._fit_score)

    def is_readable(self) -> bool:
        """Return whether any page parses. If none does, the page size and encryption are unknown."""
        return any(map(self.tree_page, self._sample()))

    def pragmas(self) -> dict[str, int | str]:
        """Return the settings in the file header, or none if it is unreadable."""
        if not self._header:
            return {}
        vacuum, encoding, version, incremental, application = struct.unpack_from(">IIiIi", self._header, 52)
        return {
            "encoding": _ENCODINGS.get(encoding, "UTF-8"),
            "auto_vacuum": bool(vacuum) + bool(vacuum and incremental),  # 0: none, 1: full, 2: incremental
            "user_version": version,
            "application_id": application,
        }

    def free(self) -> set[int] | None:
        """Return the pages on the freelist, or None if it is unreadable."""
        if not self._header:
            return None
        trunk, expected = struct.unpack_from(">II", self._header, 32)
        free_pages: set[int] = set()
        # Each trunk page holds the number of the next trunk, or 0, and a list of further free pages.
        with suppress(struct.error):
            while trunk and trunk not in free_pages:
                free_pages.add(trunk)
                data = self._read(trunk)
                trunk, leaves = struct.unpack_from(">II", data)
                free_pages.update(struct.unpack_from(f">{leaves}I", data, 8))
        return free_pages if len(free_pages) == expected else None

    def tree_page(self, no: int) -> TreePage | None:
        """Return a b-tree page, or None if the page is not one."""
        data = self._read(no)
        # The first page begins with the file's header.
        start = _HEADER_BYTES if no == 1 else 0
        try:
            kind, _, count, content_start, _, rightmost_child = struct.unpack_from(">BHHHBI", data, start)
            interior = kind in (_INDEX_INTERIOR, _TABLE_INTERIOR)
            start += 12 if interior else 8
            cells = struct.unpack_from(f">{count}H", data, start)
        except struct.error:
            return None
        if not (interior or kind in (_INDEX_LEAF, _TABLE_LEAF)):
            return None
        # The cells must start after their pointers and within the page. An offset of 0 stands for 65536.
        if not start + 2 * count <= (content_start or 65536) <= self._usable_size:
            return None
        children = (*(int.from_bytes(data[at : at + 4]) for at in cells), rightmost_child) if interior else ()
        return TreePage(data, kind, cells, children)

    def cells(self, page: TreePage) -> Iterator[Cell | None]:
        """Yield the rows on a page, with None for each unreadable one."""
        # The interior pages of a rowid table hold only pointers. Those of an index also hold rows.
        for at in page.cells if page.kind != _TABLE_INTERIOR else ():
            try:
                yield self._decode_cell(page, at)
            except IndexError, ValueError, struct.error:
                yield None

    def _decode_cell(self, page: TreePage, at: int) -> Cell:
        """Decode the cell at an offset: a child pointer if any, the size, a rowid if any, and the payload."""
        size, at = read_varint(page.data, at + 4 if page.children else at)
        rowid = None
        if page.has_rowids:
            rowid, at = read_varint(page.data, at)
            rowid -= (rowid >> 63) << 64  # two's complement
        local = self._local_bytes(page, size)
        payload = bytearray(page.data[at : at + local])
        # The rest is in a chain of pages, each of which starts with the number of the next, or 0.
        overflow, seen = int.from_bytes(page.data[at + local : at + local + 4]), {0}
        while len(payload) < size:
            if overflow in seen:
                raise ValueError("broken overflow chain")
            seen.add(overflow)
            data = self._read(overflow)
            payload += data[4:]
            overflow = int.from_bytes(data[:4])
        return Cell(rowid, _decode_record(bytes(payload[:size]), self.encoding))

    def _local_bytes(self, page: TreePage, size: int) -> int:
        """Return how much of a payload is stored in its cell (file format §1.6)."""
        max_local = self._usable_size - 35 if page.has_rowids else (self._usable_size - 12) * 64 // 255 - 23
        if size <= max_local:
            return size
        min_local = (self._usable_size - 12) * 32 // 255 - 23
        local = min_local + (size - min_local) % (self._usable_size - 4)
        return local if local <= max_local else min_local

    def _fit_score(self) -> tuple[int, int]:
        """Count the sampled pages that confirm this page size, and those that merely parse.

        Pages also parse under any multiple of their size. But SQLite fills a page from its end, so only the true size
        finds intact cells in the second half.
        """
        pages, confirmed = list(filter(None, map(self.tree_page, self._sample()))), 0
        for page in pages:
            last = max(page.cells, default=0)
            confirmed += last >= self._page_size // 2 and any(self.cells(page._replace(cells=(last,))))
        return confirmed, len(pages)

    def _sample(self) -> set[int]:
        """Return the numbers of the first pages, and of about as many spread evenly over the file."""
        spread = range(1, self.count + 1, max(self.count // _SAMPLE_PAGES, 1))
        return {*range(1, min(self.count, _SAMPLE_PAGES) + 1), *spread}

    def _read_header(self) -> bytes:
        header = self._read(1)[:_HEADER_BYTES]
        # Bytes 21 to 23 are the payload fractions, which are the same in every SQLite file.
        valid = len(header) == _HEADER_BYTES and header.startswith(_MAGIC) and header[21:24] == b"\x40\x20\x20"
        return header if valid else b""

    def _read_raw(self, no: int) -> bytes:
        """Return a page as it is on disk, from the WAL if that has a newer version, or b"" if there is no such page."""
        if not 0 < no <= self.count:
            return b""
        file, offset = (self._wal, self._frames[no]) if no in self._frames else (self._file, (no - 1) * self._page_size)
        file.seek(offset)
        return file.read(self._page_size)

    def _read(self, no: int) -> bytes:
        """Return a page's usable bytes, decrypted if there is a `key`, or b"" if it is missing or not authentic."""
        data = self._read_raw(no)
        if not self.key:
            return data[: self._usable_size]
        if len(data) < self._page_size or (self._mac_key and not self._is_authentic(no, self._mac_key)):
            return b""
        prefix = _MAGIC if no == 1 else b""  # the salt is stored in its place
        cipher = Cipher(algorithms.AES(self.key), modes.CBC(data[self._usable_size : -_MAC_BYTES]))
        return prefix + cipher.decryptor().update(data[len(prefix) : self._usable_size])

    def _find_mac_key(self, key: bytes) -> bytes | None:
        """Derive the HMAC key from the file's salt, with SQLCipher's parameters.

        Return None if it fits no page. The salt is then lost, and pages decrypt but cannot be authenticated.
        """
        salt = bytes(byte ^ 0x3A for byte in self._read_raw(1)[:_SALT_BYTES])
        mac_key = hashlib.pbkdf2_hmac("sha512", key, salt, 2, len(key))
        return mac_key if any(self._is_authentic(no, mac_key) for no in self._sample()) else None

    def _is_authentic(self, no: int, mac_key: bytes) -> bool:
        """Check SQLCipher's HMAC, which covers a page and its number, but not the salt at the start of the file."""
        data = self._read_raw(no)
        message = data[_SALT_BYTES if no == 1 else 0 : -_MAC_BYTES] + no.to_bytes(4, "little")
        return hmac.compare_digest(hmac.digest(mac_key, message, "sha512"), data[-_MAC_BYTES:])


def _wal_index(wal: BinaryIO, size: int) -> tuple[dict[int, int], int]:
    """Return the offset of each page's last committed frame, and the page count at the last commit (§4.1)."""
    wal.seek(0)
    header = wal.read(_WAL_HEADER_BYTES)
    # A WAL whose page size is not the database's `size` is ignored.
    if len(header) < _WAL_HEADER_BYTES or int.from_bytes(header[8:12]) != size:
        return {}, 0
    words = ">II" if header[3] & 1 else "<II"  # the magic number gives the checksum's byte order
    low, high = struct.unpack_from(">II", header, 24)
    committed: dict[int, int] = {}
    pending: dict[int, int] = {}
    count = 0
    while len(frame := wal.read(_FRAME_HEADER_BYTES + size)) == _FRAME_HEADER_BYTES + size:
        for first, second in struct.iter_unpack(words, frame[:8] + frame[_FRAME_HEADER_BYTES:]):
            low = (low + first + high) & 0xFFFFFFFF
            high = (high + second + low) & 0xFFFFFFFF
        no, pages, salts, *checksum = struct.unpack_from(">II8sII", frame)
        # Stop at a frame that is torn, or is left over from before the WAL was last reset.
        if salts != header[16:24] or checksum != [low, high]:
            break
        pending[no] = wal.tell() - size
        if pages:  # only the last frame of a transaction has a page count
            committed.update(pending)
            pending, count = {}, pages
    return committed, count


def _decode_record(payload: bytes, encoding: str) -> list[Any]:
    """Decode the values of a row: a header with each value's serial type, followed by the values (§2.1)."""
    header_end, at = read_varint(payload, 0)
    values, start = [], header_end
    while at < header_end:
        serial, at = read_varint(payload, at)
        size = (serial - 12) // 2 if serial >= 12 else _FIXED_BYTES[serial]
        values.append(_decode_value(serial, payload[start : start + size], encoding))
        start += size
    if start != len(payload) or not values:
        raise ValueError("record does not fill its cell")
    return values


def _decode_value(serial: int, data: bytes, encoding: str) -> Any:
    """Decode a value by its serial type (§2.1).

    0 is NULL, 1 to 6 are integers, 7 is a float, and 8 and 9 are the constants 0 and 1. From 12 on, even types are
    blobs and odd ones are text.
    """
    if serial >= 12 and serial % 2:
        return read_text(data) if encoding == "UTF-8" else data.decode(encoding)
    if serial >= 12:
        return data
    if serial == 7:
        return struct.unpack(">d", data)[0]
    if serial >= 8:
        return serial - 8
    return int.from_bytes(data, signed=True) if serial else None
