"""The conflict store: every stored conflict, and its status.

| Conflict | Stays |
|---|---|
| Between events, derived | As long as it follows from ancestry |
| Between events, inferred or no longer derived | Within limits per remote site and in total; closed ones go first |
| With a `Detail`: of an adopted file, or between origins | Until long after it is resolved: it may have the only copy |

A conflict is *unlisted* (stored as 'agreed') while its values are equal or a merge rule has yet to be tried. Each row
has the sequence number of its last change, from which a subscriber can resume.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, cast

import msgspec

from meshnode.codec import cbor
from meshnode.errors import REPAIR_ADVICE, CodecError, CorruptStateError
from meshnode.limits import CONFLICT_VALUE_BYTES, CONFLICTS, CONFLICTS_PER_SITE
from meshnode.model.conflict import INCOMPLETE, VALUE, WRITE, Detail, Kind, Side, Status, Version
from meshnode.model.conflict import conflict_id as derive_id
from meshnode.model.hlc import RANK_BYTES, Rank
from meshnode.store.blobs import references
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Queryable, Tx, fetch_cached
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.renames import with_current_names

OVERWRITTEN: Final = "a later write had seen both sides"
WRITTEN_HERE: Final = "written again on this device, which had both sides"
TAKEN_BACK: Final = "one of the two events was taken back"

_COLUMNS: Final = (
    "id, table_no, key, column_name, ours, our_value, position, theirs, their_value, their_no, certain, status, reason,"
    " watched, recorded_ms, change, derived, cells, detail, rival, active, joined"
)
_LISTED: Final = "status <> 'agreed' AND (joined IS NULL OR status = 'resolved')"  # subscribers must see a repeat end
_OPEN: Final = "status = 'open' AND joined IS NULL"
_TRIMMED: Final = "derived = 0 AND detail IS NULL"
_RESOLVED_KEPT: Final = 10_000  # changes after which a resolved conflict with a `Detail` is deleted
encode_detail: Final = msgspec.msgpack.Encoder(enc_hook=bytes).encode


@dataclass(frozen=True, slots=True)
class Conflict:
    """A stored conflict. Both sides may be other devices' writes. If a row is hidden, it is `ours`."""

    id: bytes
    table_no: int
    key_bytes: bytes
    column: str | None  # None for a conflict about a whole row
    ours: Side
    theirs: Side
    status: Status
    recorded_ms: int
    change: int = 0  # sequence number of its last change
    joined: bytes | None = None  # the ID of the conflict that is listed in its place (`repeats.py`)
    # In a conflict between events:
    position: int = 0  # of our event in the log
    their_no: int = 0  # site number of the author of `theirs`
    certain: bool = True  # False if that author may have seen our write
    reason: str = ""  # why it was closed
    watched: bool = False
    derived: bool = False
    # In any other:
    stored_detail: Detail | None = None
    active: int = 0  # 1 while its row is hidden or invalid, or 2 if a repair of that row has been postponed

    @classmethod
    def of(cls, conflict_id: bytes, row: RowId, detail: Detail, status: Status, now_ms: int, **more: Any) -> Conflict:
        """Return the conflict that a detail describes."""
        first, second = (Side(each.rank, each.value) for each in (detail.first, detail.second))
        return cls(conflict_id, *row, detail.column, first, second, status, now_ms, stored_detail=detail, **more)

    @property
    def between_events(self) -> bool:
        return self.stored_detail is None

    @property
    def detail(self) -> Detail:
        ours, theirs = self.sides
        return self.stored_detail or Detail(
            WRITE, Version(ours.rank, ours.value), Version(theirs.rank, theirs.value), self.column
        )

    @property
    def kind(self) -> Kind:
        if self.stored_detail is None or self.stored_detail.kind in (VALUE, INCOMPLETE):
            return Kind.DELETE if self.column is None else Kind.CELL
        return Kind(self.stored_detail.kind)

    @property
    def row(self) -> RowId:
        return self.table_no, self.key_bytes

    @property
    def rival(self) -> RowId:
        """The other row in the conflict, such as the one with the same unique value, or else the row itself."""
        return self.table_no, self.detail.rival or self.key_bytes

    @property
    def sides(self) -> tuple[Side, Side]:
        return self.ours, self.theirs

    @property
    def write(self) -> Side:
        """The side that is not the delete."""
        return self.ours if self.ours.is_write else self.theirs

    @property
    def delete(self) -> Side:
        """The side that deletes the row, in a conflict between a write and a delete."""
        return self.theirs if self.ours.is_write else self.ours

    @property
    def is_open(self) -> bool:
        return self.status is Status.OPEN

    @property
    def is_undecided(self) -> bool:
        """Whether a side can still be chosen: even in a resolved conflict, if it hides a row that is no duplicate."""
        if self.between_events:
            return self.watched
        return self.status is not Status.RESOLVED or (bool(self.active) and self.kind is not Kind.DUPLICATE)

    @property
    def is_incomplete_row(self) -> bool:
        return bool(self.active) and self.detail.kind == INCOMPLETE

    @property
    def is_unconverted(self) -> bool:
        """Whether it is about a value that a migration has missed. Both sides are then that one write."""
        return self.kind is Kind.CELL and bool(self.detail.text) and self.ours.rank == self.theirs.rank

    @property
    def is_suspected_delete(self) -> bool:
        """Whether a file merely lacked the row. `missed_deletes` stores that supposed delete first, with a text."""
        return self.kind is Kind.DELETE and not self.ours.is_write and bool(self.detail.text)

    @property
    def cells(self) -> Mapping[str, Rank]:
        """The event of each cell in conflict with a delete. Inferred conflicts store these only in place of values."""
        return self.ours.cells or self.theirs.cells or {}

    @property
    def is_dismissed(self) -> bool:
        """Whether this device has decided that the losing value is not needed."""
        return self.status not in (Status.OPEN, Status.UNLISTED)

    def identifying_ranks(self, entry: TableEntry) -> tuple[Rank, Rank] | None:
        """Return the two ranks from which the ID was computed, or None if the record is damaged.

        An inferred conflict's ID uses both sides. A derived one's uses one side twice, because the other may change.
        """
        ours, theirs = self.ours.rank, self.theirs.rank
        subject = entry.schema, entry.name, self.key_bytes, self.column
        pairs = (ours, theirs), (ours, ours), (theirs, theirs)
        return next((each for each in pairs if derive_id(*subject, *each) == self.id), None)


