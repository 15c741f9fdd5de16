"""Write merged rows to a replicated table, so that a rejected row does not affect the others (protocol §5).

A row that the table rejects is withheld: it is removed from the table, keeps its state, and is retried at its next
write. Statements use OR ABORT to override the ON CONFLICT clauses of the table and its triggers, so a failed statement
undoes only itself. A trigger's RAISE can break that rule, so tables with triggers are written one row at a time inside
a savepoint.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import chain
from operator import length_hint
from types import ModuleType
from typing import Any, Final

import msgspec

from meshnode.errors import StoreError
from meshnode.merge.rows import RowMerge, RowState
from meshnode.model.blobs import LargeValue
from meshnode.model.event import Cell, Event
from meshnode.model.hlc import Rank
from meshnode.store.blobs import large_values
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.store.tables.affinity import Affinity
from meshnode.store.tables.conversion import convert, convert_rows
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.value_lookup import lookup_values
from meshnode.store.tables.withholding import Cause

type Parameters = tuple[Any, ...]
type Barred = Mapping[tuple[int, bytes | None], int]
"""How often each (table, row version) has rolled back this job's transaction. None stands for every row."""

# SQLite result codes caused by a statement or its values, rather than by the database or the disk.
_ROW_LEVEL: Final = frozenset({1, 18, 19, 20, 23, 25})  # ERROR, TOOBIG, CONSTRAINT, MISMATCH, AUTH, RANGE
_ROW_CLASSES: Final = frozenset({"IntegrityError", "DataError"})
_DATABASE_WORDS: Final = ("locked", "disk", "full", "unable to open", "readonly", "interrupted", "malformed", "memory")
REASON_CHARACTERS: Final = 300
_ROLLED_BACK: Final = "a trigger rolled back the whole batch"


class TransactionLostError(StoreError):
    """A trigger's RAISE(ROLLBACK) ended the transaction, which must be retried without this row."""

    def __init__(self, table_no: int, row: bytes, error: Exception) -> None:
        super().__init__(f"an application trigger rolled back the whole batch: {error}")
        self.table_no = table_no
        self.row = row


class MergedRow(msgspec.Struct, gc=False):
    """A merged row in a batch, and the outcome of writing it."""

    key_bytes: bytes
    key: Parameters  # key values, in primary key order
    merge: RowMerge
    reason_before: str | None = None  # why it was withheld
    reason: str | None = None  # why it is withheld now
    recalled: Mapping[str, Cell] = {}  # earlier values that had to be read from the log
    lost: tuple[str, ...] = ()  # columns whose winning event was needed but is no longer in the log

    @property
    def version(self) -> bytes:
        """This version of the row. A trigger that rejected it may accept a later version in the same job."""
        return self.key_bytes + self.merge.state.pack()

    @property
    def shown(self) -> bool:
        """Whether the row was visible before this batch."""
        return self.merge.existed and self.reason_before is None


class Upsert(msgspec.Struct, gc=False):
    """An event that wins all of its cells in a row."""

    key_bytes: bytes
    key: Parameters
    rank: Rank
    event: Event
    before: RowState | None  # None for a new row


