"""Read and write the bases of a page of captured rows together, with the same result as one at a time.

What the page is expected to need is loaded in advance, and its writes wait for `flush`. Any other lookup, and any that
one of those writes may have affected, flushes first and asks the store. So what was loaded only ever saves time.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import batched
from typing import Any, Final

from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import DEPENDENTS, BaseRow, Role
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.shown_parents import ShownParents
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference
from meshnode.limits import MIB
from meshnode.store.tables.adopted_files import Queue
from meshnode.store.tables.pending_rows import RowId, by_table

_ROWS: Final = 1024  # these two limit the bases that are loaded at once, and those that wait to be written
_BYTES: Final = 16 * MIB

type _Links = dict[bytes, list[tuple[Role, RowId]]]


class BasePage:
    """The claims are those of one table, but the rows may be of any. Flush before other code reads a base."""

    def __init__(self, workspace: Workspace, table: BoundTable) -> None:
        self._workspace = workspace
        self._tx = workspace.tx
        self._table = table
        self._parents = ShownParents(workspace, (), self._stored_parent)
        self._holders: _Links = {}
        self._dependents: _Links = {}
        self._loaded: dict[RowId, BaseRow | None] = {}
        self._unwritten: dict[RowId, tuple[BaseRow | None, BaseRow]] = {}  # the stored base and the new one
        self._unwritten_size = 0
        self._queued: list[tuple[RowId, Queue, int]] = []

    # --- Loading in advance

    def load_holders(self, claims: Collection[bytes]) -> None:
        self._holders = base_rows.links(self._tx, self._table.no, claims, [Role.HOLDER])
        self.load({row: None for links in self._holders.values() for _, row in links})

    def load_dependents(self, claims: Collection[bytes]) -> None:
        self._dependents = base_rows.links(self._tx, self._table.no, claims, DEPENDENTS)

    def load_parents(self, claims: Iterable[tuple[int, bytes]]) -> None:
        in_other_tables = (each for each in claims if each[0] != self._table.no)
        self._parents = ShownParents(self._workspace, in_other_tables, self._stored_parent)

    def load(self, rows: Iterable[RowId]) -> None:
        """Load as many of these rows' bases as fit in memory."""
        size = 0
        for table_no, keys in by_table(rows).items():
            for key, base in base_rows.stream(self._tx, table_no, keys):
                self._loaded[RowId(table_no, key)] = base
                size += base.size
                if size > _BYTES:
                    return
            for key in keys:
                self._loaded.setdefault(RowId(table_no, key), None)

    def unload(self) -> None:
        """Flush, and drop what was loaded, because other code is about to write bases."""
        self.flush()
        self._holders, self._dependents, self._loaded = {}, {}, {}
        self.load_parents(())

    # --- Reading

    def get(self, row: RowId) -> BaseRow | None:
        if row in self._unwritten:
            return self._unwritten[row][1]
        return self._loaded[row] if row in self._loaded else base_rows.get(self._tx, row)

    def get_each(self, rows: Iterable[RowId]) -> Iterator[tuple[RowId, BaseRow | None]]:
        """Yield the bases of any number of rows."""
        for batch in batched(rows, _ROWS, strict=False):
            self.load(batch)
            for row in batch:
                yield row, self.get(row)
                self._loaded.pop(row, None)

    def holders(self, claim: bytes | None) -> list[tuple[bytes, BaseRow]]:
        """Return the key and base of each shown row that has a claim."""
        if claim not in self._holders:
            self.flush()
            return base_rows.rows_with(self._tx, self._table.no, claim, Role.HOLDER)
        return [(row.key, base) for _, row in self._holders[claim] if (base := self.get(row))]

    def dependents(self, claim: bytes) -> list[tuple[Role, RowId]]:
        """Return the rows that want a unique value or refer to it."""
        if claim in self._dependents:
            return self._dependents[claim]
        self.flush()
        return base_rows.links(self._tx, self._table.no, [claim], DEPENDENTS)[claim]

    def shown_parent(self, reference: Reference, view: Mapping[str, Any]) -> BaseRow | None:
        """Like `ShownParents.find`."""
        return self._parents.find(reference, view)

    def _stored_parent(self, reference: Reference, view: Mapping[str, Any]) -> BaseRow | None:
        self.flush()
        return self._workspace.shown_parent(reference, view)

    # --- Writing

    def replace(self, row: RowId, before: BaseRow | None, after: BaseRow) -> None:
        """Give a row a new base. `before` is the one that it has now."""
        stored = self._unwritten[row][0] if row in self._unwritten else before
        self._unwritten[row] = stored, after
        self._loaded.pop(row, None)
        if before is None or base_rows.indexed_fields(before) != base_rows.indexed_fields(after):
            self._forget_links(before)
            self._forget_links(after)
        self._unwritten_size += after.size
        if len(self._unwritten) > _ROWS or self._unwritten_size > _BYTES:
            self.flush()

    def _forget_links(self, base: BaseRow | None) -> None:
        """Drop the loaded links of the claims under which a base is indexed."""
        if base is None:
            return
        for claim in base.claims:
            (self._dependents if base.hidden else self._holders).pop(claim, None)
        for claim in base.aliases:
            self._dependents.pop(claim, None)
        for table_no, claim in base.parents:
            if table_no == self._table.no:
                self._dependents.pop(claim, None)

    def enqueue(self, row: RowId, at_ms: int) -> None:
        """Queue a row for signing, with the time of its change."""
        self._queued.append((row, Queue.WRITTEN, at_ms))

    def flush(self) -> None:
        if self._unwritten:
            base_rows.replace_all(self._tx, ((row, *bases) for row, bases in self._unwritten.items()))
        if self._queued:
            self._workspace.enqueue_all(self._queued)
        for row in self._unwritten:  # it may have been loaded again since it was replaced
            self._loaded.pop(row, None)
        self._unwritten, self._unwritten_size, self._queued = {}, 0, []
