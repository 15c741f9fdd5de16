"""The SQL reads of a comparison: the log in order, and rows with their clocks (protocol §15).

Millions of rows pass through here, so each page of rows takes one query for clocks and one for values.

A row's *clocks* are the rank of its last delete (`tombstone`) and its `groups`: the rank of each winning write, with
the columns that it won.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from meshnode.codec import cbor
from meshnode.codec.encoders import msgpack_encoder
from meshnode.errors import REPAIR_ADVICE, CodecError, CorruptStateError
from meshnode.merge.rows import clock_groups
from meshnode.model.hlc import RANK_BYTES, Rank
from meshnode.store.log import event_log
from meshnode.store.sqlite import stored_states
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.affinity import Affinity
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.queries import presentable
from meshnode.wire.comparison import ABSENT, MISSING, SHOWN, WITHHELD

PAGE: Final = 512
_SHORT: Final = 32  # short key lists are padded to this length, so that prepared statements are reused
_SHORT_TEXT: Final = 0x60  # plus the length, this is the CBOR header of text under 24 bytes
_SHORT_TEXT_BYTES: Final = 24

type LoggedRow = tuple[int, int, int | bytes, int | bytes, bytes]
"""Position, table number, the HLC as stored in SQLite, and the event in its stored form."""

type _Groups = list[tuple[Rank, list[str]]]


def scan_log(tx: Tx, first: int, last: int) -> Any:
    """Return a cursor over an inclusive range of log positions, without unresolved events."""
    return tx.execute(
        "SELECT position, table_no, physical, logical, event FROM meshnode_log"
        " WHERE position BETWEEN ? AND ? AND state <> ? ORDER BY position",
        (first, last, event_log.UNRESOLVED),
    )


class ComparedRow(NamedTuple):
    """A live or deleted row, with its clocks in canonical order."""

    key: bytes
    tombstone: Rank | None
    groups: _Groups  # ranks in ascending order, each with the columns that it won
    shown: int | tuple[Any, ...]  # the values in column order, or a state code if there are none

    @property
    def lowest(self) -> Rank:
        ranks = [rank for rank in (self.groups[0][0] if self.groups else None, self.tombstone) if rank is not None]
        return min(ranks, default=bytes(RANK_BYTES))

    @property
    def highest(self) -> Rank:
        ranks = [rank for rank in (self.groups[-1][0] if self.groups else None, self.tombstone) if rank is not None]
        return max(ranks, default=bytes(RANK_BYTES))

    @property
    def state(self) -> int:
        return self.shown if isinstance(self.shown, int) else SHOWN


class ComparedTable:
    def __init__(self, tx: Tx, replicated_table: ReplicatedTable, columns: Sequence[str]) -> None:
        self._tx = tx
        self.replicated_table = replicated_table
        self._columns = columns
        key_names = [column.name for column in replicated_table.key]
        self._key_width = len(key_names)
        self._column_subset = None if len(columns) == len(replicated_table.columns) else frozenset(columns)
        self._default_indexes = [at for at, name in enumerate(columns) if name in replicated_table.shows_defaults]
        selected = ", ".join(map(quote, [*key_names, *columns]))
        key = ", ".join(map(quote, key_names))
        select = f"SELECT {selected} FROM {replicated_table.quoted} WHERE"  # noqa: S608
        self._key_placeholder = "?" if len(key_names) == 1 else "(" + ", ".join("?" * len(key_names)) + ")"
        self._lookup_sql = f"{select} {key} IN (" if len(key_names) == 1 else f"{select} ({key}) IN (VALUES "
        # Numeric and fixed-length keys sort alike in SQL and as key bytes, which allows a range scan.
        self._try_range_scan = len(key_names) == 1
        self._range_sql = f"{select} {key} >= ? ORDER BY {key} LIMIT ?"
        self._decode_key = _key_reader(replicated_table)

    def page(self, after: bytes) -> list[ComparedRow]:
        return self._read("key > ? ORDER BY key LIMIT ?", after, PAGE)

    def between(self, first: bytes, end: bytes | None) -> list[ComparedRow]:
        """Return up to one page of rows with `first <= key < end`."""
        if end is None:
            return self._read("key >= ? ORDER BY key LIMIT ?", first, PAGE)
        return self._read("key >= ? AND key < ? ORDER BY key LIMIT ?", first, end, PAGE)

    def row(self, key: bytes) -> ComparedRow | None:
        found = self._read("key = ?", key)
        return found[0] if found else None

    def _read(self, where: str, *bounds: object) -> list[ComparedRow]:
        sql = f"SELECT key, state, reason FROM meshnode_rows WHERE table_no = ? AND {where}"  # noqa: S608
        found = self._tx.execute(sql, (self.replicated_table.no, *bounds)).fetchall()
        shown = self._values([self._decode_key(key) for key, _, _ in found])
        rows = []
        for (key, _, reason), (tombstone, groups), values in zip(found, self._clocks(found), shown, strict=True):
            # A row without winning writes (`groups`) is deleted, and one with a `reason` is withheld.
            if not groups or reason is not None:
                values = WITHHELD if groups else ABSENT  # regardless of what the SQL table holds
            elif self._default_indexes and values != MISSING:
                values = self._without_defaults(groups, values)
            rows.append(ComparedRow(key, tombstone, groups, values))
        return rows

    def _clocks(self, found: Sequence[tuple[bytes, bytes, str | None]]) -> list[tuple[Rank | None, _Groups]]:
        """Decode stored (key, state, reason) rows into (tombstone, groups), sorted so that both sides hash alike."""
        try:
            clocks = clock_groups([stored_states.expand(self._tx, state) for _, state, _ in found])
        except (msgspec.DecodeError, TypeError) as error:
            raise CorruptStateError(
                f"the clocks of rows in the database cannot be read: {error}; {REPAIR_ADVICE}"
            ) from error
        if self._column_subset is not None:
            clocks = [(tombstone, _restrict_clocks(groups, self._column_subset)) for tombstone, groups in clocks]
        for _, groups in clocks:
            for _, names in groups:
                names.sort()
            if len(groups) > 1:
                groups.sort()
        return clocks

    def _without_defaults(self, groups: _Groups, values: tuple[Any, ...]) -> tuple[Any, ...]:
        """Blank the columns that no event wrote, since their defaults may differ between nodes."""
        written = {name for _, names in groups for name in names}
        unwritten = {at for at in self._default_indexes if self._columns[at] not in written}
        return tuple(None if at in unwritten else value for at, value in enumerate(values))

    def _values(self, keys: Sequence[Any]) -> list[Any]:
        """Return the SQL values for each key, or MISSING. A key is None if it belongs to an earlier primary key."""
        key_width = self._key_width
        # One range scan is faster than lookups, for as long as SQL's order matches that of the encoded keys.
        if self._try_range_scan and len(keys) > _SHORT and keys[0] is not None:
            rows = self._tx.execute(self._range_sql, (keys[0], len(keys))).fetchall()
            if [row[0] for row in rows] == keys:
                return [row[key_width:] for row in rows]
            self._try_range_scan = False
        wanted = [key for key in keys if key is not None]
        if not wanted:
            return [MISSING] * len(keys)
        if len(wanted) > 1:
            # Pad to one of two lengths, so that the prepared statement can be reused.
            wanted += [wanted[-1]] * ((_SHORT if len(wanted) <= _SHORT else PAGE) - len(wanted))
        sql = self._lookup_sql + ", ".join([self._key_placeholder] * len(wanted)) + ")"
        if key_width == 1:
            shown = {row[0]: row[1:] for row in self._tx.execute(sql, wanted)}
        else:
            rows = self._tx.execute(sql, [value for key in wanted for value in key]).fetchall()
            shown = {row[:key_width]: row[key_width:] for row in rows}
        return [shown.get(key, MISSING) for key in keys]


def _restrict_clocks(groups: _Groups, kept: Collection[str]) -> _Groups:
    """Restrict clocks to these columns. The first group, the latest upsert, stays: it shows that the row exists."""
    found = [(rank, [name for name in names if name in kept]) for rank, names in groups]
    return [(rank, names) for rank, names in found if names or rank == groups[0][0]]


def pages(table: ComparedTable) -> Iterator[list[ComparedRow]]:
    after = b""
    while page := table.page(after):
        yield page
        after = page[-1].key


def encode_rows(table: int, rows: Sequence[ComparedRow]) -> list[bytes]:
    """Encode rows canonically for hashing: shortest-form MessagePack with 64-bit floats."""
    try:
        return [_encode((table, row)) for row in rows]
    except TypeError:  # a trigger stored text that is not UTF-8
        return [_encode((table, _presentable(row))) for row in rows]


def encode_clocks(row: ComparedRow) -> bytes:
    return _encode((row.tombstone, row.groups))


def _presentable(row: ComparedRow) -> ComparedRow:
    """Replace text that is not valid UTF-8, so that the row can be encoded. A state code has no values to replace."""
    return row if isinstance(row.shown, int) else row._replace(shown=tuple(map(presentable, row.shown)))


def _key_reader(replicated_table: ReplicatedTable) -> Callable[[bytes], Any]:
    """Return a decoder from key bytes to a value, a tuple for a composite key, or None for an outdated key."""
    names = [column.name for column in replicated_table.key]

    def read(key_bytes: bytes) -> Any:
        try:
            key = cbor.load_untrusted(key_bytes)
            values = tuple([key[name] for name in names])
        except CodecError, KeyError, TypeError:
            return None
        if len(key) > len(values):
            return None
        return values if len(values) > 1 else values[0]

    if len(names) > 1 or replicated_table.key[0].affinity is not Affinity.TEXT:
        return read
    # This is the encoded key up to its value. The next byte is the text's CBOR header, which holds a short length.
    prefix = cbor.encode({names[0]: ""})[:-1]
    start = len(prefix)

    def read_short_text(key_bytes: bytes) -> Any:
        """Decode the common case, a single short text, without the CBOR parser."""
        if key_bytes.startswith(prefix) and 0 <= key_bytes[start] - _SHORT_TEXT < _SHORT_TEXT_BYTES:
            return key_bytes[start + 1 :].decode()
        return read(key_bytes)

    return read_short_text


_encode = msgpack_encoder()
