"""Retry rows that were withheld only because other rows of their table kept causing rollbacks (profile §5).

When triggers abort a job too often with RAISE(ROLLBACK), the job skips the rest of that table. Each step here has the
same rollback limit and settles at least the rows that aborted it, so the work is bounded by the number of rows. After a
restart, all withheld rows are retried.
"""

from __future__ import annotations

from typing import Final

from meshnode.engine.apply.materialize import Materializer
from meshnode.engine.core.context import Context
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import row_states
from meshnode.store.tables.withholding import Cause

ROWS_PER_STEP: Final = 16  # small, so that a rollback wastes little work


def step(context: Context, tx: Tx) -> bool:
    """Retry the next rows. Return whether more may remain."""
    for entry in context.tables.registered(tx):
        destination = context.destination(tx, entry)
        if destination is None:
            continue  # its withheld rows are retried once the table is usable
        keys = row_states.withheld_because(tx, destination.no, Cause.UNTRIED, ROWS_PER_STEP)
        if keys:
            materializer = Materializer(context, tx)
            materializer.retry(entry, destination, keys)
            materializer.write(context.env.wall_ms())
            return True
    context.pending.untried_rows = False
    return False
