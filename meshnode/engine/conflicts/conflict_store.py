"""The conflict ledger: pairs of concurrent events, and their status.

A derived conflict stays as long as it follows from ancestry. The others are closed, or were inferred by one of their
authors. Those are limited per remote site and in total, and closed ones are dropped first.

A conflict is *unlisted* (stored as 'agreed') while its values are equal or a merge rule has yet to be tried. Each row
has the sequence number of its last change, from which a subscriber can resume.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, cast

from meshnode.codec import cbor
from meshnode.errors import REPAIR_ADVICE, CodecError, CorruptStateError
from meshnode.limits import CONFLICT_VALUE_BYTES, CONFLICTS, CONFLICTS_PER_SITE
from meshnode.model.conflict import Side, Status
from meshnode.model.conflict import conflict_id as derive_id
from meshnode.model.hlc import RANK_BYTES, Rank
from meshnode.store.blobs import references
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Queryable, Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables.renames import with_current_names

OVERWRITTEN: Final = "a later write had seen both sides"
WRITTEN_HERE: Final = "written again on this device, which had both sides"
TAKEN_BACK: Final = "one of the two events was taken back"

_COLUMNS: Final = (
    "id, table_no, key, column_name, ours, our_value, position, theirs, their_value, their_no, certain, status, reason,"
    " watched, recorded_ms, change, derived, cells"
)


@dataclass(frozen=True, slots=True)
class Conflict:
    """A stored conflict. In a derived one, both sides may be other devices' writes."""

    id: bytes
    table_no: int
    key_bytes: bytes
    column: str | None  # None for a conflict between a write and a delete
    ours: Side
    position: int  # of our event in the log
    theirs: Side
    their_no: int  # site number of the author of `theirs`
    certain: bool  # False if that author may have seen our write
    status: Status
    reason: str  # why it was closed
    watched: bool
    recorded_ms: int
    change: int = 0  # sequence number of its last change
    derived: bool = False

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
    # None if the value is too large or unavailable; `cells` then says which events have the values.
    our_value = _packed(conflict.ours)
    cursor = tx.execute(
        f"INSERT OR IGNORE INTO meshnode_conflicts ({_COLUMNS}) VALUES ({', '.join('?' * 18)})",  # noqa: S608
        (
            conflict.id,
            conflict.table_no,
            conflict.key_bytes,
            conflict.column,
            conflict.ours.rank,
            our_value,
            conflict.position,
            conflict.theirs.rank,
            _packed(conflict.theirs),
            conflict.their_no,
            int(conflict.certain),
            conflict.status.value,
            conflict.reason,
            int(conflict.watched),
            conflict.recorded_ms,
            _next_change(tx),
            int(conflict.derived),
            _packed_cells(conflict.cells) if conflict.derived or our_value is None else None,
        ),
    )
    # An open conflict's attachments are downloaded even on demand, and undoing a delete may need any of the row's.
    tx.blobs_touched |= references.of_row_exist(tx, conflict.table_no, conflict.key_bytes)
    return bool(cursor.rowcount > 0)


def put(tx: Tx, conflict: Conflict) -> None:
    """Store a conflict, replacing any with the same ID."""
    tx.execute("DELETE FROM meshnode_conflicts WHERE id = ?", (conflict.id,))
    add(tx, conflict)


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
    return _select(tx, "table_no = ? AND key = ? AND derived = 1", table_no, key_bytes)


def end(tx: Tx, conflict: Conflict, status: Status, reason: str) -> None:
    """Stop watching a conflict and give it `status`, unless the user has acknowledged it. Delete an unlisted one."""
    if conflict.status is Status.UNLISTED:
        tx.execute("DELETE FROM meshnode_conflicts WHERE id = ?", (conflict.id,))
        return
    final_status = conflict.status if conflict.status is Status.ACKNOWLEDGED else status
    _change(tx, conflict.id, "status = ?, reason = ?, watched = 0", final_status.value, reason)


def acknowledge(tx: Tx, conflict_id: bytes) -> None:
    _change(tx, conflict_id, "status = ?", Status.ACKNOWLEDGED.value)


def resolve(tx: Tx, conflict_id: bytes, reason: str) -> None:
    """Mark a conflict as resolved by the user."""
    _change(tx, conflict_id, "status = ?, reason = ?, watched = 0", Status.RESOLVED.value, reason)


def mark_certain(tx: Tx, conflict_id: bytes) -> None:
    """Record that neither author had seen the other's event."""
    _change(tx, conflict_id, "certain = 1")


