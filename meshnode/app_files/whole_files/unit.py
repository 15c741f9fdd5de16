"""What the steps of a round share: the unit's state, and threads that report progress and can be cancelled."""

import asyncio
from collections.abc import Callable
from contextlib import closing

from meshnode.app_files.whole_files import state
from meshnode.app_files.whole_files.pages import Progress
from meshnode.app_files.whole_files.state import FileState
from meshnode.errors import ClosedError
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import CLOSED_MESSAGE
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.whole_files import WholeFile
from meshnode.util.tasks import start_in_thread


class Unit:
    def __init__(self, runtime: Runtime, file: WholeFile) -> None:
        self.runtime = runtime
        self.file = file
        self.paths = file.paths(runtime.home.path)
        self.state = FileState()  # as the store has it; valid during a round
        self.phase, self.done, self.total = "", 0, 0
        self._is_cancelled = False

    async def save(self, changed: FileState) -> None:
        if changed != self.state:
            await self.runtime.storage.transact(lambda _context, tx: state.save(tx, self.file, changed))
            self.state = changed

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        """Run blocking work. If the caller is cancelled, the work fails at its next report of progress."""
        self._is_cancelled = False
        running = start_in_thread(work)
        try:
            await asyncio.wait({running})
        except asyncio.CancelledError:
            self._is_cancelled = True
            await asyncio.gather(running, return_exceptions=True)
            raise
        return running.result()

    async def read_in_thread[T](self, query: Callable[[Tx], T]) -> T:
        def read() -> T:
            with closing(self.runtime.storage.open_reader()) as reader, reader.snapshot() as tx:
                return query(tx)

        return await self.in_thread(read)

    def progress(self, phase: str) -> Progress:
        def report(done: int, total: int) -> None:
            if self._is_cancelled:
                raise ClosedError(CLOSED_MESSAGE)
            self.phase, self.done, self.total = phase, done, total

        return report
