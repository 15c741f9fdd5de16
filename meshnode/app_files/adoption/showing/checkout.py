"""Plan a checkout in the store, and confirm or undo it once the file has committed or failed to.

The two databases cannot commit together. So the store commits first, keeping the earlier base rows, and the position
that the file holds afterwards shows which of the two versions it has.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Final

import msgspec

from meshnode.app_files.adoption.authoring import cycles, merged_rows, moved_deletes
from meshnode.app_files.adoption.first_contact import former_keys, missed_deletes
from meshnode.app_files.adoption.repairing.repairs import Repairs, last_values
from meshnode.app_files.adoption.row_identity import id_clashes
from meshnode.app_files.adoption.row_identity.parents import parent_key
from meshnode.app_files.adoption.showing import (
    doubtful_rows,
    leftovers,
    set_back,
    unconverted,
    unique_choices,
    visibility,
    wrong_totals,
)
from meshnode.app_files.adoption.showing.affected_rows import AffectedRows, has_conflict
from meshnode.app_files.adoption.showing.arrivals import Arrivals, awaiting_rows, end_wait
from meshnode.app_files.adoption.showing.batches import next_batch, pages
from meshnode.app_files.adoption.showing.created_tables import TableWaits
from meshnode.app_files.adoption.showing.deferred_values import DeferredValues
from meshnode.app_files.adoption.showing.doubtful_rows import Doubt
from meshnode.app_files.adoption.showing.edits import EditPages, FileEdits
from meshnode.app_files.adoption.showing.incoming import Incoming
from meshnode.app_files.adoption.showing.old_changes import OldChanges
from meshnode.app_files.adoption.showing.version_rows import VersionRows
from meshnode.app_files.adoption.state import base_rows, file_conflicts, moved_ids, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden
from meshnode.app_files.adoption.state.file_conflicts import Detail, Version
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference, Values, differing
from meshnode.app_files.sqlite.trigger_replay import KnownError
from meshnode.errors import NotFoundError, UsageError
from meshnode.limits import MIB
from meshnode.model.blobs import LargeValue
from meshnode.model.conflict import Status
from meshnode.model.hlc import Rank
from meshnode.model.tokens import without_internal
from meshnode.store.log import changes, key_marks
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableNumbers
from meshnode.store.tables import base_values, pending_rows, queries, whole_rows
from meshnode.store.tables.adopted_files import CaptureGap, FileState
from meshnode.store.tables.pending_rows import OF_FILE, QueueReader, RowId

_UNDONE: Final = b"undone"  # the changeset that keeps the rows of an undone checkout together
_OUTDATED: Final = "not shown: the edit is from an older version, and appears once its device has been upgraded"
_UNCONVERTED: Final = "not converted: a migration has missed this value of an older version, so check it"
_MERGED: Final = "merged with another row, which gets its values once their authors have synced"
_TEXTS: Final = {
    Hidden.INCOMPLETE: "hidden: the row was edited on one device and deleted on another",
    Hidden.SAME_ID: "hidden: another row has the same id; resolving gives this one a new id",
    Hidden.UNIQUE: "hidden: another row has the same unique value",
    Hidden.DUPLICATE: "merged with an equal row",
    Hidden.ORPHAN: "hidden: the row that it refers to is deleted, hidden or has not arrived",
}


class StoppedError(Exception):
    """Rolls back the plan of a long checkout, so that a node can stop. Its rows stay pending."""


class Plan(msgspec.Struct):
    """What one checkout writes to the file."""

    edits: EditPages = msgspec.field(default_factory=EditPages)
    more: bool = False  # further rows are ready
    is_behind: bool = False  # that, or a peer is sending a backlog
    delayed: bool = False  # other rows wait for the rest of a changeset
    awaits_repair: bool = False  # this device has a row to repair, and cannot do it yet
    awaited_deletes: set[Rank] = set()  # deletes that it will undo once their authors' watermarks cover them
    has_unlisted: bool = False  # hidden rows wait for changes that may still arrive, before they count as conflicts
    unmigrated: set[int] = set()  # tables with rows that wait until the file is migrated
    awaited: set[str] = set()  # the missing tables for which other rows wait
    hidden: list[RowId] = []  # the rows that it hides, and that were not hidden before
    moved: list[RowId] = []  # the rows to which it gives other keys
    id_moves: list[moved_ids.Move] = []  # the ids that its edits take from the file's rows, for any reason
    provisional: set[RowId] = set()  # hidden rows whose parents may be in a later batch
    doubts: dict[RowId, Doubt] = {}  # the rows whose totals have to be checked
    wrong_totals: list[KnownError] = []  # from earlier checkouts
    signed: bytes | None = None  # for the file's `Stamp`


def plan(
    workspace: Workspace,
    rejected: Mapping[RowId, str],
    tables: TableWaits,
    old: OldChanges,
    gap: CaptureGap | None,
    queue: QueueReader,
    arrivals: Arrivals,
    deferred: DeferredValues,
    is_stopping: Callable[[], bool],
) -> Plan:
    """Move the base to the store's state for the next batch of rows, and return the edits that the file needs.

    Raises StoppedError between two pages if `is_stopping`.
    """
    tx = workspace.tx
    # After an upgrade, decide hidden rows again, so that all devices come to hide the same ones.
    if meta.read(tx, meta.VISIBILITY_RULES) != visibility.RULES:
        pending_rows.add(tx, file_conflicts.active_rows(tx))
        meta.write(tx, meta.VISIBILITY_RULES, visibility.RULES)
    batch = next_batch(workspace, tables, old, queue)
    arrivals.observe(workspace, batch)
    former_keys.correct_copies(workspace, batch.rows)
    moved_deletes.list_missed_deletes(workspace, batch.rows)
    incoming = Incoming(workspace, rejected, old, VersionRows(workspace, tables.missing_elsewhere), deferred)
    postponed = [row for row in file_conflicts.awaiting_repair(tx) if row.table_no in workspace.tables]
    # A row that is hidden over its id can be renumbered once a neighboring id shows that the ids are a counter.
    others = (*postponed, *id_clashes.hidden_neighbors(workspace, batch.rows))
    rows = list(dict.fromkeys([*batch.rows, *(row for row in others if row not in old.blocked)]))
    result = Plan(more=batch.more, delayed=batch.delayed, unmigrated=incoming.unmigrated, awaited=tables.awaited)
    result.is_behind = arrivals.is_behind
    remaining = pages(workspace, rows)
    while remaining:
        _plan_page(workspace, incoming, remaining, gap, result)
        if remaining and is_stopping():
            raise StoppedError
    result.wrong_totals = wrong_totals.known_errors(workspace, result.edits, result.doubts)
    old.update_authors(workspace)
    result.has_unlisted = arrivals.list_overdue(workspace)
    return result


def _plan_page(
    workspace: Workspace, incoming: Incoming, remaining: list[list[RowId]], gap: CaptureGap | None, result: Plan
) -> None:
    """Move the first of the `remaining` pages into the plan. If its outcome may depend on the others, move them too."""
    tx, rows, affected = workspace.tx, remaining.pop(0), AffectedRows(workspace)
    repairs = Repairs(workspace, affected.before, affected.verdicts)
    while True:  # a repair writes events, so its rows are decided again until no repair is left
        decided = affected.update(incoming.take(rows, absent=repairs.shared))
        if remaining and not affected.only_adds_rows():
            decided = list(dict.fromkeys(decided + affected.update(incoming.take(chain(*remaining)))))
            remaining.clear()
        if not (changes := repairs.find(decided)):
            break
        unconverted.write_keeping_track(workspace, [each for row in changes for each in changes[row]])
        rows = list(changes)
    edits = FileEdits(workspace, affected.before, affected.after)
    result.edits.add(page := edits.all())
    result.id_moves += moved_ids.in_edits(workspace, page)
    result.awaits_repair |= bool(repairs.postponed)
    result.awaited_deletes |= repairs.awaited_deletes
    result.moved += repairs.moved
    undo = [(*row, (base := affected.before[row]) and base_rows.pack(tx, row, base)) for row in edits.rows]
    tx.executemany("INSERT OR IGNORE INTO meshnode_undo VALUES (?, ?, ?)", undo)  # an earlier page may have the row
    _record_hidden(workspace, affected, repairs, result)
    _report_visibility(workspace, ((row, affected.before[row], base) for row, base in affected.after.items()))
    cycles.record(workspace, affected.before, affected.after)
    set_back.record(workspace, affected.before, affected.after)
    result.doubts |= doubtful_rows.find(workspace, affected.before, affected.after)
    if gap is not None:
        # A row that now enters the file may be one that the application deleted during the gap.
        shown = (row for row, base in affected.after.items() if base is not None and not base.hidden)
        missed_deletes.record(workspace, gap, (row for row in shown if affected.before[row] is None))
    base_values.release(tx, dict.fromkeys([*incoming.taken, *affected.after]))
    incoming.taken.clear()


def _record_hidden(workspace: Workspace, affected: AffectedRows, repairs: Repairs, result: Plan) -> None:
    """Bring the conflicts of the decided rows up to date, and list the newly hidden ones in the plan."""
    tx = workspace.tx
    any_active = bool(affected.after) and file_conflicts.any_active(tx)
    awaiting = awaiting_rows(workspace, affected, repairs.expected)
    for row, base in affected.after.items():
        before, detail = affected.before[row], None
        if base is not None and has_conflict(base):
            detail = describe(workspace, row, base, affected.verdicts[row].missing)
            # An orphan that was never shown may get its parent in a later batch.
            if base.hidden is Hidden.ORPHAN and (before is None or before.hidden) and result.more:
                result.provisional.add(row)
            elif base.hidden and (before is None or before.hidden is not base.hidden):
                result.hidden.append(row)
        # The row has been deleted. An INCOMPLETE one was only what an edit had left of an earlier delete.
        if base is None and before is not None and before.hidden is not Hidden.INCOMPLETE:
            moved_deletes.relist_after_arrival(workspace, row)
            file_conflicts.keep_deleted_row(tx, row, before.values)  # its open conflicts may have to restore it
        if detail is not None or any_active:  # without a detail, this ends the row's conflict, if it has one
            if detail is not None and row not in awaiting:
                end_wait(tx, row)
            status = Status.UNLISTED if result.is_behind or row in awaiting else Status.OPEN
            if unique_choices.is_disputed(workspace, row, base):  # users made opposite choices, so ask again
                file_conflicts.reopen(tx, row)
            elif base is not None and _is_decided(workspace, row, base):
                status = Status.RESOLVED
            awaits_repair = row in repairs.postponed
            file_conflicts.set_problem(tx, row, detail, workspace.now_ms, status=status, awaits_repair=awaits_repair)
            if row in awaiting:
                file_conflicts.set_awaiting(tx, row, awaits=True)


def _is_decided(workspace: Workspace, row: RowId, base: BaseRow) -> bool:
    """Return whether a hidden row's conflict needs nothing from the user, and so is recorded as resolved."""
    if base.hidden is Hidden.UNIQUE and base.rival is not None:
        return unique_choices.is_left_hidden(workspace, row, base.rival)  # a user has chosen, perhaps elsewhere
    table = workspace.tables[row.table_no]
    if base.hidden is Hidden.INCOMPLETE and (latest := workspace.latest_columns(table)):
        stored = store_rows.load(workspace.tx, table, row.key)
        edited = without_internal(stored.state.columns) if stored else {}
        return bool(edited) and latest.issuperset(edited)  # the merge rule `latest` never conflicts with a delete
    if base.hidden is not Hidden.DUPLICATE or _has_chosen_key(workspace, row, base):
        return False
    # A duplicate loses nothing, unless it has values that have yet to be copied to the row shown instead.
    merged = merged_rows.find(workspace, row, base)
    return not (merged and merged.waiting)