def mark_changed(tx: Tx, conflict_id: bytes) -> None:
    """Tell subscribers that a conflict's row has changed."""
    tx.execute("UPDATE meshnode_conflicts SET change = ? WHERE id = ?", (_next_change(tx), conflict_id))


def watched(tx: Queryable, table_no: int, key_bytes: bytes) -> list[Conflict]:
    return _select(tx, "table_no = ? AND key = ? AND watched = 1 ORDER BY no", table_no, key_bytes)


def open_deletes(tx: Queryable) -> list[Conflict]:
    """Return the open conflicts between a delete and a write."""
    return _select(tx, "watched = 1 AND status = 'open' AND column_name IS NULL")


def open_ranks(tx: Queryable) -> list[tuple[bytes, int, Rank, Rank]]:
    """Return the ID, table number and both ranks of each open conflict, which is quicker than reading it."""
    return list(tx.execute("SELECT id, table_no, ours, theirs FROM meshnode_conflicts WHERE status = 'open'"))


def rows_against_deletes(tx: Queryable) -> list[tuple[int, bytes]]:
    """Return the table number and key of each row with a derived conflict between a write and a delete."""
    sql = "SELECT DISTINCT table_no, key FROM meshnode_conflicts WHERE derived = 1 AND column_name IS NULL"
    return list(tx.execute(sql))


def watched_rows(tx: Queryable) -> Iterator[tuple[int, bytes]]:
    """Yield the table number and key of each row with a watched conflict that is not derived."""
    yield from tx.execute("SELECT DISTINCT table_no, key FROM meshnode_conflicts WHERE watched = 1 AND NOT derived")


def possible(tx: Queryable, their_no: int, first: int, last: int) -> list[Conflict]:
    """Return the unconfirmed conflicts between a site and our events in a range of log positions."""
    return _select(
        tx, "certain = 0 AND watched = 1 AND their_no = ? AND position BETWEEN ? AND ?", their_no, first, last
    )


def get(tx: Queryable, conflict_id: bytes) -> Conflict | None:
    return next(iter(_select(tx, "id = ? AND status <> 'agreed'", conflict_id)), None)


def find_by_prefix(tx: Queryable, text: str) -> list[Conflict]:
    """Return the listed conflicts whose hexadecimal IDs start with `text`; at most two, which shows an ambiguity."""
    lowest = bytes.fromhex(text if len(text) % 2 == 0 else text + "0")
    return [
        each
        for each in _select(tx, "id >= ? AND status <> 'agreed' ORDER BY id LIMIT 2", lowest)
        if each.id.hex().startswith(text)
    ]


def page(tx: Queryable, *, table_no: int | None, everything: bool, limit: int) -> list[Conflict]:
    """Return the latest conflicts, newest first. Closed ones are included only with `everything`."""
    conditions = ["status <> 'agreed'" if everything else "status = 'open'"]
    values = list[Any]()
    if table_no is not None:
        conditions.append("table_no = ?")
        values.append(table_no)
    return _select(tx, f"{' AND '.join(conditions)} ORDER BY no DESC LIMIT ?", *values, limit)


def changed_after(tx: Queryable, change: int, limit: int) -> list[Conflict]:
    """Return the conflicts changed after a sequence number, in order of their last change."""
    return _select(tx, "change > ? AND status <> 'agreed' ORDER BY change LIMIT ?", change, limit)


def last_change(tx: Tx) -> int:
    """Return the latest sequence number. Numbers are never reused."""
    return meta.read_counter(tx, meta.NEXT_CONFLICT_CHANGE) - 1


def count_open(tx: Queryable) -> tuple[int, int]:
    """Return the numbers of certain and of possible open conflicts."""
    sql = "SELECT coalesce(sum(certain), 0), count(*) FROM meshnode_conflicts WHERE status = 'open'"
    certain, every = tx.execute(sql).fetchone()
    return int(certain), int(every - certain)


def of_sites(tx: Queryable, sites: Iterable[bytes]) -> list[Conflict]:
    """Return the watched, inferred conflicts that involve any of these sites."""
    wanted = frozenset(sites)
    found = _select(tx, "watched = 1 AND NOT derived")
    return [each for each in found if each.ours.site in wanted or each.theirs.site in wanted]


def remove_row(tx: Tx, table_no: int, key_bytes: bytes) -> None:
    tx.execute("DELETE FROM meshnode_conflicts WHERE table_no = ? AND key = ?", (table_no, key_bytes))


