"""A simulated disk: a node's files survive crashes, but unsynced writes may not.

Files live in a memory-backed folder if there is one, and are never really synced. Instead, everything written before
the latest `BEGIN` counts as durable, and a crash may lose any part of the WAL after that point. SQLite also syncs the
WAL before a checkpoint, so frames that were copied into the database are durable too.
"""

import os
import shutil
import struct
from dataclasses import dataclass, replace
from pathlib import Path

from sim.chance import Chance

_HEADER = 32
_FRAME_HEADER = 24
_INDEX_HEADER = struct.Struct("=IIIBBHIIII8s")  # SQLite's WAL index header, up to the salts
_CHECKPOINTED_AT = 96  # offset of the number of checkpointed frames in the WAL index


@dataclass(frozen=True, slots=True)
class WalMark:
    """A position in the WAL: its salts and a frame count."""

    salts: bytes
    frames: int
    page_bytes: int

    @property
    def end(self) -> int:
        """The file offset of this position."""
        return _HEADER + self.frames * (_FRAME_HEADER + self.page_bytes)


@dataclass(frozen=True, slots=True)
class Copy:
    """A backup of the database files, taken between transactions."""

    database: bytes
    wal: bytes


class Disk:
    """A node's folder. Each process gets a new path, so that closing the old connection cannot affect it."""

    def __init__(self, folder: Path, database: bytes) -> None:
        self._folder = folder
        self._generation = 0
        self._index: int | None = None
        self._safe: WalMark | None = None
        folder.mkdir(parents=True)
        self._place(Copy(database, b""))

    @property
    def path(self) -> Path:
        """The current database file."""
        return self._folder / f"{self._generation}" / "node.db"

    def opened(self) -> None:
        """Start tracking the WAL of a newly opened database."""
        self._index = os.open(f"{self.path}-shm", os.O_RDONLY)
        self._safe = self._mark()

    def begin(self) -> None:
        """Mark everything written so far as durable."""
        self._safe = self._mark()

    def copy(self) -> Copy:
        """Copy the files. No transaction may be open."""
        wal = self.path.with_name("node.db-wal")
        return Copy(self.path.read_bytes(), wal.read_bytes() if wal.exists() else b"")

    def settled(self) -> Copy:
        """Copy the files, cutting the WAL after its last commit."""
        copy, mark = self.copy(), self._mark()
        return Copy(copy.database, copy.wal[: mark.end] if mark.frames else b"")

    def crash(self, chance: Chance, *, unsure: bool) -> str:
        """Simulate a crash and return the fate of the last commit. `unsure` means that it was not synced yet."""
        copy, safe, now = self.settled(), self._safe, self._mark()
        assert safe is not None
        wal, fate = copy.wal, "kept"
        if unsure and wal:
            start = safe.end if safe.salts == now.salts else _HEADER
            wal, fate = _torn(wal, max(start, replace(now, frames=self._checkpointed()).end), chance)
        if chance.hit(0.3):  # partial frames of an uncommitted transaction
            wal += chance.data(chance.between(1, 200)) if wal else b""
        self._release()
        self._place(Copy(copy.database, wal))
        return fate

    def close(self) -> None:
        """Close the files."""
        self._release()

    def replace(self, copy: Copy) -> None:
        """Replace the database with a copy. No process may have it open."""
        self._release()
        self._place(copy)

    def _mark(self) -> WalMark:
        assert self._index is not None
        head = _INDEX_HEADER.unpack(os.pread(self._index, _INDEX_HEADER.size, 0))
        return WalMark(head[-1], head[6], 65536 if head[5] == 1 else head[5])

    def _checkpointed(self) -> int:
        assert self._index is not None
        return int(struct.unpack("=I", os.pread(self._index, 4, _CHECKPOINTED_AT))[0])

    def _release(self) -> None:
        if self._index is not None:
            os.close(self._index)
        self._index = self._safe = None

    def _place(self, copy: Copy) -> None:
        before = self.path.parent
        self._generation += 1
        self.path.parent.mkdir()
        self.path.write_bytes(copy.database)
        if copy.wal:
            self.path.with_name("node.db-wal").write_bytes(copy.wal)
        shutil.rmtree(before, ignore_errors=True)


def _torn(wal: bytes, start: int, chance: Chance) -> tuple[bytes, str]:
    """Randomly keep, truncate or corrupt the unsynced part of the WAL, which begins at `start`."""
    if start >= len(wal) or chance.hit(0.3):
        return wal, "kept"
    at = chance.between(start, len(wal) - 1)
    if chance.hit(0.5):
        return wal[:at], "cut"
    length = min(chance.between(1, 64), len(wal) - at)
    noise = bytes(byte ^ 0xA5 for byte in wal[at : at + length])
    return wal[:at] + noise + wal[at + length :], "scribbled"
