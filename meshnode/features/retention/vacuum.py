"""Rewriting the database file without changing anything that an application can see."""

from __future__ import annotations

from meshnode.engine.core.context import Context
from meshnode.features.retention import space_queries


def vacuum(context: Context) -> None:
    """Rewrite the database, preserving rowids. Raises StoreError on failure, with the data unchanged."""
    context.transact(space_queries.pin_rowids)
    try:
        # Let the engine see each schema change separately: several at once make it compare every row.
        context.transact(lambda _tx: None)
        context.db.rewrite()
    finally:
        while context.transact(space_queries.unpin_one):
            pass