def _has_chosen_key(workspace: Workspace, row: RowId, base: BaseRow) -> bool:
    """Return whether a user has changed the key of a duplicate or its rival, as when both users rename a tag.

    One proof is enough, because a released file's key change is signed as an unrelated insert.
    """
    table = workspace.tables[row.table_no]
    if base.hidden is not Hidden.DUPLICATE or base.merged or table.token is not None:
        return False
    rival = base_rows.get(workspace.tx, RowId(table.no, base.rival or b""))
    has_other_key = rival is not None and differing(base.file_row, rival.file_row, table.app.key_names)
    is_new_key = partial(key_marks.is_new_key, workspace.tx, workspace.context.sites, table.no)
    return bool(has_other_key) and (is_new_key(row.key) or is_new_key(base.rival or b""))


def resolve_plan(session: Session, *, committed: bool) -> None:
    """Confirm the checkout that the store has recorded if the file has `committed` it, and otherwise undo it."""

    def job(workspace: Workspace, state: FileState) -> None:
        wrong_totals.conclude(workspace, state, committed=committed)
        if committed and state.planned is not None:
            confirm(workspace.tx, workspace.file_no)
            state.position = state.planned
            if not state.former_mesh:  # the checkout has cleared the file's notes
                state.note = None
        else:
            undo(workspace)
        state.planned = None

    session.update(job)


