"""Read-only queries for rows, digests, changes, notices and tables (protocol §5).

An unmaterialized column is omitted, whatever its SQL cell holds. A cleared column is null (SSP/1 §13.6). Deleted and
withheld rows are not live.
"""

import math
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from copy import copy
from operator import length_hint
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256
from meshnode.errors import NotFoundError, UsageError
from meshnode.limits import KIB
from meshnode.merge.rows import RowState
from meshnode.model.blobs import LargeValue
from meshnode.model.event import KeyValue
from meshnode.model.tokens import is_internal
from meshnode.store.blobs import large_values
from meshnode.store.log import changes
from meshnode.store.log import event_counts as log_event_counts
from meshnode.store.log.changes import OLD_BYTES, RowEffect
from meshnode.store.sqlite.database import Tx, UnreadableText
from meshnode.store.sqlite.id_maps import SiteNumbers, TableEntry, TableNumbers
from meshnode.store.tables import file_rows, row_states
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.store.tables.key_sql import KeySql
from meshnode.store.tables.row_states import read_state
from meshnode.store.tables.token_keys import complete_key, is_plain_key, rows_with_key
from meshnode.store.tables.value_lookup import lookup_values
from meshnode.store.tables.whole_rows import WholeRows

_PAGE: Final = 1000
_PAGE_BYTES: Final = 64 * KIB
ROWS_COUNTED: Final = 10_000  # limit across all tables, because counting rows needs a scan

NOTHING: Final[frozenset[str]] = frozenset()
_SIZED: Final = frozenset({str, bytes, UnreadableText})
_PLAIN_TYPES: Final = frozenset({str, int, type(None)})


class Row(NamedTuple):
    key: dict[str, Any]
    columns: dict[str, Any]  # written values, and None for cleared columns
    key_bytes: bytes
    cleared: list[str]  # columns that a delete cleared
    unmaterialized: list[str]  # columns that were never written
    incomplete: bool = False  # only the remainder that an edit left of a deleted row

    def as_in_file(self, versions: Mapping[bytes, Mapping[str, Any]]) -> Row:
        """Return the row as an adopted file shows it, given the file's `last_valid_versions`."""
        if (values := versions.get(self.key_bytes)) is None:
            return self
        names = (*self.columns, *self.unmaterialized)
        shown = {name: presentable(values[name]) for name in names if name in values}
        return Row(self.key, shown, self.key_bytes, [], [name for name in names if name not in shown])


class StoredRow(NamedTuple):
    """A live, deleted or withheld row: its merge state, any reason for withholding it, and its visible values."""

    key_bytes: bytes
    state: RowState
    reason: str | None
    row: Row | None


class FeedEntry(NamedTuple):
    seq: int
    schema: str
    table: str
    key: dict[str, Any]
    change: RowEffect