def rename_column(tx: Tx, entry: TableEntry, old: str, new: str) -> None:
    """Make a table's conflicts refer to a column by its new name. A conflict's ID depends on that name."""
    for conflict in _select(tx, "table_no = ? AND (column_name = ? OR column_name IS NULL)", entry.no, old):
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


def _with_column_renamed(side: Side, old: str, new: str) -> Side:
    """Rename a column in a side's value. Only a write that conflicts with a delete has a dict of columns."""
    if not isinstance(side.value, dict):
        return side
    return replace(side, value=dict(with_current_names(side.value, {old: new})))


def trim(tx: Tx, sites: Iterable[int]) -> dict[int, int]:
    """Enforce the size limits. Return the number of open conflicts dropped, by site number."""
    dropped_open: dict[int, int] = {}
    for their_no in sites:
        _drop(tx, dropped_open, their_no, _count(tx, their_no) - CONFLICTS_PER_SITE)
    excess = int(tx.execute("SELECT count(*) FROM meshnode_conflicts WHERE derived = 0").fetchone()[0]) - CONFLICTS
    if excess > 0:  # drop from the site that has the most
        sql = "SELECT their_no, count(*) FROM meshnode_conflicts WHERE derived = 0 GROUP BY 1 ORDER BY 2 DESC LIMIT 1"
        _drop(tx, dropped_open, tx.execute(sql).fetchone()[0], excess)
    return dropped_open


def read_all(tx: Queryable) -> Iterator[Conflict]:
    """Yield all conflicts in the order they were recorded."""
    for row in tx.execute(f"SELECT {_COLUMNS} FROM meshnode_conflicts ORDER BY no"):  # noqa: S608
        yield _conflict(row)


def _count(tx: Tx, their_no: int) -> int:
    sql = "SELECT count(*) FROM meshnode_conflicts WHERE their_no = ? AND derived = 0"
    return int(tx.execute(sql, (their_no,)).fetchone()[0])


def _drop(tx: Tx, dropped_open: dict[int, int], their_no: int, count: int) -> None:
    """Delete `count` of a site's oldest conflicts, closed ones first. Add the open ones to `dropped_open`."""
    if count <= 0:
        return
    rows = tx.execute(
        "SELECT no, status FROM meshnode_conflicts WHERE their_no = ? AND derived = 0"
        " ORDER BY status = 'open', status <> 'agreed', no LIMIT ?",
        (their_no, count),
    ).fetchall()
    tx.executemany("DELETE FROM meshnode_conflicts WHERE no = ?", [(no,) for no, _ in rows])
    was_open = sum(status == Status.OPEN.value for _, status in rows)
    if was_open:
        dropped_open[their_no] = dropped_open.get(their_no, 0) + was_open


def _next_change(tx: Tx) -> int:
    change = meta.read_counter(tx, meta.NEXT_CONFLICT_CHANGE)
    meta.write(tx, meta.NEXT_CONFLICT_CHANGE, change + 1)
    return change


def _change(tx: Tx, conflict_id: bytes, assignments: str, *values: Any) -> None:
    tx.execute(
        f"UPDATE meshnode_conflicts SET {assignments}, change = ? WHERE id = ?",  # noqa: S608
        (*values, _next_change(tx), conflict_id),
    )


def _select(tx: Queryable, where: str, *values: Any) -> list[Conflict]:
    rows = tx.execute(f"SELECT {_COLUMNS} FROM meshnode_conflicts WHERE {where}", values).fetchall()  # noqa: S608
    return [_conflict(row) for row in rows]


def _conflict(row: Sequence[Any]) -> Conflict:
    """Decode a row of the ledger. Raises CorruptStateError."""
    conflict_id, table_no, key, column, ours, our_value, position, theirs, their_value, their_no, *rest = row
    certain, status, reason, is_watched, recorded_ms, change, is_derived, cells = rest
    try:
        return Conflict(
            conflict_id,
            table_no,
            key,
            column,
            _side(ours, our_value, cells),
            position,
            _side(theirs, their_value, cells),
            their_no,
            bool(certain),
            Status(status),
            reason,
            bool(is_watched),
            recorded_ms,
            change,
            bool(is_derived),
        )
    except (CodecError, ValueError) as error:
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
    """Encode a side's value. Return None if it is too large for the ledger, or is already unavailable."""
    if side.has_large_value:
        return None
    packed = cbor.encode(cast("cbor.Value", side.value))
    return packed if side.kept and len(packed) <= CONFLICT_VALUE_BYTES else None