def confirm(tx: Tx, file_no: int) -> None:
    """Drop the earlier base rows of a checkout that the file has committed."""
    base_values.release_undo(tx, file_no)
    tx.execute(f"DELETE FROM meshnode_undo WHERE {OF_FILE}", (file_no,))  # noqa: S608


def undo(workspace: Workspace) -> None:
    """Restore the base rows of a checkout that the file has not committed, and queue the rows again."""
    tx, file_no, restored = workspace.tx, workspace.file_no, []
    for table_no, key, packed in tx.execute(f"SELECT * FROM meshnode_undo WHERE {OF_FILE}", (file_no,)).fetchall():  # noqa: S608
        row = RowId(table_no, key)
        planned, earlier = base_rows.get(tx, row), packed and base_rows.read(tx, packed)
        base_rows.replace(tx, row, planned, earlier)
        if _is_hidden(planned) != _is_hidden(earlier):  # the others need not stay in memory
            restored.append((row, planned, earlier))
        pending_rows.add(tx, [row], _UNDONE)
    _report_visibility(workspace, restored)
    confirm(tx, file_no)  # only discards the saved base rows


def describe(workspace: Workspace, row: RowId, base: BaseRow, missing: list[Reference]) -> Detail | None:
    """Return the conflict for a row that the file hides, or shows in another version than the store's."""
    table, site = workspace.tables[row.table_no], workspace.context.site
    stored = store_rows.load(workspace.tx, table, row.key)
    if stored is None or base.hidden is Hidden.DELETED:
        return None
    if not (base.hidden or base.problem or base.outdated or base.unconverted):
        return leftovers.describe(workspace, table, base, stored)
    if not (base.hidden or base.problem or base.outdated):
        name = base.unconverted[0]
        missed = Version(stored.newest([name]), base.mesh_row.get(name))
        return Detail(file_conflicts.VALUE, missed, missed, name, _UNCONVERTED)
    if not (base.hidden or base.problem):  # shown, but without an edit by an older version of the application
        name = base.outdated[0]
        theirs = Version(stored.newest([name]), stored.values.get(name))
        return Detail(file_conflicts.VALUE, theirs, Version.local(site, 0, base.values[name]), name, _OUTDATED)
    if base.hidden in (Hidden.NO, Hidden.INVALID):  # the store's version is invalid; the file may show an earlier one
        invalid = Version(stored.latest, without_internal(stored.values))
        shown = Version.local(site, 0, None if base.hidden else without_internal(base.file_row))
        text = f"{'hidden' if base.hidden else 'not shown'}: {base.problem}"
        return Detail(Hidden.INVALID, invalid, shown, text=text, refusal=base.problem)
    has_chosen_key = _has_chosen_key(workspace, row, base)
    return Detail(
        base.hidden,
        _hidden_side(workspace, row, base, stored),
        _cause_side(workspace, row, base, stored, missing),
        text=_MERGED if base.merged else _TEXTS[base.hidden],
        rival=base.rival,
        clashing=table.app.key_names if has_chosen_key else unique_choices.clashing_columns(workspace, table, base),
        has_chosen_key=has_chosen_key,
        version=unique_choices.version_of(workspace, row) if base.hidden is Hidden.UNIQUE else None,
    )


