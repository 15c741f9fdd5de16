"""Calls to a drive that may hang, as a network share does when its server is gone.

Such a call cannot be interrupted. So it runs on a daemon thread, which the caller and the process can leave behind.
"""

import errno
import threading
import time
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from meshnode.home.database_file import open_input
from meshnode.home.output_file import OutputFile
from meshnode.util.tasks import start_in_daemon_thread

PATIENCE_S: Final = 10.0
NO_ANSWER: Final = "its drive does not answer"
_THREAD: Final = "meshnode-drive"


class Drive:
    """Runs one call at a time. A slow one, such as flushing a large file, may take as long as it needs."""

    def __init__(self) -> None:
        self._abandoned: Future[Any] = Future()
        self._called_at: float | None = None

    @property
    def is_hung(self) -> bool:
        """Whether a call has taken longer than `PATIENCE_S` so far."""
        called_at = self._called_at
        return called_at is not None and time.monotonic() - called_at > PATIENCE_S

    def call[T](self, work: Callable[..., T], *arguments: object, timeout_s: float | None = None) -> T:
        """Block until `work` returns. Raises TimeoutError after `timeout_s`, or once the drive is abandoned."""
        if self._abandoned.done():
            raise TimeoutError(errno.ETIMEDOUT, NO_ANSWER)
        self._called_at = time.monotonic()
        result = start_in_daemon_thread(partial(work, *arguments), _THREAD)
        wait([result, self._abandoned], timeout_s, FIRST_COMPLETED)
        self._called_at = None
        if not result.done():
            raise TimeoutError(errno.ETIMEDOUT, NO_ANSWER)
        return result.result()

    def clean_up(self, work: Callable[[], None]) -> None:
        """Call `work` like `call`, but if the drive is abandoned, leave it to run whenever the drive allows."""
        if self._abandoned.done():
            start_in_daemon_thread(work, _THREAD)
        else:
            with suppress(TimeoutError):
                self.call(work)

    def abandon(self) -> None:
        """Make the present call and all later ones fail."""
        if not self._abandoned.done():
            self._abandoned.set_result(None)


class DriveOutput(OutputFile):
    """An `OutputFile` that is written through a `Drive`, and replaces any file at its path."""

    def __init__(self, path: Path, drive: Drive) -> None:
        self._drive = drive
        self._turn = threading.Lock()  # an abandoned drive may still be creating the file when it is closed
        self._is_created = self._is_closed = False
        try:
            drive.call(self._create, path)
        except BaseException:
            self.close()
            raise

    def write(self, data: bytes) -> None:
        self._drive.call(super().write, data)

    def commit(self, verify: Callable[[Path], None] = lambda _temporary: None) -> None:
        self._drive.call(super().commit, verify)

    def close(self) -> None:
        self._drive.clean_up(self._discard)

    def _create(self, path: Path) -> None:
        with self._turn:
            if not self._is_closed:
                super().__init__(path, force=True)
                self._is_created = True

    def _discard(self) -> None:
        with self._turn:
            self._is_closed = True
            if self._is_created:
                super().close()


class DriveInput:
    """A file that is read through a `Drive`."""

    def __init__(self, path: Path, drive: Drive) -> None:
        self._drive = drive
        self._file = drive.call(open_input, path)

    def read(self, size: int) -> bytes:
        return self._drive.call(self._file.read, size)

    def seek(self, offset: int) -> int:
        return self._file.seek(offset)

    def tell(self) -> int:
        return self._file.tell()

    def fileno(self) -> int:
        return self._file.fileno()

    def close(self) -> None:
        self._drive.clean_up(self._file.close)


def device_of(folder: Path, drive: Drive) -> int:
    """Return the number of the file system that has the folder. Blocks, and raises OSError if the folder is missing."""
    try:
        return drive.call(folder.stat).st_dev
    except FileNotFoundError as error:
        raise FileNotFoundError(error.errno, "it is missing; plug in its drive, or create it") from error
