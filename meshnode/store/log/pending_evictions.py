"""Stored evictions in progress, which resume after a restart (protocol §5.5).

An eviction removes a table's old events. With `everything`, that includes those that hold current values.
"""

from meshnode.store.sqlite.database import Tx


def start(tx: Tx, table_no: int, *, everything: bool) -> None:
    """Record an eviction. A pending eviction of everything is never narrowed."""
    tx.execute(
        "INSERT INTO meshnode_reclaims VALUES (?, ?) "
        "ON CONFLICT (table_no) DO UPDATE SET everything = max(everything, excluded.everything)",
        (table_no, int(everything)),
    )


def pending(tx: Tx) -> dict[int, bool]:
    """Map each table number with a pending eviction to its `everything` flag."""
    found = tx.execute("SELECT table_no, everything FROM meshnode_reclaims")
    return {table_no: bool(everything) for table_no, everything in found}


def finish(tx: Tx, table_no: int) -> None:
    tx.execute("DELETE FROM meshnode_reclaims WHERE table_no = ?", (table_no,))