def add(tx: Tx, conflict: Conflict) -> bool:
    """Insert a conflict. Return False, leaving it unchanged, if it already exists."""
    return _insert(tx, conflict, "IGNORE")


def put(tx: Tx, conflict: Conflict) -> None:
    """Store a conflict, replacing any with the same ID."""
    _insert(tx, conflict, "REPLACE")


def _insert(tx: Tx, conflict: Conflict, if_known: str) -> bool:
    detail = conflict.stored_detail  # it has the values whole
    # None if the value is too large or unavailable; `cells` then says which events have the values.
    our_value, their_value = (None, None) if detail else map(_packed, conflict.sides)
    cursor = tx.execute(
        f"INSERT OR {if_known} INTO meshnode_conflicts ({_COLUMNS}) VALUES ({', '.join('?' * 22)})",  # noqa: S608
        (
            conflict.id,
            *conflict.row,
            conflict.column,
            conflict.ours.rank,
            our_value,
            conflict.position,
            conflict.theirs.rank,
            their_value,
            conflict.their_no,
            int(conflict.certain),
            conflict.status.value,
            conflict.reason,
            int(conflict.watched),
            conflict.recorded_ms,
            _next_change(tx),
            int(conflict.derived),
            _packed_cells(conflict.cells) if conflict.derived or our_value is None else None,
            detail and encode_detail(detail),
            detail and detail.rival,
            conflict.active,
            conflict.joined,
        ),
    )
    # An open conflict's attachments are downloaded even on demand, and undoing a delete may need any of the row's.
    tx.blobs_touched |= references.of_row_exist(tx, *conflict.row, missing=detail is not None)
    return bool(cursor.rowcount > 0)


