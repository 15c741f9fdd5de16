"""Merge adopted files whose rows SQLite numbered.

Two files that were used apart give the same ids to unrelated rows. Such tables are not signed again from the store.
They go through first contact, as with `adopt --existing merge`, which gives colliding rows new ids.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from meshnode.engine.core.context import Context
from meshnode.errors import UsageError
from meshnode.features.adoption.file.schema import suspected_references
from meshnode.features.adoption.session import Session
from meshnode.features.adoption.sync import bindings
from meshnode.features.adoption.sync.bindings import BoundTable, Scan
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files
from meshnode.store.tables.adopted_files import Existing
from meshnode.store.tables.definition import quote


def tables_with_ids(sessions: Sequence[Session]) -> set[int]:
    """Return the numbers of the tables that SQLite numbers, and of those that may refer to them."""
    found: set[int] = set()
    for session in sessions:
        parents = [table for table in session.tables if table.token is not None]
        while parents:
            found.update(table.no for table in parents)
            children = {name for parent in parents for name in _children(session, parent)}
            parents = [table for table in session.tables if table.app.name in children and table.no not in found]
    return found


def check_no_open_conflicts(context: Context, tx: Tx, table_nos: Collection[int]) -> None:
    """Raise UsageError if one of these tables has a conflict, whose other side the file does not hold."""
    sql = (
        "SELECT table_no FROM meshnode_conflicts WHERE status = 'open'"
        " UNION SELECT table_no FROM meshnode_file_conflicts WHERE status = 'open'"
    )
    for (number,) in tx.execute(sql).fetchall():
        if number in table_nos:
            raise UsageError(
                f"the adopted table {context.tables.numbered(tx, number).text!r} has unresolved conflicts, which a "
                "merge would discard: resolve or acknowledge them first (`meshnode conflicts`)"
            )


def start_over(context: Context, tx: Tx, table_nos: Collection[int]) -> None:
    """Empty these tables in the store, and have their files matched with the new mesh once it has been received."""
    check_no_open_conflicts(context, tx, table_nos)
    for file in adopted_files.read_all(tx):
        numbers = [number for number in bindings.read_bindings(tx, file.no) if number in table_nos]
        for number in numbers:
            bindings.clear_base(tx, number)
            bindings.set_scan(tx, file.no, Scan.MATCH, only=number)
            tx.execute(f"DELETE FROM main.{quote(context.tables.numbered(tx, number).text)}")  # noqa: S608
            for name in ("log", "rows", "pending", "conflicts", "file_conflicts"):
                tx.execute(f"DELETE FROM meshnode_{name} WHERE table_no = ?", (number,))  # noqa: S608
        if numbers:
            state = file.state
            state.existing, state.awaits_peer, state.modified_ms = Existing.MERGE, True, context.env.wall_ms()
            adopted_files.save_state(tx, file.no, state)


def _children(session: Session, parent: BoundTable) -> set[str]:
    tables = [each.app for each in session.tables]
    declared = {table.name for table in tables if any(each.parent == parent.app.name for each in table.references)}
    return declared | {table.name for table, _ in suspected_references(tables, parent.app, session.options.references)}
