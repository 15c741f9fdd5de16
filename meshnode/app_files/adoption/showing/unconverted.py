"""Track the values that a migration has missed, because the file was hiding their row.

A hidden row's price stays in euros when the others become cents, and only the application knows how to convert it. So
the device publishes those writes in its table definition. Every migrated file that shows one lists a conflict, which
ends when a user or another device's migration writes the cell.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final

from msgspec.structs import replace

from meshnode.app_files.adoption.state import base_rows, bindings, file_conflicts, store_rows
from meshnode.app_files.adoption.state.base_rows import Action, Hidden
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import same_value
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import is_writer, write_captured
from meshnode.engine.schema.publishing import publish
from meshnode.model.hlc import Rank
from meshnode.model.schema_records import Unconverted
from meshnode.store.tables import whole_rows
from meshnode.tables.definitions.versions import AppVersion

MAX_WRITES: Final = 8192  # per table; they take under a third of a schema record


def record_hidden(workspace: Workspace, table: BoundTable, version: AppVersion) -> None:
    """Publish the hidden rows' writes in the columns that the captured migration to `version` has converted."""
    tx, missed = workspace.tx, defaultdict[str, list[Rank]](list)
    bases = base_rows.stream(tx, table.no, sorted(file_conflicts.hidden_keys(tx, table.no)))
    # A duplicate gets the writes of the row that stands for it.
    hidden = [key for key, base in bases if base.hidden not in (Hidden.NO, Hidden.DELETED, Hidden.DUPLICATE)]
    if not hidden or not is_writer(workspace.context):
        return
    rewritten, computed = _rewritten_columns(workspace, table, version), computed_columns(workspace, table)
    for stored in filter(None, (store_rows.load(tx, table, key) for key in hidden)):
        for name, rank, value in _cells(workspace, table, stored):
            is_converted = workspace.provenance(table).order(rank).is_ahead
            if not is_converted and (name in computed or (name in rewritten and value is not None)):
                missed[name].append(rank)
    _publish(workspace, table, version, missed.items())


def computed_columns(workspace: Workspace, table: BoundTable, least_rows: int = 1) -> list[str]:
    """Return the new columns in which a row that missed the captured migration may lack a result.

    They have more than their default in `least_rows` rows, or may be computed from a dropped column.
    """
    binding, results = bindings.read_binding(workspace.tx, table.no), defaultdict[str, int](int)
    has_dropped = bool(binding.lost_columns)
    added = [name for name in binding.added if name not in binding.renamed]
    for _, base in base_rows.unsigned_rows(workspace.tx, table.no) if added else ():
        if base.unsigned is not None and base.unsigned.action is Action.UPDATE:
            for name in base.kept.keys() & base.unsigned.unproven:
                results[name] += has_dropped or not same_value(base.kept[name], table.checks.defaults.get(name))
    if has_dropped:
        return [name for name in added if results[name]]
    # Every row without a value in a required column is shown with the filler.
    required = {name for name in added if table.app.columns[name].not_null and name not in table.checks.defaults}
    return [
        name
        for name in added
        if results[name] >= max(least_rows, 1) and not (name in required and binding.filled_every_row(name))
    ]


def _rewritten_columns(workspace: Workspace, table: BoundTable, version: AppVersion) -> set[str]:
    binding, compare = bindings.read_binding(workspace.tx, table.no), workspace.mesh.versions.compare
    rewritten = set[str]()
    for _, base in base_rows.unsigned_rows(workspace.tx, table.no):
        if base.unsigned is not None and base.unsigned.action is Action.UPDATE:
            rewritten.update(base.kept.keys() & base.unsigned.migrated.difference(binding.added))
    # This file may have had no row to show what the migration does.
    for name, versions in workspace.mesh.table(table.schema, table.name).rewritten_by.items():
        if any(compare(each, workspace.version).is_ahead and not compare(each, version).is_ahead for each in versions):
            rewritten.add(name)
    return rewritten


def write_keeping_track(workspace: Workspace, changes: Sequence[LocalChange]) -> None:
    """Sign a repair or a decision. A value that it copies, to restore or move its row, remains unconverted."""
    missed = defaultdict[tuple[int, str], list[Any]](list)  # the values, by table and column
    for table, change, stored in _changed_rows(workspace, changes):
        provenance = workspace.provenance(table)
        for name, rank, value in _cells(workspace, table, stored) if change.columns is None or not stored.whole else ():
            # No file has a deleted row, so no device has listed its writes.
            predates = provenance.predates_computation if value is None else provenance.predates_rewrite
            was_deleted = not stored.whole and predates(name, rank)
            if was_deleted or provenance.is_unconverted(name, rank):
                missed[table.no, name].append(value)
    write_captured(workspace.context, workspace.tx, ((workspace.now_ms, each) for each in changes))
    if not missed or workspace.version is None:
        return
    copies = defaultdict[int, dict[str, set[Rank]]](lambda: defaultdict(set))
    for table, _, stored in _changed_rows(workspace, changes):
        for name in table.app.columns if stored.whole else ():
            if any(same_value(stored.values.get(name), each) for each in missed[table.no, name]):
                copies[table.no][name].add(stored.newest([name]))
    for table_no, ranks in copies.items():
        _publish(workspace, workspace.tables[table_no], workspace.version, ranks.items())


def _changed_rows(
    workspace: Workspace, changes: Sequence[LocalChange]
) -> Iterator[tuple[BoundTable, LocalChange, StoreRow]]:
    tables = {(each.schema, each.name): each for each in workspace.tables.values()}
    for change in changes if workspace.mesh.versions.has_migrations else ():
        table = tables[change.schema, change.table]
        if stored := store_rows.load(workspace.tx, table, table.encode_key(change.key)):
            yield table, change, stored


def _cells(workspace: Workspace, table: BoundTable, stored: StoreRow) -> Iterator[tuple[str, Rank, Any]]:
    """Yield each column with its write and its value. Those that a delete has cleared come from the log."""
    events = [] if stored.whole else whole_rows.history(workspace.tx, table.no, table.encode_key(stored.values))
    logged = {name: (each.rank, value) for each in events for name, value in (each.columns or {}).items()}
    for name in table.app.columns:
        yield name, *logged.get(name, (stored.newest([name]), stored.values.get(name)))


def _publish(
    workspace: Workspace, table: BoundTable, version: AppVersion, missed: Collection[tuple[str, Collection[Rank]]]
) -> None:
    own = workspace.mesh.table(table.schema, table.name).by_site.get(workspace.context.site)
    if not missed or own is None or own.file is None:
        return
    entries = list(own.file.unconverted)
    for name, ranks in missed:
        if len(ranks) + sum(len(each.events) for each in entries) <= MAX_WRITES:
            entries.append(Unconverted(version.id, name, tuple(sorted(map(Unconverted.short_id, ranks)))))
        else:
            sample = f"a migration has missed column {name!r} of {len(ranks):,} hidden rows, too many to list"
            workspace.notice("schema-limit", table, sample)
    publish(workspace.context, workspace.tx, replace(own, file=replace(own.file, unconverted=tuple(entries))))