def _hidden_side(workspace: Workspace, row: RowId, base: BaseRow, stored: StoreRow) -> Version:
    """Return the first side of a hidden row's conflict: the values that would come back, and the write at issue."""
    table, values = workspace.tables[row.table_no], base.values
    if base.hidden is Hidden.INCOMPLETE:  # a delete has cleared the unedited cells, so take them from the log
        values = _as_restored(workspace, row, base, stored)
    if base.hidden is Hidden.UNIQUE and base.rival is not None:  # the write that first gave it the unique value
        rank = unique_choices.claim_rank(workspace, row, stored)
    else:  # its latest write, counting only the unique columns if it clashes with another row
        rank = stored.newest(table.app.claimed if base.rival else stored.values)
    return Version(rank, without_internal(values))


def _as_restored(workspace: Workspace, row: RowId, base: BaseRow, stored: StoreRow) -> Values:
    """Return an incomplete row as a choice would bring it back, without the large values that have not arrived."""
    table = workspace.tables[row.table_no]
    values = last_values(workspace, table, stored, base, whole_rows.history(workspace.tx, *row))
    replaced = {former for name, former in workspace.former_names(table).items() if name in values}
    # The edit may be to a column that the file no longer has.
    names = {*table.cells, *stored.state.columns, *(base.values.keys() - replaced)}
    absent = {name: each for name, each in values.items() if type(each) is LargeValue}
    in_base = {name: base.values[name] for name, each in absent.items() if each.stands_for(base.values.get(name))}
    return {name: each for name, each in values.items() if name in names and name not in absent} | in_base