def open_unmerged(tx: Tx, table_no: int, key_bytes: bytes) -> None:
    """Open the conflicts of a row that were hidden until a merge had been tried."""
    for each in derived(tx, table_no, key_bytes):
        if each.status is Status.UNLISTED:
            put(tx, replace(each, status=Status.OPEN))


def stop_deriving(tx: Tx, conflict_id: bytes) -> None:
    """Record that a conflict no longer follows from ancestry."""
    tx.execute("UPDATE meshnode_conflicts SET derived = 0 WHERE id = ?", (conflict_id,))


def derived(tx: Queryable, table_no: int, key_bytes: bytes) -> list[Conflict]:
    """Return a row's derived conflicts, including those that are closed on this device only."""
    return select(tx, "table_no = ? AND key = ? AND derived = 1", table_no, key_bytes)


def end(tx: Tx, conflict: Conflict, status: Status, reason: str) -> None:
    """Stop watching a conflict and give it `status`, unless the user has acknowledged it. Delete an unlisted one."""
    if conflict.status is Status.UNLISTED:
        tx.execute("DELETE FROM meshnode_conflicts WHERE id = ?", (conflict.id,))
        return
    final_status = conflict.status if conflict.status is Status.ACKNOWLEDGED else status
    resolve(tx, conflict.id, reason, final_status)


def resolve(tx: Tx, conflict_id: bytes, reason: str, status: Status = Status.RESOLVED) -> None:
    """Close a conflict between events."""
    _change(tx, conflict_id, "status = ?, reason = ?, watched = 0, joined = NULL", status.value, reason)
    release_repeats(tx, conflict_id)


def release_repeats(tx: Tx, conflict_id: bytes) -> None:
    """List the undecided conflicts that were joined with one that has ended."""
    for each in joined_with(tx, conflict_id):
        if each.is_undecided:
            join(tx, each.id, None)


def set_status(tx: Tx, conflict_id: bytes, status: Status) -> None:
    _change(tx, conflict_id, "status = ?", status.value)


def join(tx: Tx, conflict_id: bytes, listed_id: bytes | None) -> None:
    """List another conflict in place of this one, or with None list this one again."""
    _change(tx, conflict_id, "joined = ?", listed_id)


def joined_with(tx: Queryable, conflict_id: bytes) -> list[Conflict]:
    """Return the conflicts in whose place this one is listed."""
    return select(tx, "joined = ?", conflict_id)


def mark_certain(tx: Tx, conflict_id: bytes) -> None:
    """Record that neither author had seen the other's event."""
    _change(tx, conflict_id, "certain = 1")


def mark_changed(tx: Tx, conflict_id: bytes) -> None:
    """Tell subscribers that a conflict's row has changed."""
    tx.execute("UPDATE meshnode_conflicts SET change = ? WHERE id = ?", (_next_change(tx), conflict_id))


def watched(tx: Queryable, table_no: int, key_bytes: bytes) -> list[Conflict]:
    return select(tx, "table_no = ? AND key = ? AND watched = 1 ORDER BY no", table_no, key_bytes)


def of_row(tx: Queryable, row: RowId) -> list[Conflict]:
    """Return a row's listed, open conflicts."""
    return select(tx, f"table_no = ? AND key = ? AND {_OPEN}", *row)


def of_file_row(tx: Tx, row: RowId) -> list[Conflict]:
    """Return the conflicts that an adopted file has recorded for a row, closed ones too."""
    return select(tx, "table_no = ? AND key = ? AND detail NOT NULL ORDER BY +id", *row)


