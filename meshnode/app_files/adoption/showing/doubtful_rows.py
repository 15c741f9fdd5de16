"""Find the rows of a checkout that are in a state which no device's triggers may have seen.

A row is *doubtful* if it is or was hidden, comes back after a delete, has had a conflict, or *merges* edits of two
columns whose authors had not seen each other's. Devices that take turns have no doubtful rows.

A doubt is *serious* unless it may pass without a decision, as when a row awaits its parent or a new id, or has been
listed already. A total that cannot be checked is a conflict only for a serious one.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from meshnode.app_files.adoption.state import file_conflicts
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import AppTable
from meshnode.app_files.sqlite.writer import Edit
from meshnode.engine.conflicts import conflict_store
from meshnode.model import ancestry
from meshnode.model.conflict import SITE_OF_RANK, Kind, Status
from meshnode.model.event import Event
from meshnode.model.hlc import CLOCK_BYTES
from meshnode.model.schema_records import Firing
from meshnode.store.log import event_log
from meshnode.store.tables import queries, whole_rows
from meshnode.store.tables.pending_rows import RowId

_UNHIDDEN: Final = (Hidden.NO, Hidden.DELETED)


class Doubt(msgspec.Struct, frozen=True):
    insert: Edit | None  # set if the file will lack the row
    is_serious: bool
    is_arriving: bool  # it may only have arrived before the other rows behind its totals


def find(
    workspace: Workspace, before: Mapping[RowId, BaseRow | None], after: Mapping[RowId, BaseRow | None]
) -> dict[RowId, Doubt]:
    """Return the doubtful rows of a page, given their bases before and after it."""
    tables = {no: table.app for no, table in workspace.tables.items() if table.app.firing}
    if not tables:
        return {}
    awaits_new_id = any(each and each.hidden is Hidden.SAME_ID for each in after.values())
    doubts = {}
    for row, new in after.items():
        old, table = before[row], tables.get(row.table_no)
        if table is None or (new is not None and new == old):  # an edit that has lost to a delete changes no base
            continue
        if doubt := _doubt(workspace, row, table, old, new, awaits_new_id=awaits_new_id):
            doubts[row] = doubt
    return doubts


def _doubt(
    workspace: Workspace, row: RowId, table: AppTable, old: BaseRow | None, new: BaseRow | None, *, awaits_new_id: bool
) -> Doubt | None:
    tx, firing = workspace.tx, table.firing
    assert firing is not None
    was_hidden, is_hidden = (each is not None and each.hidden not in _UNHIDDEN for each in (old, new))
    is_merged = new is not None and _merges_edits(workspace, row, firing, old, new)
    is_revived = old is None and new is not None and new.revived
    has_conflict = (old is not None or new is None or is_revived) and file_conflicts.has_had_any(tx, row)
    if not (was_hidden or is_hidden or is_merged or is_revived or has_conflict):
        return None
    was_shown = old is not None and not old.hidden
    insert = _insert(workspace, row, table, new) if new is None or new.hidden else None
    may_follow_new_id = awaits_new_id and new is not None and new.hidden in (Hidden.SAME_ID, Hidden.ORPHAN)
    stays_hidden = is_hidden and not (may_follow_new_id or file_conflicts.is_awaiting(tx, row))
    is_serious = is_merged or stays_hidden or (has_conflict and _has_recent_conflict(workspace, row, firing))
    return Doubt(insert, is_serious, is_arriving=not was_shown and (insert is not None or not has_conflict))


def _insert(workspace: Workspace, row: RowId, table: AppTable, base: BaseRow | None) -> Edit:
    """Return the edit that would insert a hidden or deleted row as its last editor had it."""
    is_deleted = base is None or base.hidden is Hidden.INCOMPLETE
    logged = whole_rows.undeleted(whole_rows.history(workspace.tx, *row)) if is_deleted else {}
    return Edit(row, table, None, {**logged, **(base.file_row if base else queries.key_of(row.key))})


def _has_recent_conflict(workspace: Workspace, row: RowId, firing: Firing) -> bool:
    """Return whether a conflict that matters to the triggers has changed since the row's totals were last listed."""
    found = conflict_store.select(workspace.tx, "table_no = ? AND key = ?", *row)
    listed = max((each.change for each in found if each.detail.is_unchecked_row), default=0)
    # A row that has only waited for a new id, or for its parent, is back in the state that its author saw.
    passing = (Kind.SAME_ID,) if listed else (Kind.SAME_ID, Kind.ORPHAN)
    return any(
        each.change > listed and each.column in (None, *firing.on_update)
        for each in found
        if each.status is not Status.UNLISTED and each.kind not in passing and not each.detail.doubts_total
    )


def _merges_edits(workspace: Workspace, row: RowId, firing: Firing, old: BaseRow | None, new: BaseRow) -> bool:
    """Return whether the file gets one of two concurrent edits of different columns that fire triggers."""
    if not new.other_clocks and old is None:  # a plain insert
        return False
    shown = old.clocks if old else {}
    clocks = {each.get(name) for each in (shown, new.clocks) for name in firing.on_update}
    if len({each[SITE_OF_RANK] for each in clocks if each}) < 2:
        return False
    latest = dict[str, bytes]()  # by column, the clock of its last edit so far
    is_insert = True
    for _, event in event_log.of_row(workspace.tx, *row):
        if is_insert or event.columns is None:
            latest, is_insert = {}, event.columns is None
        elif edited := dict.fromkeys(event.columns.keys() & firing.on_update, event.rank[:CLOCK_BYTES]):
            unseen = {name: each for name, each in latest.items() if name not in edited and not _follows(event, each)}
            if unseen and any(each > shown.get(name, b"") for name, each in (unseen | edited).items()):
                return True
            latest |= edited
    return False


def _follows(event: Event, clock: bytes) -> bool:
    """Return whether an event's author had seen an earlier write of its row (protocol §27.11)."""
    site = clock[SITE_OF_RANK]
    if site == event.rank[SITE_OF_RANK]:
        return True
    return event.ancestry is not None and any(x >= clock for x in ancestry.named_untrusted(event.ancestry, [site]))
