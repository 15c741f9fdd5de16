"""Record an adopted file's conflicts: rows that it hides, and values that it could not keep.

The queries here leave out the conflicts between events. This module does not load the engine.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

import msgspec

from meshnode.codec.digest import blake3_256
from meshnode.engine.conflicts import conflict_store, repeats
from meshnode.engine.conflicts.conflict_store import encode_detail
from meshnode.engine.conflicts.records import Effect, RowConflict
from meshnode.model.conflict import ID_BYTES, VALUE, Detail, Kind, Status, Version
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.stored_bases import all_loaded
from meshnode.store.tables.pending_rows import OF_FILE, RowId, row_ids

__all__ = ["VALUE", "Detail", "Version"]

_UNLISTED: Final = f"active AND status = '{Status.UNLISTED.value}'"  # see `showing/arrivals.py`
_AWAITING: Final = "awaits a parent or a repair"  # the `reason` of such a conflict


def keep_value(
    tx: Tx,
    row: RowId,
    column: str | None,
    ours: Version,
    theirs: Version,
    now_ms: int,
    *,
    status: Status = Status.OPEN,
    parent_cells: Sequence[dict[str, Any]] = (),
) -> None:
    """Record that only one of two concurrent values could be kept."""
    detail = Detail(VALUE, ours, theirs, column, parent_cells=[*parent_cells])
    add(tx, row, detail, now_ms, column, ours.value, theirs.rank, status=status)


def add(tx: Tx, row: RowId, detail: Detail, now_ms: int, *identity: Any, status: Status = Status.OPEN) -> bytes:
    """Record a conflict that hides no row, unless the row has one of this kind and identity already. Return its ID."""
    conflict_id = _id(tx, row, detail.kind, *identity)
    if conflict_store.get(tx, conflict_id) is None:
        conflict_store.put(tx, RowConflict.of(conflict_id, row, detail, status, now_ms))
        repeats.join(tx, row)
    return conflict_id


def add_or_renew(tx: Tx, row: RowId, detail: Detail, now_ms: int, *identity: Any) -> None:
    """Like `add`, but open a resolved conflict again if the value has since lost to another write."""
    new = RowConflict.of(_id(tx, row, detail.kind, *identity), row, detail, Status.OPEN, now_ms)
    known = conflict_store.get(tx, new.id)
    if known is None or (known.status is Status.RESOLVED and known.theirs.rank != new.theirs.rank):
        conflict_store.put(tx, new)
        repeats.join(tx, row)


def replace_with(tx: Tx, row: RowId, detail: Detail, now_ms: int, *identity: Any, status: Status = Status.OPEN) -> None:
    """Like `add`, but replace the conflict of this kind and identity."""
    conflict_store.put(tx, RowConflict.of(_id(tx, row, detail.kind, *identity), row, detail, status, now_ms))
    repeats.join(tx, row)


def end(tx: Tx, row: RowId, kind: str, *identity: Any) -> None:
    """Resolve the conflict that `add` has recorded under this kind and identity, if there is one."""
    conflict = conflict_store.get(tx, _id(tx, row, kind, *identity))
    if conflict is not None and conflict.status is not Status.RESOLVED:
        conflict_store.set_status(tx, conflict.id, Status.RESOLVED)


def keep_deleted_row(tx: Tx, row: RowId, values: dict[str, Any]) -> None:
    """Copy a row that leaves the file into its open conflicts. The log may not have all of it when one is resolved."""
    for each in conflict_store.of_file_row(tx, row) if has_had_any(tx, row) else ():  # that query is quicker
        if each.is_open and not each.active:
            detail = msgspec.structs.replace(each.detail, deleted_row=all_loaded(values))
            conflict_store.put(tx, replace(each, stored_detail=detail))


def keep_hidden_rows(tx: Tx, table_no: int, successor_no: int, now_ms: int) -> None:
    """Keep a table's hidden rows listed, although a migration has not copied them to its new key.

    `successor_no` is the replicated table with that key, which may be the same.
    """
    for each in conflict_store.row_conflicts(tx, "table_no = ? AND active", table_no):
        if each.column is None and not each.is_dismissed:
            left_out = Version.local(meta.read_bytes(tx, meta.SITE), now_ms, None)
            text = "hidden when a migration changed the primary key"
            detail = Detail(VALUE, each.detail.first, left_out, text=text, is_left_out=True)
            add(tx, RowId(successor_no, each.key_bytes), detail, now_ms)


def set_problem(
    tx: Tx, row: RowId, detail: Detail | None, now_ms: int, *, status: Status = Status.OPEN, awaits_repair: bool = False
) -> None:
    """Record why a row is hidden or invalid, or with None that it no longer is. A user's decision on it is kept."""
    known = {each.id: each for each in conflict_store.row_conflicts(tx, "table_no = ? AND key = ? AND active", *row)}
    if detail is not None:
        effect = Effect.AWAITS_REPAIR if awaits_repair else Effect.HIDES
        conflict = RowConflict.of(_id(tx, row, detail.kind, detail.rival), row, detail, status, now_ms, effect=effect)
        _update_problem(tx, known.pop(conflict.id, None), conflict)
    for each in known.values():  # that reason no longer holds
        if each.status is Status.UNLISTED:
            conflict_store.remove(tx, each.id)
            continue
        conflict_store.put(tx, replace(each, status=Status.RESOLVED, effect=Effect.NONE, joined=None))
        conflict_store.release_repeats(tx, each.id)
    if known or detail is not None:
        repeats.join(tx, row)


