"""Take rows off the queue for signing a page at a time, so that a row costs no statements of its own."""

from collections.abc import Iterator, Mapping
from contextlib import closing
from typing import Any

from meshnode.app_files.adoption.authoring import current_rows
from meshnode.app_files.adoption.authoring.signed_rows import BaseChange
from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow, Role, Unsigned
from meshnode.app_files.adoption.state.shown_parents import ShownParents
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.commits import NotedRow
from meshnode.app_files.sqlite.tables import Reference
from meshnode.store.tables import pending_rows
from meshnode.store.tables.adopted_files import Queue
from meshnode.store.tables.pending_rows import RowId


class SigningPage:
    """The oldest rows of a queue. Their new base rows reach the store with `flush`."""

    def __init__(self, workspace: Workspace, queue: Queue, max_rows: int, max_bytes: int) -> None:
        self.rows: dict[RowId, int] = {}  # with the time of each change
        self.finished: dict[RowId, bool] = {}  # and whether a checkout would leave each as it is
        self._workspace = workspace
        self._bases: dict[RowId, BaseRow | None] = {}
        self._unflushed: dict[int, dict[RowId, BaseRow | None]] = {}  # the stored base of finished rows, by table
        self._load(queue, max_rows, max_bytes)
        parent_claims = (claim for base in self._bases.values() if base for claim in base.parents)
        self.parents = ShownParents(workspace, parent_claims, self._stored_parent)
        self._stored: dict[RowId, StoreRow] = {}  # until the row is finished
        self._without_events: set[RowId] = set()  # new to the store
        self._uncontested: set[RowId] = set()  # no other row wants one of their unique values
        self._without_duplicates: set[int] = set()  # the tables in which none of the rows stands for a hidden one
        for table_no, keys in pending_rows.by_table(self.rows).items():
            self._load_from_store(table_no, keys)

    def _load_from_store(self, table_no: int, keys: list[bytes]) -> None:
        tx, rows = self._workspace.tx, [RowId(table_no, key) for key in keys]
        stored = store_rows.load_all(tx, self._workspace.tables[table_no], keys)
        self._stored.update((RowId(table_no, key), each) for key, each in stored.items())
        self._without_events.update(row for row in rows if row.key not in stored)
        claims = [claim for row in rows if (base := self._bases[row]) for claim in base.claims]
        if not current_rows.any_contested(tx, table_no, claims):
            self._uncontested.update(rows)
        if not any(base_rows.linked_to_any(tx, table_no, [*stored], Role.DUPLICATE, Role.DUPLICATE)):
            self._without_duplicates.add(table_no)

    def _load(self, queue: Queue, max_rows: int, max_bytes: int) -> None:
        """Read the queue's oldest rows and their bases, until either limit is reached."""
        workspace, size = self._workspace, 0
        sql = (
            "SELECT at_ms, table_no, key, row FROM meshnode_unsigned INDEXED BY meshnode_unsigned_order"  # noqa: S608
            " LEFT JOIN meshnode_base USING (table_no, key) WHERE file_no = ? AND queue = ?"
            f" AND table_no IN ({', '.join(map(str, workspace.tables))}) ORDER BY at_ms, seq LIMIT ?"
        )
        with closing(workspace.tx.execute(sql, (workspace.file_no, queue.value, max_rows))) as found:
            for at_ms, table_no, key, packed in found:
                self.rows[RowId(table_no, key)] = at_ms
                self._bases[RowId(table_no, key)] = base = packed and base_rows.read(workspace.tx, packed)
                size += len(packed) + base.size if base else 0
                if size > max_bytes:
                    break

    def base(self, row: RowId) -> BaseRow | None:
        """Return the base of any row.

        Comparing a row with the store's version looks up its parents in the store, so this first flushes if they, or
        the row itself, may be unsaved.
        """
        if row in self._without_events:
            return self._bases[row]
        workspace = self._workspace
        parents = (workspace.parent_table(each).no for each in workspace.tables[row.table_no].app.references)
        if row in self._unflushed.get(row.table_no, ()) or not self._unflushed.keys().isdisjoint(parents):
            self.flush()
        if row not in self._bases:
            self._bases[row] = base_rows.get(workspace.tx, row)
        return self._bases[row]

    def _stored_parent(self, reference: Reference, view: Mapping[str, Any]) -> BaseRow | None:
        if self._workspace.parent_table(reference).no in self._unflushed:
            self.flush()
        return self._workspace.shown_parent(reference, view)

    def changes_to_known_rows(self, table_no: int) -> Iterator[tuple[bytes, Unsigned]]:
        """Yield the key and the captured change of each of a table's rows for which the store has an event."""
        for row, base in self._bases.items():
            if row.table_no == table_no and row not in self._without_events and base and base.unsigned:
                yield row.key, base.unsigned

    def new_rows(self, table_no: int) -> Iterator[BaseRow]:
        """Yield the base of each of a table's rows for which the store has no event."""
        return (base for row in self._without_events if row.table_no == table_no and (base := self._bases[row]))

    def by_noted_row(self) -> dict[NotedRow, RowId]:
        """Return the rows that the file shows, by the table and key under which its notes name them."""
        shown = ((row, self._workspace.tables[row.table_no].app, base) for row, base in self._bases.items())
        return {(app.number, app.key_of(base.file_row)): row for row, app, base in shown if base and not base.hidden}

    def stored(self, row: RowId) -> StoreRow | None:
        """Return the store's version of a row, or None if it has no event."""
        if row in self._without_events:
            return None
        workspace = self._workspace
        return self._stored.get(row) or store_rows.load(workspace.tx, workspace.tables[row.table_no], row.key)

    def duplicates(self, row: RowId) -> list[tuple[bytes, BaseRow]]:
        """Return the hidden rows that a row of the store stands for."""
        if row.table_no in self._without_duplicates and row in self._stored:
            return []
        return base_rows.rows_with(self._workspace.tx, *row, Role.DUPLICATE)

    def finish(self, row: RowId, base: BaseRow | None, *, is_current: bool = False) -> None:
        """Give a signed row its new base, which `flush` stores.

        It needs no checkout if it `is_current` in the file and no other row wants one of its unique values.
        """
        self.finished[row] = is_current and row in self._uncontested
        self._unflushed.setdefault(row.table_no, {})[row] = self._bases[row]  # the old base, which `flush` replaces
        self.parents.follow(row.table_no, self._bases[row], base)
        self._bases[row] = base
        # These were computed before signing, and a key change may finish the row a second time.
        self._stored.pop(row, None)
        self._without_events.discard(row)
        self._uncontested.discard(row)

    def flush(self) -> None:
        """Store the finished rows' bases, take them off the signing queue, and queue those that need a checkout."""
        base_rows.replace_all(self._workspace.tx, self.dequeue())

    def dequeue(self) -> list[BaseChange]:
        """Do what `flush` does, but leave it to the caller to store the bases."""
        tx = self._workspace.tx
        before = {row: base for rows in self._unflushed.values() for row, base in rows.items()}
        self._unflushed.clear()
        tx.executemany("DELETE FROM meshnode_unsigned WHERE table_no = ? AND key = ?", before)
        pending_rows.add(tx, (row for row in before if not self.finished[row]))
        return [(row, base, self._bases[row]) for row, base in before.items()]
