"""Keep track of the ordinary tables that have rows and cannot sync, although nobody chose to leave them out."""

import sqlite3

from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import ledgers, schema
from meshnode.store.tables.adopted_files import FileOptions, FileState
from meshnode.store.tables.definition import quote


def follow(session: Session, db: sqlite3.Connection) -> None:
    """Look into each such table, because writes to it leave no notes."""
    if session.options.declared is not None:  # a program is warned of each, even while it is empty
        return
    unchosen = [name for name in session.state.local if not _is_meant_to_be_local(name, session.options)]
    tables = set(schema.application_tables(db)) if unchosen else set()
    unreadable = schema.unreadable_tables(db) if unchosen else {}
    unsyncable = sorted(name for name in unchosen if name in unreadable or (name in tables and _has_rows(db, name)))

    def record(_workspace: Workspace, state: FileState) -> None:
        state.unsyncable = unsyncable

    if unsyncable != session.state.unsyncable:
        session.update(record)


def _is_meant_to_be_local(name: str, options: FileOptions) -> bool:
    is_unnamed = not options.whole and name not in options.tables  # the user has named the tables that sync
    is_of_a_tool = ledgers.is_tool_table(name, options) or ledgers.is_scratch(name)
    return is_unnamed or is_of_a_tool or options.profile.is_local(name)


def _has_rows(db: sqlite3.Connection, table: str) -> bool:
    # An index may need a collation that only the application has.
    return bool(db.execute(f"SELECT 1 FROM main.{quote(table)} NOT INDEXED LIMIT 1").fetchall())  # noqa: S608