def hides_remainder(tx: Tx, row: RowId) -> bool:
    """Return whether a file hides a row because it is only what an edit left of a deleted one."""
    return any(each.is_incomplete_row for each in of_file_row(tx, row))


def about_rows(tx: Queryable) -> list[Conflict]:
    """Return the listed, open conflicts that are about a whole row."""
    return select(tx, f"{_OPEN} AND column_name IS NULL")


def open_ranks(tx: Queryable) -> list[tuple[bytes, int, Rank, Rank]]:
    """Return the ID, table number and both ranks of each open conflict. A repeat has the ID of the listed one."""
    sql = """
        SELECT listed.id, own.table_no, own.ours, own.theirs FROM meshnode_conflicts AS own
        JOIN meshnode_conflicts AS listed ON listed.id = coalesce(own.joined, own.id)
        WHERE own.status = 'open' AND listed.status = 'open' AND listed.joined IS NULL"""
    return list(tx.execute(sql))


def watched_rows(tx: Queryable) -> Iterator[tuple[int, bytes]]:
    """Yield the table number and key of each row with a watched conflict that is not derived."""
    yield from tx.execute("SELECT DISTINCT table_no, key FROM meshnode_conflicts WHERE watched = 1 AND NOT derived")


def possible(tx: Queryable, their_no: int, first: int, last: int) -> list[Conflict]:
    """Return the unconfirmed conflicts between a site and our events in a range of log positions."""
    of_site = "certain = 0 AND watched = 1 AND their_no = ?"
    exist = fetch_cached(tx, f"SELECT 1 FROM meshnode_conflicts WHERE {of_site} LIMIT 1", (their_no,))  # noqa: S608
    return select(tx, f"{of_site} AND position BETWEEN ? AND ?", their_no, first, last) if exist else []


def get(tx: Queryable, conflict_id: bytes) -> Conflict | None:
    return next(iter(select(tx, "id = ? AND status <> 'agreed'", conflict_id)), None)


def find_by_prefix(tx: Queryable, text: str) -> list[Conflict]:
    """Return the conflicts whose hexadecimal IDs start with `text`; at most two, which shows an ambiguity."""
    lowest = bytes.fromhex(text if len(text) % 2 == 0 else text + "0")
    return [
        each
        for each in select(tx, "id >= ? AND status <> 'agreed' ORDER BY id LIMIT 2", lowest)
        if each.id.hex().startswith(text)
    ]


def page(tx: Queryable, *, table_no: int | None, everything: bool, limit: int) -> list[Conflict]:
    """Return the latest conflicts, newest first. Closed ones are included only with `everything`."""
    where = f"{_LISTED if everything else _OPEN} AND table_no = coalesce(?, table_no)"
    return select(tx, f"{where} ORDER BY recorded_ms DESC, no DESC LIMIT ?", table_no, limit)


def changed_after(tx: Queryable, change: int, limit: int, *, listed: bool = False) -> list[Conflict]:
    """Return the conflicts between events, or all `listed` ones, that changed after a sequence number, in order."""
    where = _LISTED if listed else "status <> 'agreed' AND detail IS NULL"
    return select(tx, f"change > ? AND {where} ORDER BY change LIMIT ?", change, limit)


def last_change(tx: Tx) -> int:
    """Return the latest sequence number. Numbers are never reused."""
    return meta.read_counter(tx, meta.NEXT_CONFLICT_CHANGE) - 1


def count_open(tx: Queryable) -> tuple[int, int]:
    """Return the numbers of certain and of possible open conflicts."""
    sql = f"SELECT coalesce(sum(certain), 0), count(*) FROM meshnode_conflicts WHERE {_OPEN}"  # noqa: S608
    certain, every = tx.execute(sql).fetchone()
    return int(certain), int(every - certain)


