"""Rewriting the database file without changing anything that an application can see."""

from __future__ import annotations

from collections.abc import Callable

from meshnode.features.retention import space_queries
from meshnode.store.sqlite.database import Database, Tx


def vacuum(database: Database, transact: Callable[[Callable[[Tx], object]], object]) -> None:
    """Rewrite the database, preserving rowids. Raises StoreError on failure, with the data unchanged.

    `transact` runs a function in a transaction and returns its result. For a node, it must be the engine's.
    """
    transact(space_queries.pin_rowids)
    try:
        # Let the engine see each schema change separately: several at once make it compare every row.
        transact(lambda _tx: None)
        database.rewrite()
    finally:
        while transact(space_queries.unpin_one):
            pass