class TableWriter:
    def __init__(
        self,
        tx: Tx,
        sqlite: ModuleType,
        destination: ReplicatedTable,
        sites: SiteNumbers,
        barred: Barred,
    ) -> None:
        self._tx = tx
        self._error: type[Exception] = sqlite.Error
        self._table = destination
        self._sites = sites
        self._barred = barred
        self._where = destination.key_condition

    def write(self, writes: Sequence[MergedRow]) -> None:
        """Apply the deletes, updates and inserts. Raises only if the database fails or the transaction is lost."""
        inserts: list[MergedRow] = []
        deletes: list[MergedRow] = []
        updates: dict[tuple[str, ...], list[tuple[MergedRow, Parameters]]] = {}
        for write in writes:
            merge = write.merge
            if self._barred and self._withhold_if_barred(write):
                continue
            if not merge.state.exists:
                # A new delete, or a withheld row, whose old values a trigger may have kept in the table.
                if merge.tombstone_moved or write.reason_before is not None:
                    deletes.append(write)
            elif not write.shown:  # new, or deleted or withheld until now
                inserts.append(write)
            elif merge.changed:
                names, values = self._assignments(merge)
                if names:
                    updates.setdefault(names, []).append((write, values + write.key))
        self._delete(deletes)
        for names, group in updates.items():
            inserts.extend(self._update(names, group))
        self._insert(inserts)

    def write_uniform(self, names: tuple[str, ...], upserts: Sequence[Upsert]) -> bool:
        """Write the same columns of each row, in a table without triggers. Return whether every row was written.

        If one is refused or missing, call `write` for all of them. Writing a row twice does no harm.
        """
        left_out = tuple(name for name in self._table.shows_defaults if name not in names)
        inserted = [name for name in self._table.columns if name not in left_out]
        updates = [(*(each.event.columns or {}).values(), *each.key) for each in upserts if each.before]
        inserts = [(*each.key, *map((each.event.columns or {}).get, inserted)) for each in upserts if not each.before]
        updates = convert_rows(updates, self._affinities(names))
        inserts = convert_rows(inserts, [Affinity.BLOB] * len(self._table.key) + self._affinities(inserted))
        try:
            return all(
                self._tx.executemany(sql, rows).rowcount == len(rows)
                for sql, rows in ((self._update_sql(names), updates), (self._insert_sql(left_out), inserts))
                if rows
            )
        except self._error as error:
            if not is_row_level(error):
                raise
            return False

    def _withhold_if_barred(self, write: MergedRow) -> bool:
        """Withhold a row whose trigger rolled back an earlier attempt at this job. Return whether it was withheld.

        If removing the row caused a second rollback, its old values stay. After too many rollbacks, the table's other
        rows in the batch are withheld too, until they can be retried.
        """
        row_rollbacks = self._barred.get((self._table.no, write.version), 0)
        table_rollbacks = self._barred.get((self._table.no, None), 0)
        if not row_rollbacks and not table_rollbacks:
            return False
        write.reason = _ROLLED_BACK if row_rollbacks else Cause.UNTRIED.value
        if row_rollbacks < 2 and table_rollbacks < 2:
            self._remove_withheld(write)
        elif self._row_exists(write):
            write.reason += "; its old values stay"
        return True

    # --- building statements

    def _affinities(self, names: Iterable[str]) -> list[Affinity]:
        return [self._table.columns[name].affinity for name in names]

    def _cells(self, names: Collection[str], values: Mapping[str, Cell]) -> Parameters:
        """Return the parameters for these columns. A missing value is null."""
        return tuple(map(convert, map(values.get, names), self._affinities(names), strict=False))

    def _assignments(self, merge: RowMerge) -> tuple[tuple[str, ...], Parameters]:
        """Return the columns and values for an UPDATE. A newly merged delete nulls each column not written after it."""
        values = merge.values
        if not merge.tombstone_moved:
            return tuple(values), self._cells(values, values)
        # The state names only the columns written after the delete. `values` has those that this batch wrote.
        ranked = merge.state.columns
        names = tuple(name for name in self._table.columns if name in values or name not in ranked)
        return names, self._cells(names, values)

    def _full_row(self, write: MergedRow) -> tuple[tuple[str, ...], Parameters]:
        """Return the columns to leave at their default in an INSERT, and the values of all others."""
        state, values = write.merge.state, write.merge.values
        if missing := state.columns.keys() - values:  # written before this batch, and not in SQL now
            write.recalled = lookup_values(self._tx, self._sites, {name: state.columns[name] for name in missing})
            values = {**values, **write.recalled}
            write.lost = tuple(sorted(missing - values.keys()))
        columns = self._table.columns
        # A NOT NULL column that was never written takes its default. After a delete it is cleared, and so null.
        if not self._table.shows_defaults or state.tombstone is not None:
            return (), write.key + self._cells(columns, values)
        left_out = tuple(name for name in self._table.shows_defaults if name not in state.columns)
        return left_out, write.key + self._cells([name for name in columns if name not in left_out], values)

    def _insert_sql(self, left_out: tuple[str, ...]) -> str:
        """Return an upsert of a whole row, in which the columns `left_out` take their defaults."""
        key = [quote(column.name) for column in self._table.key]
        others = [quote(name) for name in self._table.columns]
        names = key + [quote(name) for name in self._table.columns if name not in left_out]
        places = ["?"] * len(names)
        for column in (self._table.columns[name] for name in left_out):
            if column.affinity is Affinity.TEXT and (column.default or "").startswith("'"):  # see `convert_default`
                names.append(quote(column.name))
                places.append(f"({column.default})")
        update = f"UPDATE SET {', '.join(f'{name} = excluded.{name}' for name in others)}" if others else "NOTHING"
        return (
            f"INSERT OR ABORT INTO {self._table.quoted} ({', '.join(names)}) "  # noqa: S608
            f"VALUES ({', '.join(places)}) ON CONFLICT ({', '.join(key)}) DO {update}"
        )

    def _update_sql(self, names: tuple[str, ...]) -> str:
        assignments = ", ".join(f"{quote(name)} = ?" for name in names)
        return f"UPDATE OR ABORT {self._table.quoted} SET {assignments} WHERE {self._where}"  # noqa: S608

    # --- running statements

    def _insert(self, writes: Sequence[MergedRow]) -> None:
        """Write whole rows, with one statement for all that omit the same columns."""
        groups: dict[tuple[str, ...], list[tuple[MergedRow, Parameters]]] = {}
        for write in writes:
            left_out, values = self._full_row(write)
            groups.setdefault(left_out, []).append((write, values))
        for left_out, group in groups.items():
            unaffected = self._run(self._insert_sql(left_out), group)
            for write in unaffected if self._table.has_triggers else ():
                # In a table that has only key columns, inserting an existing row changes nothing either.
                if self._table.columns or not self._row_exists(write):
                    write.reason = "a trigger ignored the row"
        for write in writes:
            # The table refused the new version, and must not go on showing an old one.
            if write.reason is not None and (write.reason_before is not None or write.merge.existed):
                self._remove_withheld(write)

    def _update(self, names: tuple[str, ...], group: Sequence[tuple[MergedRow, Parameters]]) -> list[MergedRow]:
        """Update rows. Return those that the application had deleted, which must be inserted in full."""
        missing_rows = []
        for write in self._run(self._update_sql(names), group):
            if not self._row_exists(write):
                missing_rows.append(write)
            elif self._table.has_triggers:
                write.reason = "a trigger ignored the write"
        for write, _ in group:
            if write.reason is not None:  # the table refused the new version, and must not go on showing the old one
                self._remove_withheld(write)
        return missing_rows

    def _delete(self, writes: Sequence[MergedRow]) -> None:
        """Delete rows, and set `reason` on those that the table keeps. RAISE(IGNORE) does that without an error."""
        if not writes:
            return
        sql = f"DELETE FROM {self._table.quoted} WHERE {self._where}"  # noqa: S608
        self._run(sql, [(write, write.key) for write in writes])
        if self._table.has_triggers:
            for write in writes:
                if write.reason is None and self._row_exists(write):
                    write.reason = "a trigger keeps the deleted row"

    def _remove_withheld(self, write: MergedRow) -> None:
        if not self._row_exists(write):
            return
        reason = write.reason
        write.reason = None  # `_run_each` sets it if a trigger refuses the delete too
        self._run_each(f"DELETE FROM {self._table.quoted} WHERE {self._where}", [(write, write.key)])  # noqa: S608
        if write.reason is None and self._row_exists(write):  # RAISE(IGNORE) gives no error
            write.reason = "a trigger ignored the delete"
        write.reason = reason if write.reason is None else f"{reason}; its old values stay: {write.reason}"

    def _row_exists(self, write: MergedRow) -> bool:
        found = self._tx.execute(f"SELECT 1 FROM {self._table.quoted} WHERE {self._where}", write.key)  # noqa: S608
        return found.fetchone() is not None

    def _run(self, sql: str, group: Sequence[tuple[MergedRow, Parameters]]) -> list[MergedRow]:
        """Run `sql` for each row. Return the rows that were not rejected but may not have been affected."""
        # Triggers need a savepoint per row, and large values are loaded for one row at a time.
        singly = self._table.has_triggers or LargeValue in map(type, chain.from_iterable(row for _, row in group))
        return self._run_each(sql, group) if singly else self._run_many(sql, group)

    def _run_many(self, sql: str, group: Sequence[tuple[MergedRow, Parameters]]) -> list[MergedRow]:
        """Use `executemany` for speed, resuming after each rejected row.

        It reports only a total, so if that falls short, all rows that were not rejected are returned as possibly
        unaffected.
        """
        changed = consumed = 0
        remaining = iter([values for _, values in group])
        while consumed < len(group):
            try:
                changed += self._tx.executemany(sql, remaining).rowcount
                break
            except self._error as error:
                before = consumed
                consumed = len(group) - length_hint(remaining)
                if consumed == before:  # the statement itself failed, before it took a row
                    for write, _ in group[before:]:
                        self._withhold(write, error)
                    break
                failed, _ = group[consumed - 1]
                self._withhold(failed, error)
        return [] if changed == len(group) else [write for write, _ in group if write.reason is None]

    def _run_each(self, sql: str, group: Sequence[tuple[MergedRow, Parameters]]) -> list[MergedRow]:
        """Use one savepoint per row, so that a rejection also undoes the triggers' side effects.

        Returns the rows that the statement did not affect. Large values are loaded here, so that only one row's are in
        memory at a time. A row is withheld if the content of one is missing.
        """
        unaffected = []
        for write, values in group:
            if LargeValue in map(type, values):
                values = tuple(large_values.load(self._tx, each) for each in values)
                if LargeValue in map(type, values):
                    write.reason = Cause.NO_CONTENT.value
                    continue
            try:
                with self._tx.savepoint():
                    if self._tx.execute(sql, values).rowcount == 0:
                        unaffected.append(write)
            except self._error as error:
                self._withhold(write, error)
        return unaffected

    def _withhold(self, write: MergedRow, error: Exception) -> None:
        """Withhold the row, or re-raise an error that the row did not cause."""
        if not is_row_level(error):
            raise error
        if not self._tx.active:  # a trigger ran RAISE(ROLLBACK)
            raise TransactionLostError(self._table.no, write.version, error) from error
        write.reason = str(error)[:REASON_CHARACTERS]


def is_row_level(error: Exception) -> bool:
    """Return whether the error was caused by the statement or its values, rather than by the database."""
    code = getattr(error, "sqlite_errorcode", None)
    if code is not None:
        return code & 0xFF in _ROW_LEVEL
    # The DB-API module has no result codes, so fall back on the exception class and SQLite's message.
    kind, words = type(error).__name__, str(error).lower()
    return kind in _ROW_CLASSES or (kind == "OperationalError" and not any(word in words for word in _DATABASE_WORDS))
