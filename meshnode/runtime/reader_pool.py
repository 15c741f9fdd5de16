"""Read-only connections that any thread can borrow, so that a read need not cross to another thread or wait for one."""

import threading
from collections.abc import Callable, Generator
from typing import Final

from meshnode.errors import ClosedError
from meshnode.store.sqlite.database import BUSY_MS, Tx
from meshnode.store.sqlite.reader import Reader

_IDLE_READERS: Final = 8
CACHE_KIB: Final = 8 * 1024  # per connection; SQLite's 2 MiB lose the indexes in a scan of 10,000 rows


class Loan:
    """One read's use of a connection."""

    reader: Reader | None = None
    stopped = False
    signalled: BaseException | None = None  # raised by a signal handler while SQLite was running

    def checks(self) -> Generator[bool]:
        """Tell SQLite, each time that it asks, whether to abort the statement.

        Signal handlers run at that moment, and sqlite3 would discard what they raise, such as KeyboardInterrupt. Only
        a generator can be entered within a `try`.
        """
        try:
            while True:
                yield self.stopped
        except GeneratorExit:
            raise
        except BaseException as error:
            self.signalled = error
            yield True


class ReaderPool:
    """Opens a connection for each concurrent read, and keeps it for the next."""

    def __init__(self, open_reader: Callable[[], Reader]) -> None:
        self._open_reader = open_reader
        self._lock = threading.Lock()
        self._returned = threading.Condition(self._lock)
        self._idle: list[Reader] = []  # the most recent is reused first, because its caches are current
        self._loans: set[Loan] = set()
        self.generation = 0  # counts the times that the database has become another file
        self._closed = False

    def run[T](self, query: Callable[[Tx], T], loan: Loan | None = None) -> T:
        """Run a query over one snapshot, on this thread. Raises ClosedError if the pool closes first."""
        loan, succeeded = loan or Loan(), False
        generation = self.generation
        try:
            with self._lock:
                if self._closed or loan.stopped:
                    raise ClosedError("this node is closed; open it again to use it")
                self._loans.add(loan)
                loan.reader = self._idle.pop() if self._idle else None
            reader = loan.reader = loan.reader or self._open()
            checks = loan.checks()
            next(checks)
            reader.abort_when(checks.__next__)
            with reader.snapshot() as tx:
                result = query(tx)
            succeeded = True
            return result
        except Exception as error:
            if loan.signalled is not None:
                raise loan.signalled from None
            if loan.stopped:
                raise ClosedError("this node was closed during the call") from error
            raise
        finally:
            # After an error, an unfinished statement could keep the connection on an old snapshot.
            self._end(loan, generation if succeeded else None)

    def _open(self) -> Reader:
        reader = self._open_reader()
        with reader.snapshot() as tx:
            tx.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
        return reader

    def _end(self, loan: Loan, generation: int | None) -> None:
        """Keep a loan's connection if it belongs to the current generation, and otherwise close it."""
        with self._lock:
            reader, loan.reader = loan.reader, None
            self._loans.discard(loan)
            if reader is not None and generation == self.generation and len(self._idle) < _IDLE_READERS:
                self._idle.append(reader)
            elif reader is not None:
                reader.close()
            if self._closed:
                self._returned.notify_all()

    def stop(self, loan: Loan) -> None:
        """Abort a read from another thread, even if it has not begun."""
        with self._lock:
            loan.stopped = True
            if loan.reader is not None:
                loan.reader.interrupt()

    def reset(self) -> None:
        """Close every connection, each when its read ends, because the database is now another file."""
        with self._lock:
            self.generation += 1
            while self._idle:
                self._idle.pop().close()

    def close(self) -> None:
        """Abort the reads in progress, and wait until their connections are closed."""
        with self._lock:
            self._closed, loans = True, list(self._loans)
        self.reset()
        for loan in loans:
            self.stop(loan)
        with self._lock:
            self._returned.wait_for(lambda: not self._loans, BUSY_MS / 1000)
