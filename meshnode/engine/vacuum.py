"""Rewriting the database file without changing anything that an application can see."""

from __future__ import annotations

from meshnode.engine.context import Context
from meshnode.store import space


def vacuum(context: Context) -> None:
    """Rewrite the database, preserving rowids. Raises StoreError on failure, with the data unchanged."""
    context.transact(space.pin_rowids)
    try:
        # Let the engine see each schema change separately: several at once make it compare every row (store/catalog).
        context.transact(lambda _tx: None)
        context.db.rewrite()
    finally:
        while context.transact(space.unpin_one):
            pass
