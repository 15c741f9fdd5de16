"""Detect saves of a file by polling. A change is reported once two consecutive polls agree."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
from blake3 import blake3

from meshnode.limits import CONFIG_BYTES
from meshnode.util.private_files import open_file

LOOK_S = 2.0  # polling interval


class Fingerprint(msgspec.Struct, frozen=True):
    """A file's fingerprint. It detects saves in place, by rename, and within one timestamp tick."""

    device: int
    inode: int
    size: int
    digest: bytes


class Debouncer:
    """Reports each version of a file once, after it has stopped changing."""

    __slots__ = ("_previous", "_reported")

    def __init__(self) -> None:
        self._reported: Fingerprint | str = "never"
        self._previous: Fingerprint | str = "never"

    def should_report(self, stamp: Fingerprint | str) -> bool:
        """Record a poll. Return True, once per version, when the file's `stamp` is the same as at the previous poll."""
        is_stable = stamp == self._previous
        self._previous = stamp
        if not is_stable or stamp == self._reported:
            return False
        self._reported = stamp
        return True

    def report_again(self) -> None:
        """Report the current version again on the next poll."""
        self._reported = "never"


def stamp_of(path: Path) -> Fingerprint | str:
    """Return the file's fingerprint, or the error text if it cannot be read."""
    try:
        with open_file(path) as file:
            status = os.fstat(file.fileno())
            return Fingerprint(
                status.st_dev, status.st_ino, status.st_size, blake3(file.read(CONFIG_BYTES + 1)).digest()
            )
    except OSError as error:
        return str(error)


async def watch_file(path: Path, settled: Callable[[], Awaitable[bool]], *, look_s: float = LOOK_S) -> None:
    """Call `settled` at the start and after every save, until cancelled. Retry if it returns False.

    The file is read in a thread, so a hung disk does not block the event loop.
    """
    debouncer = Debouncer()
    while True:
        if debouncer.should_report(await asyncio.to_thread(stamp_of, path)) and not await settled():
            debouncer.report_again()
        await asyncio.sleep(look_s)
