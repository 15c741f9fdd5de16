"""Tell whether a file's own task has read everything that the application has committed."""

import math
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from meshnode.util.file_watch import database_stamp
from meshnode.util.tasks import ChangeNotifier

ANSWER_S = 1.0  # the longest that a status waits for a round
_VISIBLE_S: Final = 1.0  # a commit becomes visible some time after the WAL is written, and nothing shows when


class Readings:
    """Records the rounds of the background task. `on_change` is called when a caller should ask again."""

    def __init__(self, path: Path, on_change: Callable[[], None]) -> None:
        self.requests = 0  # the task runs a round whenever this grows
        self._path = path
        self._on_change = on_change
        self._ended = ChangeNotifier()
        self._answered = 0  # `requests` as of the start of the last round that has ended
        self._is_overdue = False
        self._stamp: object = None  # the file's, at the start of the latest round
        self._stamp_since = math.inf
        self._read_stamp: object = None  # while the file has it, the last round has seen every commit

    def begin(self, stamp: tuple[object, object]) -> Callable[[], None]:
        """Note that a round starts on a file with this stamp. Call the result when it has ended."""
        now, requests = time.monotonic(), self.requests
        if stamp != self._stamp:
            self._stamp, self._stamp_since = stamp, now
        has_wal = stamp[1] is not None
        sees_all = not has_wal or now - self._stamp_since >= _VISIBLE_S

        def end() -> None:
            self._read_stamp = stamp if sees_all else None
            self._answered = requests
            self._ended.notify()
            if self._is_overdue:
                self._is_overdue = False
                self._on_change()

        return end

    async def have_seen_all_commits(self, wake: Callable[[], None]) -> bool:
        """Return whether a round has seen all commits so far. If that is in doubt, wake the task and wait for one."""
        if database_stamp(self._path) == self._read_stamp:
            return True
        self.requests = request = self.requests + 1
        wake()
        await self._ended.until_or_timeout(lambda: self._answered >= request, ANSWER_S)
        self._is_overdue |= self._answered < request
        return self._answered >= request