def of_sites(tx: Queryable, sites: Iterable[bytes]) -> list[Conflict]:
    """Return the watched, inferred conflicts that involve any of these sites."""
    wanted = frozenset(sites)
    found = select(tx, "watched = 1 AND NOT derived")
    return [each for each in found if each.ours.site in wanted or each.theirs.site in wanted]


def remove_row(tx: Tx, table_no: int, key_bytes: bytes) -> None:
    """Delete the conflicts that have a row's values: its own, and those of the rows that it has displaced."""
    sql = "DELETE FROM meshnode_conflicts WHERE table_no = ? AND (key = ? OR instr(detail, ?))"
    tx.execute(sql, (table_no, key_bytes, key_bytes))


def rename_column(tx: Tx, entry: TableEntry, old: str, new: str) -> None:
    """Make a table's conflicts refer to a column by its new name. A conflict's ID depends on that name."""
    for conflict in select(tx, "table_no = ? AND coalesce(column_name = ?, 1) AND detail IS NULL", entry.no, old):
        ours, theirs = _with_column_renamed(conflict.ours, old, new), _with_column_renamed(conflict.theirs, old, new)
        if conflict.column is None and (ours, theirs) == (conflict.ours, conflict.theirs) and old not in conflict.cells:
            continue  # a conflict with a delete, in which this column plays no part
        column = None if conflict.column is None else new
        # Use the same ranks as the old ID did. They are unknown only if the record is damaged.
        ranks = conflict.identifying_ranks(entry) or (ours.rank, theirs.rank)
        new_id = derive_id(entry.schema, entry.name, conflict.key_bytes, column, *ranks)
        cells = _packed_cells(with_current_names(conflict.cells, {old: new}))
        tx.execute(
            "UPDATE OR REPLACE meshnode_conflicts SET id = ?, column_name = ?, our_value = ?, their_value = ?,"
            " cells = ?, change = ? WHERE id = ?",
            (new_id, column, _packed(ours), _packed(theirs), cells, _next_change(tx), conflict.id),
        )
        tx.execute("UPDATE meshnode_conflicts SET joined = ? WHERE joined = ?", (new_id, conflict.id))


def _with_column_renamed(side: Side, old: str, new: str) -> Side:
    """Rename a column in a side's value. Only a write that conflicts with a delete has a dict of columns."""
    if not isinstance(side.value, dict):
        return side
    return replace(side, value=dict(with_current_names(side.value, {old: new})))


def trim(tx: Tx, sites: Iterable[int]) -> dict[int, int]:
    """Enforce the size limits. Return the number of open conflicts dropped, by site number."""
    dropped_open: dict[int, int] = {}
    sql = f"SELECT their_no, count(*) FROM meshnode_conflicts WHERE {_TRIMMED} GROUP BY 1 ORDER BY 2 DESC"  # noqa: S608
    counts = dict[int, int](tx.execute(sql))
    for their_no in counts.keys() & set(sites):
        _drop(tx, dropped_open, their_no, counts[their_no] - CONFLICTS_PER_SITE)
        counts[their_no] = min(counts[their_no], CONFLICTS_PER_SITE)
    if (excess := sum(counts.values()) - CONFLICTS) > 0:  # drop from the site that has the most
        _drop(tx, dropped_open, max(counts, key=counts.__getitem__), excess)
    return dropped_open


def read_all(tx: Queryable) -> Iterator[Conflict]:
    """Yield all conflicts in the order they were recorded."""
    for row in tx.execute(f"SELECT {_COLUMNS} FROM meshnode_conflicts ORDER BY no"):  # noqa: S608
        yield _conflict(row)


def _drop(tx: Tx, dropped_open: dict[int, int], their_no: int, count: int) -> None:
    """Delete `count` of a site's oldest conflicts, closed ones first. Add the open ones to `dropped_open`."""
    if count <= 0:
        return
    rows = tx.execute(
        f"SELECT no, status FROM meshnode_conflicts WHERE their_no = ? AND {_TRIMMED}"  # noqa: S608
        " ORDER BY status = 'open', status <> 'agreed', no LIMIT ?",
        (their_no, count),
    ).fetchall()
    tx.executemany("DELETE FROM meshnode_conflicts WHERE no = ?", [(no,) for no, _ in rows])
    was_open = sum(status == Status.OPEN.value for _, status in rows)
    if was_open:
        dropped_open[their_no] = dropped_open.get(their_no, 0) + was_open


