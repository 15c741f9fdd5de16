"""Stop SQL that a user wrote when it runs for too long."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from meshnode.errors import UsageError
from meshnode.store.sqlite.database import Tx


@contextmanager
def time_limit(tx: Tx, seconds: float) -> Iterator[None]:
    """Abort the enclosed statements with UsageError once they have run for this long."""
    end, late = time.monotonic() + seconds, False

    def is_late() -> bool:
        nonlocal late
        late = late or time.monotonic() > end
        return late

    def stop() -> None:
        nonlocal late
        late = True
        tx.interrupt()

    # SQLite asks `is_late` after many steps, and a step can be slow. The timer alone would miss later statements.
    timer = threading.Timer(seconds, stop)
    timer.start()
    try:
        with tx.interrupting(is_late):
            yield
    except Exception as error:
        if late:
            raise UsageError(f"the query was stopped at its time limit of {seconds:g} s") from error
        raise
    finally:
        timer.cancel()
        timer.join()
