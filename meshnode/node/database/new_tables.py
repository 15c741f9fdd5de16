"""The one case in which a statement or query waits for the node: a new table whose rows the mesh already has.

An application without `Database.migration` may create a table, and then seed it unless it has rows.
"""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from meshnode.app_files.adoption.embedding import Session, has_events, mesh_name
from meshnode.app_files.sqlite import app_file, schema
from meshnode.errors import MeshError
from meshnode.model.tokens import token_name
from meshnode.runtime.files import FLUSH_S
from meshnode.runtime.storage import Storage
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import pending_rows


def table_names(path: Path) -> set[str]:
    """Return a file's tables, or none if it cannot be read. This blocks."""
    with suppress(MeshError), app_file.open_file(path) as db:
        return set(schema.application_tables(db))
    return set()


class NewTables:
    """Create it on the node's event loop, with the tables that the file has then."""

    def __init__(self, known: set[str], settle: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._known, self._settle = known, settle
        self._checked_version: int | None = None
        self._loop, self._loop_thread = asyncio.get_running_loop(), threading.get_ident()

    def wait_for_rows(self, storage: Storage, session: Session, schema_version: int | None) -> bool:
        """Give the node up to `FLUSH_S` to fill the new tables. Return whether there was anything to wait for."""
        if schema_version == self._checked_version or threading.get_ident() == self._loop_thread:
            return False
        present, must_wait = table_names(session.path), False
        if new := present - self._known:
            with closing(storage.open_reader()) as reader, reader.snapshot() as tx:
                unfilled = new - _filled_tables(tx, session)
                must_wait = any(_has_events(tx, *mesh_name(session.options, name)) for name in unfilled)
        if must_wait:
            with suppress(TimeoutError, CancelledError, RuntimeError):  # the node is busy, or has just been closed
                asyncio.run_coroutine_threadsafe(self._settle(), self._loop).result(FLUSH_S)
        self._known |= present
        self._checked_version = schema_version
        return must_wait


def _filled_tables(tx: Tx, session: Session) -> set[str]:
    """Return the tables that the node has captured, unless a checkout is due."""
    state = session.read_file(tx).state
    # Until the first capture, the state may be that of a file which has been deleted since.
    if not session.is_announced or state.planned or pending_rows.exist(tx, session.file_no):
        return set()
    return set(state.table_names or ())


def _has_events(tx: Tx, schema_name: str, table: str) -> bool:
    sql = "SELECT no FROM meshnode_tables WHERE schema = ? AND name IN (?, ?)"
    numbers = tx.execute(sql, (schema_name, table, token_name(table))).fetchall()
    return any(has_events(tx, no) for (no,) in numbers)