def _next_change(tx: Tx) -> int:
    """Return the next sequence number, and now and then delete old resolved conflicts."""
    change = meta.read_counter(tx, meta.NEXT_CONFLICT_CHANGE)
    meta.write(tx, meta.NEXT_CONFLICT_CHANGE, change + 1)
    if change % _RESOLVED_KEPT == 0:
        sql = (
            "DELETE FROM meshnode_conflicts WHERE detail NOT NULL AND status = 'resolved' AND NOT active AND change < ?"
        )
        tx.execute(sql, (change - _RESOLVED_KEPT,))
    return change


def _change(tx: Tx, conflict_id: bytes, assignments: str, *values: Any) -> None:
    tx.execute(
        f"UPDATE meshnode_conflicts SET {assignments}, change = ? WHERE id = ?",  # noqa: S608
        (*values, _next_change(tx), conflict_id),
    )


def select(tx: Queryable, where: str, *values: Any) -> list[Conflict]:
    """Return the conflicts that meet an SQL condition."""
    rows = tx.execute(f"SELECT {_COLUMNS} FROM meshnode_conflicts WHERE {where}", values).fetchall()  # noqa: S608
    return [_conflict(row) for row in rows]


def _conflict(row: Sequence[Any]) -> Conflict:
    """Decode a row of the conflict store. Raises CorruptStateError."""
    conflict_id, table_no, key, column, ours, our_value, position, theirs, their_value, their_no, *rest = row
    certain, status, reason, is_watched, recorded_ms, change, is_derived, cells, packed, _, active, joined = rest
    try:
        if packed is not None:
            detail, more = msgspec.msgpack.decode(packed, type=Detail), {"change": change, "joined": joined}
            return Conflict.of(conflict_id, (table_no, key), detail, Status(status), recorded_ms, active=active, **more)
        ours, theirs = _side(ours, our_value, cells), _side(theirs, their_value, cells)
        of_events = position, their_no, bool(certain), reason, bool(is_watched), bool(is_derived)
        return Conflict(
            conflict_id, table_no, key, column, ours, theirs, Status(status), recorded_ms, change, joined, *of_events
        )
    except (CodecError, msgspec.DecodeError, ValueError, TypeError) as error:
        raise CorruptStateError(f"a conflict in the database cannot be read: {error}; {REPAIR_ADVICE}") from error


def _side(rank: Rank, packed: bytes | None, packed_cells: bytes | None) -> Side:
    """Decode one side of a stored conflict. `packed` is None if its value was too large to keep.

    In a conflict between a write and a delete, `packed_cells` belongs to the write; the delete's value is None.
    """
    if type(rank) is not bytes or len(rank) != RANK_BYTES:
        raise ValueError("invalid event rank")
    cells: Any = None if packed_cells is None else cbor.decode_untrusted(packed_cells)
    if packed is None:
        return Side(rank, None, kept=False, cells=cells)
    value: Any = cbor.decode_untrusted(packed)
    return Side(rank, value, cells=None if value is None else cells)


def _packed_cells(cells: Mapping[str, Rank]) -> bytes | None:
    """Encode the event of each cell that conflicts with a delete, or return None if there is no such cell."""
    return cbor.encode(dict(cells)) if cells else None


def _packed(side: Side) -> bytes | None:
    """Encode a side's value. Return None if it is too large for the conflict store, or is already unavailable."""
    if side.has_large_value:
        return None
    packed = cbor.encode(cast("cbor.Value", side.value))
    return packed if side.kept and len(packed) <= CONFLICT_VALUE_BYTES else None
