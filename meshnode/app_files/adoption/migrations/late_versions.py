"""Keep the values that a data migration may have converted twice, because its tool recorded the version late.

The first device's results then passed for ordinary edits, and this file showed them before its own migration ran. A
price of 5 would become 500 cents there, and 50,000 here. The 500 is kept as a conflict.
"""

from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from meshnode.app_files.adoption.migrations.migration import RECENT_MS
from meshnode.app_files.adoption.state import store_rows
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.views import FileView
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import same_value
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.model.blobs import LargeValue
from meshnode.model.changeset import mark_of_rank
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import U64_MAX, Rank
from meshnode.model.tokens import lost_name
from meshnode.store.log import event_log
from meshnode.store.tables import file_rows, row_states, whole_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.tables.definitions.versions import Period

LATE_MS: Final = 3_600_000  # how long before its version a write is suspected of being a migration's
_PAGE: Final = 256


def keep_first_results(workspace: Workspace) -> None:
    """Record conflicts for the columns that this file and another both rewrote on their way to the same version."""
    versions, own_site = workspace.mesh.versions, workspace.context.site
    for own, site, other in versions.shared_upgrades(own_site, workspace.file_no):
        if own.change.declared or other.change.declared:  # a block records its version together with its writes
            continue
        if workspace.now_ms - own.change.until_ms > LATE_MS:  # only this file's recent upgrades are examined
            continue
        for (table_no, column), ranks in _overwritten(workspace, site, other, own).items():
            table = workspace.tables[table_no]
            updated = {
                key: rank for key, rank in ranks.items() if _updated_in_turn(workspace, table, key, column, rank)
            }
            if _is_bulk_update(workspace, table, column, updated):
                changes = [each for key, rank in updated.items() for each in _keep(workspace, table, key, column, rank)]
                workspace.sign(changes)


def _overwritten(
    workspace: Workspace, site: bytes, other: Period, own: Period
) -> dict[tuple[int, str], dict[bytes, Rank]]:
    """Return the ranks of `site`'s writes that this device has overwritten, by table and column, and then by key.

    `other` and `own` are the upgrades of `site`'s file and of this one. A write counts only if it came shortly before
    its author's upgrade, in a column that `site` has not reported as converted.
    """
    tables = {(each.schema, each.name): each for each in workspace.tables.values()}
    columns = {name: _unconverted(workspace, table, site, other) for name, table in tables.items()}
    overwritten: dict[tuple[int, str], dict[bytes, Rank]] = {}
    for event in _events_before(workspace, site, other):
        table = tables.get((event.schema, event.table))
        state = None if table is None else row_states.get(workspace.tx, table.no, event.key_bytes)
        if table is None or state is None:
            continue
        for column in sorted(columns[event.schema, event.table].intersection(event.columns or (), state.columns)):
            winner = state.columns[column]
            age_ms = own.change.until_ms - store_rows.written_ms(winner)
            if winner[SITE_OF_RANK] == workspace.context.site and 0 <= age_ms <= LATE_MS:
                overwritten.setdefault((table.no, column), {}).setdefault(event.key_bytes, event.rank)
    return overwritten


def _unconverted(workspace: Workspace, table: BoundTable, site: bytes, upgrade: Period) -> set[str]:
    """Return the columns that `site` has not reported as changed by the migration `upgrade`.

    If that migration did convert one of them, its results passed for edits.
    """
    definition = workspace.mesh.table(table.schema, table.name).by_site.get(site)
    if definition is None or definition.file is None or definition.file.file != upgrade.change.file:
        return set()  # the table is not in the file that the member upgraded
    version_id = upgrade.version and upgrade.version.id
    names = {each.name for each in definition.columns if version_id not in each.rewritten_by}
    return names.intersection(table.app.columns)


def _events_before(workspace: Workspace, site: bytes, upgrade: Period) -> Iterator[Event]:
    site_no = workspace.context.sites.find(workspace.tx, site)
    change = upgrade.change
    below = change.issued._replace(logical=U64_MAX)  # include every event in the millisecond of the change
    while site_no is not None and (page := event_log.latest_below(workspace.tx, site_no, below, _PAGE)):
        for event in page:
            if event.hlc.physical < change.until_ms - LATE_MS:
                return
            yield event
        below = page[-1].hlc


def _updated_in_turn(workspace: Workspace, table: BoundTable, key: bytes, column: str, rank: Rank) -> bool:
    """Return whether the event at `rank` updated an existing cell, and the only later write changed it again."""
    events = [each for _, each in event_log.of_row(workspace.tx, table.no, key, annotations=True)]
    writes = [(each.rank, each.columns[column]) for each in events if each.columns and column in each.columns]
    if len(writes) < 3:  # the original value and two conversions
        return False
    # A migration may delete a row and insert it again. After another device's delete, an insert converts nothing.
    for (before, _), (after, _) in pairwise(writes[-3:]):
        deletes = (each for each in events if each.columns is None and before < each.rank < after)
        if any(each.site != after[SITE_OF_RANK] for each in deletes):
            return False
    (first_rank, first_result), (_, second_result) = writes[-2:]
    lost = lost_name(column)
    later = (each.columns or {} for each in events if each.rank > rank)
    if any(lost in cells and same_value(cells[lost], first_result) for cells in later):
        return False  # its conflict is recorded already
    return first_rank == rank and not same_value(first_result, second_result)


def _is_bulk_update(workspace: Workspace, table: BoundTable, column: str, firsts: dict[bytes, Rank]) -> bool:
    """Return whether both devices changed these rows as a migration would: several at once, or most without a break.

    Users, too, take turns to edit a few rows before they upgrade, and that must not give conflicts.
    """
    states = row_states.load(workspace.tx, table.no, list(firsts))
    pairs = [(rank, states[key][0].columns[column]) for key, rank in firsts.items()]
    if len({(_changeset(first), _changeset(second)) for first, second in pairs}) < len(pairs):
        return True
    is_most = 2 * len(pairs) > file_rows.count_shown(workspace.tx, table.no)
    times = (sorted(map(store_rows.written_ms, ranks)) for ranks in zip(*pairs, strict=True))  # of each device
    return is_most and all(later - earlier <= RECENT_MS for each in times for earlier, later in pairwise(each))


def _changeset(rank: Rank) -> bytes:
    mark = mark_of_rank(rank)
    return rank if mark is None else mark.changeset


def _keep(workspace: Workspace, table: BoundTable, key: bytes, column: str, rank: Rank) -> list[LocalChange]:
    """Return the changes that keep a cell's overwritten value, from the event at `rank`, as a conflict."""
    stored = store_rows.load(workspace.tx, table, key)
    if stored is None or not stored.whole:
        return []
    first = next(each.columns or {} for each in whole_rows.history(workspace.tx, table.no, key) if each.rank == rank)
    if isinstance(first[column], LargeValue):  # only its hash is in the event, and the content is gone
        return []
    view = FileView(workspace, RowId(table.no, key), stored, [])
    second = Version(stored.state.columns[column], stored.values[column])
    view.add_conflict(column, Version(rank, first[column]), second, [column])
    return view.changes()
