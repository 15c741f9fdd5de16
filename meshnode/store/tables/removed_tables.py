"""Remember which tables the user removed, and the class that each had."""

from __future__ import annotations

from meshnode.model.policy import TableClass
from meshnode.store.sqlite.database import Tx


def mark(tx: Tx, table_no: int, table_class: TableClass | None) -> None:
    """Record that a table of this class was removed. None clears the record."""
    tx.manifest_touched = True
    tx.execute(
        "UPDATE meshnode_tables SET removed_class = ? WHERE no = ?", (table_class and table_class.value, table_no)
    )


def former_class(tx: Tx, table_no: int | None) -> TableClass | None:
    """Return the class that a removed table had, or None if the table is not removed."""
    found = tx.execute("SELECT removed_class FROM meshnode_tables WHERE no = ?", (table_no,)).fetchone()
    return None if found is None or found[0] is None else TableClass(found[0])
