"""Conflicts that arise in an adopted file: rows that it hides, and values that it could not keep.

They are listed and resolved together with the engine's conflicts. An open one is never dropped, because it may have the
only copy of a value. The same table keeps the user's choices between devices' versions of one row (profile §5.11).

A conflict is *active* while its row is hidden or invalid. This module does not load the engine.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import msgspec

from meshnode.codec.digest import blake3_256
from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.model.conflict import ID_BYTES, SITE_OF_RANK, Status
from meshnode.model.hlc import Hlc, Rank, rank_bytes
from meshnode.store.blobs import references
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.pending_rows import RowId

VALUE: Final = "value"
"""The kind of conflict in which one of two values lost."""
CYCLE: Final = "cycle"
"""The kind in which two moves made a row its own ancestor. The other kinds say why a row is hidden or invalid."""
DUPLICATE: Final = "duplicate"

_INCOMPLETE: Final = "incomplete"
_CLOSED_KEPT: Final = 10_000
# The values of the column `active`. The last is also active, but an automatic repair of its row has been postponed.
_INACTIVE, _ACTIVE, _AWAITS_REPAIR = range(3)
_encode = msgspec.msgpack.Encoder(enc_hook=bytes).encode


class Version(msgspec.Struct, frozen=True, array_like=True):
    """One side of a conflict: a cell's value, a row's values, or None for a delete."""

    rank: Rank
    value: Any

    @classmethod
    def local(cls, site: bytes, at_ms: int, value: Any) -> Version:
        """Return a version that was in the file and has no event."""
        return cls(rank_bytes(Hlc(max(at_ms, 0), 0), site, bytes(32)), value)

    @property
    def site(self) -> bytes:
        return self.rank[SITE_OF_RANK]


class Detail(msgspec.Struct, frozen=True):
    """What a conflict is about. If a row is hidden, it is the `first` side."""

    kind: str
    first: Version
    second: Version
    column: str | None = None
    text: str = ""
    rival: bytes | None = None  # the key of the row that is shown instead, or of the second side's row in a cycle
    undo: list[dict[str, Any]] = []  # in a cycle, the cells that undo each side's move, or none if they are unknown
    deleted_row: dict[str, Any] | None = None  # as the file last had it, if it was deleted while the conflict was open
    # The version whose migration wrote the loser by updating a whole column. The conflict ends once two devices have.
    sweep: bytes | None = None
    clashing: tuple[str, ...] = ()  # the unique columns in which the rival has the same values


class FileConflict(NamedTuple):
    id: bytes
    row: RowId
    status: Status
    active: bool  # the row is still hidden or invalid
    change: int  # the sequence number of its last change, for subscribers
    recorded_ms: int
    detail: Detail

    @property
    def is_incomplete_row(self) -> bool:
        return self.active and self.detail.kind == _INCOMPLETE


def keep_value(
    tx: Tx, row: RowId, column: str | None, ours: Version, theirs: Version, now_ms: int, *, status: Status = Status.OPEN
) -> None:
    """Record that only one of two concurrent values could be kept."""
    add(tx, row, Detail(VALUE, ours, theirs, column), now_ms, column, ours.value, theirs.rank, status=status)


def add(tx: Tx, row: RowId, detail: Detail, now_ms: int, *identity: Any, status: Status = Status.OPEN) -> bytes:
    """Record a conflict that hides no row, unless the row has one of this kind and identity already. Return its ID."""
    conflict_id = _id(tx, row, detail.kind, *identity)
    if not _select(tx, "id = ?", conflict_id):
        _save(tx, conflict_id, row, status, _INACTIVE, now_ms, detail)
    return conflict_id


def keep_deleted_row(tx: Tx, row: RowId, values: dict[str, Any]) -> None:
    """Copy a row that leaves the file into its open conflicts. The log may not have all of it when one is resolved."""
    for each in _select(tx, "table_no = ? AND key = ? AND status = 'open' AND NOT active", *row):
        save(tx, each._replace(detail=msgspec.structs.replace(each.detail, deleted_row=values)))


def set_problem(
    tx: Tx, row: RowId, detail: Detail | None, now_ms: int, *, status: Status = Status.OPEN, awaits_repair: bool = False
) -> None:
    """Record why a row is hidden or invalid, or with None that it no longer is. A user's decision on it is kept.

    `awaits_repair` says that an automatic repair of the row has been postponed.
    """
    conflict_id = None if detail is None else _id(tx, row, detail.kind, detail.rival)
    known = {each.id: each for each in _select(tx, "table_no = ? AND key = ? AND active", *row)}
    for each in known.values():
        if each.id != conflict_id:  # that reason no longer holds
            _save(tx, each.id, row, Status.RESOLVED, _INACTIVE, each.recorded_ms, each.detail)
    if detail is None or conflict_id is None:
        return
    active = _AWAITS_REPAIR if awaits_repair else _ACTIVE
    before = known.get(conflict_id)
    if before is None:
        _save(tx, conflict_id, row, status, active, now_ms, detail)
    else:
        _update_problem(tx, before, detail, now_ms, status, active)


def _update_problem(tx: Tx, before: FileConflict, detail: Detail, now_ms: int, status: Status, active: int) -> None:
    """Update the conflict of a row that stays hidden for the same reason. Only `_save` notifies subscribers."""
    conflict_id, row = before.id, before.row
    was_resolved = before.status is Status.RESOLVED
    if status is Status.RESOLVED and not was_resolved:  # for example, a user has decided it on another device
        _save(tx, conflict_id, row, status, active, before.recorded_ms, detail)
    elif was_resolved and _encode(before.detail.first.value) != _encode(detail.first.value):
        _save(tx, conflict_id, row, status, active, now_ms, detail)  # the row was edited after the user's decision
    elif _encode(msgspec.structs.replace(before.detail, clashing=detail.clashing)) != _encode(detail):
        _save(tx, conflict_id, row, before.status, active, before.recorded_ms, detail)  # new details, same status
    elif before.detail.clashing != detail.clashing:  # an earlier release did not store this field
        sql = "UPDATE meshnode_file_conflicts SET active = ?, detail = ? WHERE id = ?"
        tx.execute(sql, (active, _encode(detail), conflict_id))
    else:  # at most, it has begun or ceased to await a repair
        sql = "UPDATE meshnode_file_conflicts SET active = ? WHERE id = ? AND active <> ?"
        tx.execute(sql, (active, conflict_id, active))


def set_status(tx: Tx, conflict_id: bytes, status: Status) -> None:
    """Record the user's decision."""
    sql = "UPDATE meshnode_file_conflicts SET status = ?, change = ? WHERE id = ?"
    tx.execute(sql, (status.value, _next_change(tx), conflict_id))