def _cause_side(workspace: Workspace, row: RowId, base: BaseRow, stored: StoreRow, missing: list[Reference]) -> Version:
    """Return the second side of a hidden row's conflict: the row shown instead, its parent's delete, or its own."""
    table = workspace.tables[row.table_no]
    cause, values = stored, None
    parents = ((workspace.parent_table(each), parent_key(workspace, each, base.mesh_row)) for each in missing)
    if base.rival is not None and (rival := store_rows.load(workspace.tx, table, base.rival)):
        cause, values = rival, without_internal(rival.values)
    elif parent := next(((each, key) for each, key in parents if key and RowId(each.no, key) != row), None):
        cause = store_rows.load(workspace.tx, *parent) or stored
    if base.hidden is Hidden.UNIQUE and base.rival is not None:  # the write that first gave it the unique value
        return Version(unique_choices.claim_rank(workspace, RowId(table.no, base.rival), cause), values)
    # A rival is dated by its last write to a unique column. A parent that is only hidden has no tombstone.
    return Version(cause.newest(table.app.claimed) if values else cause.state.tombstone or cause.latest, values)


# --- The change feed


def _report_visibility(workspace: Workspace, rows: Iterable[tuple[RowId, BaseRow | None, BaseRow | None]]) -> None:
    """Add `withhold` or `show` to the feed for each row that is hidden in only one of its two bases."""
    tx, changed = workspace.tx, defaultdict[int | None, dict[bytes, bool]](dict)
    for (table_no, key), before, after in rows:
        if _is_hidden(before) != _is_hidden(after):
            changed[table_no][key] = _is_hidden(after)
    for entry in TableNumbers().registered(tx) if changed else ():
        if entry.no not in changed:
            continue
        entries = []
        with suppress(NotFoundError, UsageError):  # the table is unusable, or has another primary key now
            table = queries.Table(tx, entry.schema, entry.name)
            for key, is_hidden in changed[entry.no].items():
                row = table.get(without_internal(queries.key_of(key)))
                if row is not None and row.key_bytes == key:  # otherwise it is deleted, or its id names another row
                    seq = workspace.context.counters.allocate_change()
                    entries.append(changes.row(seq, table.destination.no, _feed_entry(row, is_hidden=is_hidden)))
        changes.append(tx, entries)


def _is_hidden(base: BaseRow | None) -> bool:
    return base is not None and base.hidden not in (Hidden.NO, Hidden.DELETED)


def _feed_entry(row: queries.Row, *, is_hidden: bool) -> changes.RowEffect:
    """Return a change without an author or a time. One that lacks a large value is `partial`."""
    if is_hidden:
        old = queries.old_values(row.columns.items(), frozenset(row.columns))
        return changes.RowEffect(changes.WITHHOLD, row.key_bytes, {}, [], b"", 0, 0, old=old)
    small = {name: each for name, each in row.columns.items() if not isinstance(each, str | bytes) or len(each) <= MIB}
    return changes.RowEffect(changes.SHOW, row.key_bytes, small, [], b"", 0, 0, partial=len(small) < len(row.columns))
