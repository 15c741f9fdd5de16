"""Detection of writes that would bypass the open transaction of their task."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from meshnode.errors import UsageError


class TransactionScope:
    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any] | None] = set()

    @contextmanager
    def enter(self) -> Iterator[None]:
        self.check_outside()
        task = asyncio.current_task()
        self._tasks.add(task)
        try:
            yield
        finally:
            self._tasks.discard(task)

    def check_outside(self) -> None:
        """Raise UsageError if the current task is inside a transaction."""
        if self._tasks and asyncio.current_task() in self._tasks:
            raise UsageError("cannot write directly inside a transaction; use the object returned by `transaction()`")