def reopen(tx: Tx, row: RowId) -> None:
    """Open the conflict of a hidden row again, if it was resolved."""
    for each in _select(tx, "table_no = ? AND key = ? AND active AND status = 'resolved'", *row):
        set_status(tx, each.id, Status.OPEN)


def save(tx: Tx, conflict: FileConflict) -> None:
    """Store a conflict, replacing any with the same ID."""
    _save(tx, conflict.id, conflict.row, conflict.status, conflict.active, conflict.recorded_ms, conflict.detail)


def get(tx: Tx, conflict_id: bytes) -> FileConflict | None:
    return next(iter(_select(tx, "id = ?", conflict_id)), None)


def of_row(tx: Tx, row: RowId) -> list[FileConflict]:
    """Return a row's conflicts, closed ones too."""
    return _select(tx, "table_no = ? AND key = ?", *row)


def undecided(tx: Tx, table_no: int, kind: str) -> list[FileConflict]:
    """Return a table's open and acknowledged conflicts of one kind."""
    # `instr` only saves decoding most of the others.
    found = _select(tx, "table_no = ? AND status <> 'resolved' AND instr(detail, ?)", table_no, _encode(kind))
    return [each for each in found if each.detail.kind == kind]


def hides_remainder(tx: Tx, row: RowId) -> bool:
    """Return whether a file hides a row because it is only what an edit left of a deleted one."""
    return any(each.is_incomplete_row for each in of_row(tx, row))


def active_beside_derived(tx: Tx) -> list[FileConflict]:
    """Return the active conflicts of the rows in which the engine has also found a conflict from ancestry."""
    return _select(
        tx,
        "active AND EXISTS (SELECT 1 FROM meshnode_conflicts AS other WHERE derived = 1"
        " AND other.table_no = meshnode_file_conflicts.table_no AND other.key = meshnode_file_conflicts.key)",
    )


def open_in_changed_rows(tx: Tx, change: int) -> list[FileConflict]:
    """Return the open conflicts of the rows in which any conflict has changed after a sequence number."""
    rows = tx.execute(
        "SELECT table_no, key FROM meshnode_conflicts WHERE change > ?"
        " UNION ALL SELECT table_no, key FROM meshnode_file_conflicts WHERE change > ?",
        (change, change),
    )
    return [each for row in dict.fromkeys(rows) for each in of_row(tx, row) if each.status is Status.OPEN]


def recorded_keys(tx: Tx, table_no: int) -> list[bytes]:
    """Return the keys of a table's rows that have a record."""
    return [key for (key,) in tx.execute("SELECT key FROM meshnode_file_conflicts WHERE table_no = ?", (table_no,))]