def _update_problem(tx: Tx, before: RowConflict | None, new: RowConflict) -> None:
    """Store the conflict of a hidden row. `before` is the one that it had for the same reason."""
    was_resolved = before is not None and before.status is Status.RESOLVED
    if before is None or (was_resolved and _has_new_write(before, new)):  # the decision did not cover it
        conflict_store.put(tx, new)
    elif new.status is Status.RESOLVED and not was_resolved:  # for example, a user has decided it on another device
        conflict_store.put(tx, replace(new, recorded_ms=before.recorded_ms))
    elif _notified_detail(before) != _notified_detail(new):
        conflict_store.put(tx, replace(new, status=before.status, recorded_ms=before.recorded_ms))
    elif (before.effect, encode_detail(before.detail)) != (new.effect, encode_detail(new.detail)):
        sql = "UPDATE meshnode_conflicts SET active = ?, detail = ? WHERE id = ?"
        tx.execute(sql, (new.effect.value, encode_detail(new.detail), new.id))


def _has_new_write(before: RowConflict, new: RowConflict) -> bool:
    if before.detail.version not in (None, new.detail.version):
        return True
    return encode_detail([before.column, before.ours.value]) != encode_detail([new.column, new.ours.value])


def _notified_detail(conflict: RowConflict) -> bytes:
    """Return a conflict's encoded detail, without the fields that can change without notifying subscribers."""
    return encode_detail(msgspec.structs.replace(conflict.detail, clashing=(), version=None))


def reopen(tx: Tx, row: RowId) -> None:
    for each in conflict_store.row_conflicts(tx, "table_no = ? AND key = ? AND active AND status = 'resolved'", *row):
        conflict_store.set_status(tx, each.id, Status.OPEN)


def set_awaiting(tx: Tx, row: RowId, *, awaits: bool) -> None:
    """Record whether a row with an unlisted conflict awaits a parent or another device's repair."""
    sql = f"UPDATE meshnode_conflicts SET reason = ? WHERE table_no = ? AND key = ? AND {_UNLISTED}"  # noqa: S608
    tx.execute(sql, (_AWAITING if awaits else "", *row))


def is_awaiting(tx: Tx, row: RowId) -> bool:
    return bool(conflict_store.select(tx, f"table_no = ? AND key = ? AND {_UNLISTED} AND reason <> ''", *row))


def is_dismissed(tx: Tx, row: RowId) -> bool:
    """Return whether a user has decided to leave a row hidden over a unique value."""
    return any(x.active and x.is_dismissed and x.kind is Kind.UNIQUE for x in conflict_store.of_file_row(tx, row))