class Table:
    """A read-only view of a registered table within one snapshot."""

    def __init__(self, tx: Tx, schema: str, name: str) -> None:
        entry = TableNumbers().named(tx, schema, name)
        if not entry.registered:
            raise NotFoundError(f"table {entry.text!r} is not registered: add it first")
        destination = open_replicated_table(tx, entry)
        if isinstance(destination, str):
            raise NotFoundError(f"table {entry.text!r} cannot be used: {destination}")
        self._tx = tx
        self.entry = entry
        self.destination: ReplicatedTable = destination
        self._whole_rows = WholeRows(tx, entry, destination)
        self._select = destination.select_by_key

    def in_snapshot(self, tx: Tx) -> Table:
        """Return the view of another snapshot, in which the table's definition is the same."""
        table = copy(self)
        table._tx, table._whole_rows = tx, WholeRows(tx, self.entry, self.destination)
        return table

    def get(self, key: Mapping[str, KeyValue]) -> Row | None:
        """Return the live row with this key, or None. Raises UsageError for an invalid key."""
        found = self.find(key)
        return None if found is None else found.row

    def get_shown(self, key: Mapping[str, KeyValue]) -> Row | None:
        """Return a row like `get`, but as the table's adopted file shows it."""
        row, number = self.get(key), self.destination.no
        if row is None or file_rows.is_hidden(self._tx, number, row.key_bytes):
            return None
        return row.as_in_file(file_rows.last_valid_versions(self._tx, number, row.key_bytes))

    def get_all(self, key: Mapping[str, KeyValue]) -> list[Row]:
        """Return the live rows that share a key, starting with the one that `get` returns. An invalid key has none.

        A plain key can match several rows.
        """
        table = self.destination
        if not is_plain_key(table, key):
            return [row] if table.resolves(key) and (row := self.get(key)) else []
        found = (({**key, table.key[-1].name: token}, state) for token, state in rows_with_key(self._tx, table.no, key))
        return [row for each, state in found if (row := self._row(cbor.encode(each), state, each))]

    def find(self, key: Mapping[str, KeyValue]) -> StoredRow | None:
        """Return the row with this key, live or not, or None. Raises UsageError for an invalid key."""
        key_bytes = cbor.encode(dict(valid_key(self._tx, self.destination, key)))
        found = row_states.load(self._tx, self.destination.no, [key_bytes]).get(key_bytes)
        return None if found is None else self._stored(key_bytes, *found)

    def every(self, after: bytes = b"", at_once: int = _PAGE) -> Iterator[StoredRow]:
        """Yield all rows, live or not, in encoded key order, starting after `after`."""
        for key_bytes, state, reason in row_states.scan(self._tx, self.destination.no, after, at_once):
            yield self._stored(key_bytes, state, reason)

    def recalled(self, state: RowState) -> dict[str, Any]:
        """Read from the log the values of a row that the table refuses, except those whose event or content is gone."""
        known = {name: rank for name, rank in state.columns.items() if name in self.destination.columns}
        values = large_values.load_available(self._tx, lookup_values(self._tx, SiteNumbers(), known))
        return {name: presentable(value) for name, value in values.items()}

    def rows(self, after: bytes = b"", *, backward: bool = False, hidden: bool = True) -> Iterator[Row]:
        """Yield the live rows that follow the encoded key `after`, in the order of those keys or `backward`.

        Unless `hidden`, they are the rows that an adopted file shows, in the versions that it shows.
        """
        key_names, columns = sorted(self.destination.key_names, key=cbor.encode), self.destination.columns
        versions = {} if hidden else file_rows.last_valid_versions(self._tx, self.destination.no)
        for key_bytes, packed, *cells in self._scan([*key_names, *columns], after, backward=backward, hidden=hidden):
            key = dict(zip(key_names, cells, strict=False))
            values = dict(zip(columns, cells[len(key) :], strict=True))
            yield self.row_of(key, read_state(self._tx, packed), values, key_bytes).as_in_file(versions)

    def sql_values(self, key: Mapping[str, KeyValue]) -> dict[str, Any]:
        """Return a live row's columns as SQL shows them, including the defaults of those that were never written."""
        found = self._tx.execute(self._select, [key[column.name] for column in self.destination.key]).fetchone()
        return {name: presentable(value) for name, value in zip(self.destination.columns, found, strict=False)}

    def sql_pages(self, names: Sequence[str]) -> Iterator[list[Sequence[Any]]]:
        """Yield these columns of the rows of `rows(hidden=False)`, in pages, without building a `Row` for each.

        A column that was never written has its default, as in `sql_values`. Values are not yet `presentable`.
        """
        for page in _pages(self._scan(names, b"", backward=False, hidden=False)):
            rows = [each[2:] for each in page]
            for index in reversed(row_states.irregular(self._tx, [each[1] for each in page], frozenset())):
                cleared = read_state(self._tx, page[index][1]).cleared(self.destination.columns)
                rows[index] = [None if name in cleared else cell for name, cell in zip(names, rows[index], strict=True)]
            yield rows

    def _scan(self, names: Sequence[str], after: bytes, *, backward: bool, hidden: bool) -> Any:
        """Return a cursor over the encoded key, stored state and named columns of the live rows."""
        table = self.destination
        selected = ", ".join(f"{table.quoted}.{quote(name)}" for name in names)
        shown = "" if hidden else file_rows.shown_condition(self._tx, table.no, "meshnode_state.key")
        return self._tx.execute(
            f"SELECT meshnode_state.key, meshnode_state.state, {selected} FROM meshnode_rows AS meshnode_state"  # noqa: S608
            f" CROSS JOIN {table.quoted} ON {KeySql(self._tx, table).matches('meshnode_state.key')}"
            f" WHERE meshnode_state.table_no = ? AND meshnode_state.key {'<' if backward else '>'} ?"
            f" AND {row_states.is_live('meshnode_state')} AND {shown or 1}"
            f" ORDER BY meshnode_state.key {'DESC' if backward else 'ASC'}",
            (table.no, after),
        )

    def digest(self) -> tuple[bytes, int]:
        """Return the BLAKE3-256 of the live rows, as a CBOR array of `[key, columns]`, and the row count."""
        encoded = [cbor.encode([row.key, row.columns]) for row in self.rows()]
        return blake3_256(cbor.head(0x80, len(encoded)) + b"".join(encoded)), len(encoded)

    def _stored(self, key_bytes: bytes, state: RowState, reason: str | None) -> StoredRow:
        """Combine a row's state with its values. `reason` is why the table refuses the row, which then has none."""
        return StoredRow(key_bytes, state, reason, self._row(key_bytes, state) if reason is None else None)

    def _row(self, key_bytes: bytes, state: RowState, decoded_key: dict[str, Any] | None = None) -> Row | None:
        """Read a row's values from the table, or return None if it is deleted or missing there."""
        if not state.exists:
            return None
        key = decoded_key or key_of(key_bytes)
        if not self.destination.resolves(key):
            return None  # left over from an earlier primary key
        found = self._tx.execute(self._select, [key[column.name] for column in self.destination.key]).fetchone()
        if found is None:
            return None
        return self.row_of(key, state, dict(zip(self.destination.columns, found, strict=False)), key_bytes)

    def row_of(self, key: dict[str, Any], state: RowState, cells: Mapping[str, Any], key_bytes: bytes = b"") -> Row:
        """Combine a live row's state with the cells that SQL has for it."""
        columns, key_bytes = self.destination.columns, key_bytes or cbor.encode(key)
        cleared, unmaterialized = state.cleared(columns), state.unmaterialized(columns)
        # SQL shows NULL or the default for an unmaterialized column.
        shown = {name: presentable(value) for name, value in cells.items() if name not in unmaterialized}
        shown.update(dict.fromkeys(cleared))
        return Row(key, shown, key_bytes, cleared, unmaterialized, self._whole_rows.is_incomplete(key_bytes, state))


