"""Write the tables of an attached app's database: their definitions, their rows and their change feed."""

from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from meshnode.api.views.apps import ColumnShape, ProjectedChange, TableShape
from meshnode.api.views.common import ChangeView, RowView
from meshnode.codec import cbor
from meshnode.errors import RegistrationError
from meshnode.merge.rows import RowState
from meshnode.store.log import changes
from meshnode.store.log.changes import RowEffect
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry, TableNumbers
from meshnode.store.tables import queries, renames, row_states, search_index, write_guards
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.eligibility import open_replicated_table, table_exists
from meshnode.store.tables.renames import Rename
from meshnode.store.tables.whole_rows import COPIED_INCOMPLETE, COPIED_WHOLE

SCHEMA: Final = "main"  # regardless of the schema on the node

_PLACEHOLDER: Final = b"\0"  # instead of a clock; only its presence matters here
_FORGOTTEN: Final = RowEffect(changes.FORGET, cbor.encode({}), {}, [], b"", 0, 0)
_AT_ONCE: Final = 256  # keys per read


def entry_of(tx: Tx, name: str) -> TableEntry:
    return TableNumbers().entry(tx, SCHEMA, name)


def is_intact(tx: Tx, name: str) -> bool:
    """Return whether the table is still usable; the app may have altered or dropped it."""
    entry = entry_of(tx, name)
    return entry.registered and isinstance(open_replicated_table(tx, entry), ReplicatedTable)


def sync_tables(tx: Tx, known: Mapping[str, TableShape], shapes: Iterable[TableShape]) -> bool:
    """Create, extend or recreate tables to match. Return whether an existing table now needs a snapshot.

    `known` has the definitions that the app's database has now, and `shapes` the node's. Raises RegistrationError if
    the app has its own table of the same name.
    """
    needs_snapshot = False
    for shape in shapes:
        before = known.get(shape.name)
        if before == shape:
            continue
        needs_snapshot = needs_snapshot or before is not None
        aliases = [Rename(*pair) for pair in shape.aliases.items()]
        renames.write(tx, _number_of(tx, shape.name), aliases)
        if before is not None and _keeps_columns(before, shape):
            for old, new in zip(before.columns, shape.columns, strict=False):
                if old.name != new.name:
                    _rename_column(tx, shape.name, old.name, new.name)
            for column in shape.columns[len(before.columns) :]:
                tx.execute(f"ALTER TABLE main.{quote(shape.name)} ADD COLUMN {_declared(column)}")
        else:
            _recreate(tx, shape)
            # Dropping the table also dropped the triggers of its full-text index, if it has one.
            search_index.rebuild(tx, queries.Table(tx, SCHEMA, shape.name).destination)
    return needs_snapshot


def _number_of(tx: Tx, name: str) -> int:
    return TableNumbers().number(tx, entry_of(tx, name))


def _rename_column(tx: Tx, table: str, old: str, new: str) -> None:
    tx.execute(f"ALTER TABLE main.{quote(table)} RENAME COLUMN {quote(old)} TO {quote(new)}")
    row_states.rename_column(tx, _number_of(tx, table), old, new)


def _recreate(tx: Tx, shape: TableShape) -> None:
    """Create an empty table in place of any earlier copy. Raises RegistrationError if the app uses the name."""
    entry = entry_of(tx, shape.name)
    if entry.registered:
        tx.execute(f"DROP TABLE IF EXISTS main.{quote(shape.name)}")
        tx.execute("DELETE FROM meshnode_rows WHERE table_no = ?", (entry.no,))
    elif table_exists(tx, shape.name):
        raise RegistrationError(
            f"the app's database has a table {shape.name!r} of its own with the same name as a replicated table; "
            "rename it or attach another database"
        )
    parts = [*(f"{_declared(each)} NOT NULL" for each in shape.key), *map(_declared, shape.columns)]
    parts.append(f"PRIMARY KEY ({', '.join(quote(each.name) for each in shape.key)})")
    options = ["STRICT"] if shape.strict else []
    if len(shape.key) == 1 and shape.key[0].type == "INTEGER" and not shape.rowid_key:
        options.append("WITHOUT ROWID")  # a rowid key would accept only integers
    tx.execute(f"CREATE TABLE main.{quote(shape.name)} ({', '.join(parts)}) {', '.join(options)}")
    write_guards.add(tx, shape.name)
    numbers = TableNumbers()
    # The keys come from the node, so SQLite never assigns one here.
    numbers.mark_registered(tx, numbers.entry(tx, SCHEMA, shape.name), own_numbers=True)


