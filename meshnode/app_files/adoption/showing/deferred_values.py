"""Keep the large values of a checkout's rows out of memory, because one changeset may have any number of rows.

A *deferred* value is a `StoredValue` in place of a cell that has no part in which rows are shown. It compares like its
content, and is read only when a statement binds it. Code that puts a cell into an event or a conflict calls `loaded`.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Values
from meshnode.limits import MIB
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.stored_bases import Content, StoredValue, digest_of
from meshnode.store.tables import base_values
from meshnode.store.tables.pending_rows import RowId

_HELD_BYTES: Final = 2 * MIB  # the values that stay in memory, which spares most checkouts a call into the store


class DeferredValues:
    """Those of one plan. Only the job that makes it can read them, and after its commit the file's thread."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._held: dict[bytes, Content] = {}
        self._room = _HELD_BYTES
        self._tx: Tx | None = None

    @contextmanager
    def planning(self, tx: Tx) -> Iterator[None]:
        """Read the values in the transaction that makes the plan."""
        self._tx = tx
        try:
            yield
        finally:
            self._tx = None

    def in_table(self, workspace: Workspace, table_no: int) -> Callable[[bytes, Values], None]:
        """Return a function that takes a row's key and cells, and replaces the large ones by deferred values."""
        binding = workspace.bindings[table_no]
        columns = frozenset(binding.independent).difference(binding.roots)

        def defer(key: bytes, cells: Values) -> None:
            for name, value in cells.items():
                if type(value) is int or value is None:  # most cells
                    continue
                if type(value) is StoredValue:
                    cells[name] = StoredValue(value.digest, self._read) if name in columns else self._read(value.digest)
                elif name in columns and base_values.is_large(value):
                    cells[name] = self._add(workspace, RowId(table_no, key), value)

        return defer

    def _add(self, workspace: Workspace, row: RowId, content: Any) -> StoredValue:
        digest = digest_of(content)
        base_values.add(workspace.tx, row, digest, content)
        if len(content) <= self._room:
            self._held[digest] = content
            self._room -= len(content)
        return StoredValue(digest, self._read)

    def _read(self, digest: bytes) -> Content:
        if digest not in self._held:  # rows are mostly written in the order in which they were planned
            read = partial(base_values.read_ahead, digest=digest, size=_HELD_BYTES)
            self._held = read(self._tx) if self._tx else self._session.run(lambda workspace: read(workspace.tx))
        return self._held[digest]