def _pages(rows: Iterable[Any]) -> Iterator[list[Any]]:
    """Group rows by their size, since one can be megabytes."""
    page, size = [], 0
    for row in rows:
        page.append(row)
        size += sum(map(length_hint, row))
        if size > _PAGE_BYTES:
            yield page
            page, size = [], 0
    yield page


def valid_key(tx: Tx, table: ReplicatedTable, key: Mapping[str, KeyValue]) -> Mapping[str, KeyValue]:
    """Return a key with its token, if the table has one. Raises UsageError for an invalid key."""
    key = complete_key(tx, table, key)
    if not table.resolves(key):
        named = ", ".join(column.name for column in table.key if not is_internal(column.name))
        raise UsageError(f"a key of table {table.text!r} must have exactly the columns {named}")
    return key


def key_of(key_bytes: bytes) -> dict[str, Any]:
    key: Any = cbor.decode_untrusted(key_bytes)
    return key  # type: ignore[no-any-return]


def presentable(value: Any) -> Any:
    """Make an SQLite value encodable: infinities become text, and invalid UTF-8 becomes bytes.

    Column affinity can turn text into an infinity, and an application's trigger can cast any bytes to text.
    """
    if isinstance(value, UnreadableText):
        return bytes(value)
    if isinstance(value, float) and not math.isfinite(value):
        return "Infinity" if value > 0 else "-Infinity"
    return int(value) if isinstance(value, bool) else value


def presentable_column(cells: Sequence[Any], kinds: set[type] | None = None) -> Sequence[Any]:
    """Make a column `presentable`, quickly if it already is. `kinds` has the types of its cells."""
    kinds = kinds or set(map(type, cells))
    has_infinity = float in kinds and (math.inf in cells or -math.inf in cells)
    return list(map(presentable, cells)) if has_infinity or UnreadableText in kinds else cells


def registered_tables(tx: Tx) -> list[tuple[TableEntry, ReplicatedTable | str]]:
    """Return each registered table with its definition, or the reason why it cannot be used."""
    return [(entry, open_replicated_table(tx, entry)) for entry in TableNumbers().registered(tx)]