def _keeps_columns(before: TableShape, now: TableShape) -> bool:
    """Return whether columns were only renamed or appended, so that ALTER TABLE is enough."""
    same = (before.key, before.strict, before.rowid_key) == (now.key, now.strict, now.rowid_key)
    kept = [ColumnShape(name=now.aliases.get(each.name, each.name), type=each.type) for each in before.columns]
    return same and now.columns[: len(kept)] == kept


def _declared(column: ColumnShape) -> str:
    return f"{quote(column.name)} {column.type}"


class IncomingChange(NamedTuple):
    key_bytes: bytes
    change: ChangeView
    row: RowView | None

    @classmethod
    def of(cls, incoming: ProjectedChange) -> IncomingChange:
        return cls(cbor.encode(incoming.change.key), incoming.change, incoming.row)


class Feed:
    """The copy's own change feed: changes from the node, and differences found in snapshots."""

    def __init__(self, tx: Tx) -> None:
        self.is_erasing = False  # a row that a snapshot omits may be a forgotten one
        self._tx = tx
        self._next = meta.read_counter(tx, meta.NEXT_CHANGE)
        self._rows: list[changes.ChangeRow] = []

    def add_incoming(self, table_no: int, incoming: IncomingChange) -> None:
        change = incoming.change
        physical, logical = change.hlc or (0, 0)
        # A purge of revoked events can remove a row without an operation that hides it, such as a delete.
        is_purged = not change.exists and change.op not in changes.HIDES
        effect = RowEffect(
            change.op,
            incoming.key_bytes,
            {name: value for name, value in change.columns.items() if name not in change.cleared},
            change.cleared,
            bytes.fromhex(change.site or ""),
            physical,
            logical,
            change.partial,
            is_purged,
            tuple(change.unmaterialized),
            change.old,
        )
        self.add(table_no, effect)

    def add(self, table_no: int, change: RowEffect) -> None:
        self._rows.append(changes.row(self._next, table_no, change))
        self._next += 1

    def end(self) -> None:
        changes.append(self._tx, self._rows)
        meta.write(self._tx, meta.NEXT_CHANGE, self._next)
        self._rows = []


class Rows:
    def __init__(self, tx: Tx, name: str) -> None:
        self._tx = tx
        self._table = queries.Table(tx, SCHEMA, name)
        destination = self._table.destination
        self._keys = [column.name for column in destination.key]
        self._columns = list(destination.columns)
        names = ", ".join(map(quote, [*self._keys, *self._columns]))
        marks = ", ".join("?" * (len(self._keys) + len(self._columns)))
        updates = ", ".join(f"{quote(each)} = excluded.{quote(each)}" for each in self._columns)
        # Avoid REPLACE: the app's triggers and foreign keys must see an update, not a delete and an insert.
        conflict = f"({', '.join(map(quote, self._keys))}) DO {f'UPDATE SET {updates}' if updates else 'NOTHING'}"
        self._upsert = f"INSERT INTO {destination.quoted} ({names}) VALUES ({marks}) ON CONFLICT {conflict}"  # noqa: S608
        self._delete = f"DELETE FROM {destination.quoted} WHERE {destination.key_condition}"  # noqa: S608

    @property
    def number(self) -> int:
        return self._table.destination.no

    def write(self, incoming: Sequence[IncomingChange]) -> None:
        """Upsert or delete these rows. The last change to each row wins."""
        saved = []
        for key_bytes, change, row in {each.key_bytes: each for each in incoming}.values():
            if not self._table.destination.resolves(change.key):
                continue  # written under an earlier primary key
            values = [change.key[name] for name in self._keys]
            if row is None:
                self._tx.execute(self._delete, values)
                # A state with only a tombstone marks the row as deleted.
                state = RowState(_PLACEHOLDER)
            else:
                self._tx.execute(self._upsert, [*values, *(row.columns.get(name) for name in self._columns)])
                state = _state_of(row)
            saved.append((self.number, key_bytes, state.pack(), None))
        row_states.save(self._tx, saved)

    def write_differences(self, feed: Feed, incoming: Sequence[IncomingChange]) -> None:
        """Write the snapshot rows that differ from the stored ones, and record the differences."""
        incoming = [each for each in incoming if self._table.destination.resolves(each.change.key)]
        states = row_states.load(self._tx, self.number, [each.key_bytes for each in incoming])
        updates = []
        for each in incoming:
            state, _ = states.get(each.key_bytes, (None, None))
            before = None if state is None or not state.exists else self._table.get(each.change.key)
            # A deleted row that the copy has never had is written too, so that it gets a tombstone.
            if state is not None and _same(before, each.row):
                continue
            updates.append(each)
            if each.row is not None:
                feed.add(self.number, _difference(each, before, each.row))
            elif before is not None:
                feed.add(self.number, _removal(each.change.op, before))
        self.write(updates)

    def remove(self, feed: Feed, key_bytes: bytes) -> None:
        """Remove a row that is unknown to the node."""
        key = queries.key_of(key_bytes)
        # A key from an earlier primary key has only a state, and no row in the table.
        before = self._table.get(key) if self._table.destination.resolves(key) else None
        if before is not None:
            self._tx.execute(self._delete, [key[name] for name in self._keys])
            # A delete would store an erased row's key and values again.
            feed.add(self.number, _FORGOTTEN if feed.is_erasing else _removal(changes.DELETE, before))
        row_states.remove(self._tx, self.number, [key_bytes])