def any_active(tx: Tx) -> bool:
    """Return whether any file hides a row."""
    return tx.execute("SELECT 1 FROM meshnode_file_conflicts WHERE active LIMIT 1").fetchone() is not None


def active_rows(tx: Tx) -> list[RowId]:
    """Return the rows that a file hides, or shows in another version than the store's."""
    return list(tx.execute("SELECT table_no, key FROM meshnode_file_conflicts WHERE active"))


def hidden_keys(tx: Tx, table_no: int) -> set[bytes]:
    """Return the encoded keys of a table's rows that its file does not show."""
    found = tx.execute("SELECT key FROM meshnode_file_conflicts WHERE table_no = ? AND active = ?", (table_no, _ACTIVE))
    return {key for (key,) in found}


def undecided_keys(tx: Tx, table_no: int) -> list[bytes]:
    """Return the encoded keys of a table's hidden or invalid rows whose conflict is not resolved."""
    sql = "SELECT key FROM meshnode_file_conflicts WHERE table_no = ? AND active AND status <> 'resolved'"
    return [key for (key,) in tx.execute(sql, (table_no,))]


def awaiting_repair(tx: Tx) -> list[RowId]:
    """Return the rows that this device will repair as soon as it can."""
    # 2 is `_AWAITS_REPAIR`.
    return list(tx.execute("SELECT table_no, key FROM meshnode_file_conflicts WHERE active = 2"))


def find_by_prefix(tx: Tx, text: str) -> list[FileConflict]:
    """Return up to two conflicts whose hexadecimal IDs start with `text`."""
    found = _select(tx, "id >= ? ORDER BY id LIMIT 2", bytes.fromhex(text.ljust(2 * ID_BYTES, "0")))
    return [each for each in found if each.id.hex().startswith(text)]


def page(tx: Tx, *, table_no: int | None, everything: bool, limit: int) -> list[FileConflict]:
    """Return the latest conflicts, newest first. Closed ones are included only with `everything`."""
    where = "(? OR status = 'open') AND table_no = coalesce(?, table_no) ORDER BY change DESC LIMIT ?"
    return _select(tx, where, everything, table_no, limit)


def changed_after(tx: Tx, change: int, limit: int) -> list[FileConflict]:
    """Return the conflicts changed after a sequence number, in order of their last change."""
    return _select(tx, "change > ? ORDER BY change LIMIT ?", change, limit)


def count_open(tx: Tx) -> int:
    return int(tx.execute("SELECT count(*) FROM meshnode_file_conflicts WHERE status = 'open'").fetchone()[0])


def _id(tx: Tx, row: RowId, *parts: Any) -> bytes:
    """Derive an ID that is the same on every device."""
    table = tx.execute("SELECT schema, name FROM meshnode_tables WHERE no = ?", row[:1]).fetchone()
    return blake3_256(_encode([*table, row[1], *parts]))[:ID_BYTES]


def _next_change(tx: Tx) -> int:
    """Return the next sequence number, and now and then delete old resolved conflicts."""
    change = meta.read_counter(tx, meta.NEXT_CONFLICT_CHANGE)
    meta.write(tx, meta.NEXT_CONFLICT_CHANGE, change + 1)
    (previous,) = tx.execute("SELECT coalesce(max(change), 0) FROM meshnode_file_conflicts").fetchone()
    if change // _CLOSED_KEPT > previous // _CLOSED_KEPT:  # the engine shares the counter, so numbers are skipped
        sql = "DELETE FROM meshnode_file_conflicts WHERE status = 'resolved' AND NOT active AND change < ?"
        tx.execute(sql, (change - _CLOSED_KEPT,))
    return change


def _save(tx: Tx, conflict_id: bytes, row: RowId, status: Status, active: int, now_ms: int, detail: Detail) -> None:
    tx.execute(
        "INSERT OR REPLACE INTO meshnode_file_conflicts VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
        (conflict_id, *row, status.value, active, _next_change(tx), now_ms, _encode(detail)),
    )
    tx.blobs_touched |= references.of_row_exist(tx, *row, missing=True)  # a conflict's content is always downloaded


def _select(tx: Tx, where: str, *values: Any) -> list[FileConflict]:
    rows = tx.execute(f"SELECT * FROM meshnode_file_conflicts WHERE {where}", values).fetchall()  # noqa: S608
    try:
        return [
            FileConflict(
                conflict_id,
                (table_no, key),
                Status(status),
                bool(active),
                change,
                recorded_ms,
                msgspec.msgpack.decode(detail, type=Detail),
            )
            for conflict_id, table_no, key, status, active, change, recorded_ms, detail in rows
        ]
    except (msgspec.DecodeError, ValueError, TypeError) as error:
        raise CorruptStateError(f"a conflict in the database cannot be read: {error}; {REPAIR_ADVICE}") from error