def row_counts(tx: Tx, destination: ReplicatedTable, most: int = ROWS_COUNTED) -> tuple[int, int]:
    """Count a table's visible rows and its withheld rows, each up to `most`."""
    # An index may need a collation or a function that only the application has.
    shown = tx.execute(
        f"SELECT count(*) FROM (SELECT 1 FROM {destination.quoted} NOT INDEXED LIMIT ?)",  # noqa: S608
        (most,),
    ).fetchone()[0]
    withheld = tx.execute(
        "SELECT state FROM meshnode_rows INDEXED BY meshnode_rows_withheld"
        " WHERE table_no = ? AND reason IS NOT NULL LIMIT ?",
        (destination.no, most),
    )
    # A deleted row can have a reason too, if a trigger keeps it in the table. It is not counted as withheld.
    return int(shown), sum(read_state(tx, state).exists for (state,) in withheld)


def held_tables(tx: Tx) -> dict[str, int]:
    """Return the number of held events by table name (SSP/1 §13.6)."""
    found = tx.execute(
        "SELECT t.schema, t.name, sum(h.events) FROM meshnode_held AS h JOIN meshnode_tables AS t ON t.no = h.table_no"
        " GROUP BY t.no ORDER BY t.schema, t.name"
    )
    return {TableEntry(schema, name, None).text: int(events) for schema, name, events in found}


def event_counts(tx: Tx) -> tuple[int, int]:
    """Return the number of logged events and how many of them are held."""
    held = tx.execute("SELECT coalesce(sum(events), 0) FROM meshnode_held").fetchone()[0]
    return log_event_counts.total(tx), int(held)


def last_change(tx: Tx) -> int:
    row = tx.execute("SELECT value FROM meshnode_meta WHERE name = 'next_change'").fetchone()
    return int(row[0]) - 1 if row else 0


def oldest_change(tx: Tx) -> int:
    """Return the number of the oldest retained change. A subscriber that is further behind must reread the rows."""
    row = tx.execute("SELECT min(seq) FROM meshnode_changes").fetchone()
    return int(row[0]) if row[0] is not None else last_change(tx) + 1


def changes_since(tx: Tx, seq: int, limit: int, size: int) -> list[FeedEntry]:
    """Return the changes after `seq`, up to `limit` changes, `size` stored bytes or the first unreadable change.

    Large values are loaded, and count towards `size`. A change is marked `partial` if the content of one is missing.
    """
    result = []
    for number, schema, name, found, stored_size in changes.read_after(tx, seq, limit):
        if found is None:
            break
        change = found
        if LargeValue in map(type, change.values.values()):
            size -= sum(each.blob.size for each in change.values.values() if type(each) is LargeValue)
            values = large_values.load_available(tx, change.values)  # compaction may have removed a replaced one
            change = replace(change, values=values, partial=change.partial or len(values) < len(change.values))
        result.append(FeedEntry(number, schema, name, cbor.load_untrusted(change.key_bytes), change))
        size -= stored_size
        if size <= 0:
            break
    return result


def notice_count(tx: Tx) -> int:
    """Count the stored notices, whose number is bounded (protocol §12)."""
    return int(tx.execute("SELECT count(*) FROM meshnode_notices").fetchone()[0])


# --- A row's values before a write, which only the change feed keeps


def written_columns(state: RowState, destination: ReplicatedTable) -> Container[str]:
    """Return the row's columns that were written, or cleared by a delete."""
    if not state.exists:
        return NOTHING
    # In a row that came back after a delete, every column has been either cleared or written since.
    return destination.columns if state.tombstone is not None else state.columns


def old_values(shown: Iterable[tuple[str, Any]], written: Container[str]) -> dict[str, Any]:
    """Return the values of the columns in `written`, omitting those longer than OLD_BYTES.

    `shown` has the names and values that SQL returned. Infinities and invalid UTF-8 are made encodable.
    """
    values = {}
    for name, value in shown:
        kind = type(value)
        if name in written and not (kind in _SIZED and len(value) > OLD_BYTES):
            values[name] = value if kind in _PLAIN_TYPES else presentable(value)
    return values


def visible_rows(
    tx: Tx, destination: ReplicatedTable, keys: Iterable[Sequence[Any]], columns: Iterable[str]
) -> Iterator[Sequence[Any]]:
    """Yield each key's values in these columns, or an empty tuple if the row is not in the table.

    Keys are looked up one by one. A join would scan the whole table if ANALYZE last ran while it was small.
    """
    select = destination.select_columns(columns)
    for key in keys:
        yield tx.execute(select, key).fetchone() or ()