class SnapshotPruner:
    """Removes the rows that a snapshot omits. Each table's rows must arrive in key order."""

    def __init__(self) -> None:
        self._table: str | None = None  # the one that the snapshot has reached
        self._after = b""  # its last key so far
        self._done: set[str] = set()  # the finished tables

    def rows(self, tx: Tx, feed: Feed, name: str, rows: Rows, incoming: Sequence[IncomingChange]) -> None:
        if name != self._table:
            self._finish(tx, feed)
            self._table, self._after = name, b""
        self._remove(tx, feed, rows, upto=incoming[-1].key_bytes, incoming={each.key_bytes for each in incoming})

    def end(self, tx: Tx, feed: Feed, tables: Iterable[str]) -> None:
        """Remove all rows of these tables that the finished snapshot did not reach."""
        self._finish(tx, feed)
        for name in tables:
            if name not in self._done:
                self._table, self._after = name, b""
                self._finish(tx, feed)

    def _finish(self, tx: Tx, feed: Feed) -> None:
        if self._table is not None and entry_of(tx, self._table).registered:
            self._remove(tx, feed, Rows(tx, self._table), upto=None, incoming=())
            self._done.add(self._table)
        self._table = None

    def _remove(self, tx: Tx, feed: Feed, rows: Rows, *, upto: bytes | None, incoming: Container[bytes]) -> None:
        """Remove the stored rows that the snapshot has skipped, up to the key `upto` or the end of the table."""
        while page := row_states.keys_after(tx, rows.number, self._after, _AT_ONCE):
            for key in page:
                if upto is not None and key > upto:
                    self._after = upto
                    return
                if key not in incoming:
                    rows.remove(feed, key)
            self._after = page[-1]
        if upto is not None:
            self._after = upto


def _state_of(row: RowView) -> RowState:
    """Build a state that distinguishes written, cleared and unmaterialized columns (SSP/1 §13.6)."""
    # A copy has no clocks. These placeholder ranks only record whether the row was deleted once, and is whole.
    rank = COPIED_INCOMPLETE if row.incomplete else COPIED_WHOLE if row.cleared else _PLACEHOLDER
    written = dict.fromkeys((name for name in row.columns if name not in row.cleared), rank)
    return RowState(COPIED_WHOLE if row.cleared else None, rank, written)


def _same(before: queries.Row | None, row: RowView | None) -> bool:
    """Return whether the copy's row equals the node's, including the types of its values. None is an absent row."""
    if before is None or row is None:
        return before is None and row is None
    same_state = (set(before.cleared), before.incomplete) == (set(row.cleared), row.incomplete)
    return same_state and _with_types(before.columns) == _with_types(row.columns)


def _with_types(columns: Mapping[str, Any]) -> dict[str, tuple[type, Any]]:
    """Pair values with their types, so that 1 and 1.0 differ."""
    return {name: (type(value), value) for name, value in columns.items()}


def _difference(incoming: IncomingChange, before: queries.Row | None, row: RowView) -> RowEffect:
    """Return the change from the row that the copy had to the node's row, without an author or a time.

    A column is `cleared` if a delete has emptied it, and `unmaterialized` if no event has written it. The change lists
    only the columns that have newly become so.
    """
    old = {} if before is None else before.columns
    typed_new, typed_old = _with_types(row.columns), _with_types(old)
    updates = {name for name in typed_new if typed_new[name] != typed_old.get(name)}
    return RowEffect(
        incoming.change.op,
        incoming.key_bytes,
        {name: row.columns[name] for name in row.columns if name in updates and name not in row.cleared},
        [name for name in row.cleared if before is None or name not in before.cleared],
        b"",
        0,
        0,
        incoming.change.partial,
        unmaterialized=tuple(name for name in row.unmaterialized if before is None or name in old),
        old=queries.old_values(old.items(), updates | (old.keys() - row.columns.keys())),
    )


def _removal(op: str, before: queries.Row) -> RowEffect:
    old = queries.old_values(before.columns.items(), frozenset(before.columns))
    return RowEffect(op, before.key_bytes, {}, [], b"", 0, 0, gone=op not in changes.HIDES, old=old)
