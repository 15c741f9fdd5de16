"""Decide which cells an import writes.

An export has the winners of open conflicts, and an adopted table's also has hidden rows and unconverted values. Writing
those again would pass for a user's choice, so in such a table only the cells that differ from the export are written.
"""

from collections.abc import Sequence

from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import may_write, require_table
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import pending_rows
from meshnode.tables.typed.reinserts import marking_inserts


def changes_to_import(context: Context, tx: Tx, changes: Sequence[LocalChange]) -> list[LocalChange]:
    """Return the changes to sign for the imported rows of one table."""
    entry, table = require_table(context, tx, changes[0].schema, changes[0].table)
    try:
        is_adopted = pending_rows.is_adopted_anywhere(tx, entry)
    except CorruptStateError:  # a damaged definition must not stop writes to a table that no file here has
        is_adopted = False
    skips_unchanged = is_adopted or bool(conflict_store.page(tx, table_no=table.no, everything=False, limit=1))
    # A device that may not write is told so, whatever the rows are.
    if skips_unchanged and may_write(context):
        from meshnode.review.history.table_history import TableHistory  # slow to import
        from meshnode.review.table_files.adopted_rows import AdoptedRows

        changes = list(AdoptedRows(TableHistory(tx, entry.text, context.membership)).without_unchanged(changes))
    return list(marking_inserts(context, tx, changes)) if changes else []