def has_undecided_key(tx: Tx, row: RowId) -> bool:
    """Return whether a hidden duplicate has a key that a user gave it, and nobody has decided against that."""
    return any(each.detail.has_chosen_key and not each.is_dismissed for each in conflict_store.of_file_row(tx, row))


def any_unlisted(tx: Tx, file_no: int) -> bool:
    return bool(conflict_store.select(tx, f"{_UNLISTED} AND {OF_FILE} LIMIT 1", file_no))


def list_unlisted(tx: Tx, file_no: int, now_ms: int, wait_ms: int | None) -> None:
    """Open a file's unlisted conflicts. One that `is_awaiting` must be `wait_ms` old, and with None stays."""
    # A conflict that is dated in the future counts as old, because the clock was set back.
    is_due = "reason = '' OR (? AND ? - recorded_ms NOT BETWEEN 0 AND ? - 1)"
    where = f"{_UNLISTED} AND {OF_FILE} AND ({is_due})"
    for each in conflict_store.row_conflicts(tx, where, file_no, wait_ms is not None, now_ms, wait_ms):
        conflict_store.put(tx, replace(each, status=Status.OPEN))
        repeats.join(tx, each.row)


def remove_table(tx: Tx, table_no: int, *, keep_values: bool) -> None:
    """Delete a table's conflicts. `keep_values` spares those that may have the only copy of a value."""
    found = conflict_store.row_conflicts(tx, "table_no = ? AND detail NOT NULL", table_no)
    ids = [(each.id,) for each in found if not (keep_values and each.detail.kind == VALUE)]
    tx.executemany("DELETE FROM meshnode_conflicts WHERE id = ?", ids)


def undecided(tx: Tx, table_no: int, kind: str) -> list[RowConflict]:
    """Return a table's open and acknowledged conflicts of one kind."""
    # `instr` only saves decoding most of the others.
    where = "table_no = ? AND status <> 'resolved' AND instr(detail, ?)"
    return [
        each
        for each in conflict_store.row_conflicts(tx, where, table_no, encode_detail(kind))
        if each.detail.kind == kind
    ]


def with_text(tx: Tx, text: str) -> list[RowConflict]:
    """Return the conflicts of any status whose detail has this text."""
    found = conflict_store.row_conflicts(tx, "instr(detail, ?)", encode_detail(text))
    return [each for each in found if each.detail.text == text]


def has_had_any(tx: Tx, row: RowId) -> bool:
    """Return whether a row has a conflict of any kind and status, even one between events."""
    return tx.execute("SELECT 1 FROM meshnode_conflicts WHERE table_no = ? AND key = ?", row).fetchone() is not None


def any_active(tx: Tx) -> bool:
    return tx.execute("SELECT 1 FROM meshnode_conflicts WHERE active LIMIT 1").fetchone() is not None


def active_rows(tx: Tx) -> list[RowId]:
    """Return the rows that a file hides, or shows in another version than the store's."""
    return row_ids(tx.execute("SELECT table_no, key FROM meshnode_conflicts WHERE active"))


def hidden_keys(tx: Tx, table_no: int) -> dict[bytes, bool]:
    """Return the encoded keys of a table's rows that its file does not show, and whether each conflict is resolved."""
    sql = "SELECT key, status = 'resolved' FROM meshnode_conflicts WHERE table_no = ? AND active AND active = ?"
    return dict(tx.execute(sql, (table_no, Effect.HIDES.value)))


def awaiting_repair(tx: Tx) -> list[RowId]:
    return row_ids(tx.execute(f"SELECT table_no, key FROM meshnode_conflicts WHERE active = {Effect.AWAITS_REPAIR}"))  # noqa: S608


def _id(tx: Tx, row: RowId, *parts: Any) -> bytes:
    """Derive an ID that is the same on every device."""
    table = tx.execute("SELECT schema, name FROM meshnode_tables WHERE no = ?", (row.table_no,)).fetchone()
    return blake3_256(encode_detail([*table, row.key, *parts]))[:ID_BYTES]
