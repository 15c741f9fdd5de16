"""Detect the application's schema changes and update the rows in batches (SSP/1 §13.6, protocol §5.4).

Unaffected tables are skipped (`store/tables/catalog.py`). A changed or emptied table gets two passes. The first
compares row states with the table, restores missing rows from the log and discards the clocks of dropped columns. The
second fills new columns, or all columns after a primary key change, from the log. It reads the newest events first, so
most rows are written once, and resends events whose keys only now resolve.

Both passes can be interrupted: new events merge into the same states, and merging is idempotent.

A renamed column keeps its values and clocks, whether it was renamed on this device or on another. Any other new column
that SQL has filled is recorded as *unsigned*, until `table add` signs its values.
"""

from collections.abc import Sequence
from typing import Final

from meshnode.codec import cbor
from meshnode.engine.apply.materialize import Materializer
from meshnode.engine.apply.rebuild import BYTES_PER_STEP, POSITIONS_PER_STEP, Rebuild, frozen_state, key_values
from meshnode.engine.apply.rematerialize import Rematerializer, RowUpdate, is_filled
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import resend_table
from meshnode.engine.schema import sql_renames
from meshnode.errors import CorruptStateError
from meshnode.limits import BATCH_EVENTS, RENAMES_PER_TABLE
from meshnode.merge.rows import RowState
from meshnode.model.formatting import clock_text, key_text
from meshnode.model.hlc import ZERO, hlc_of_rank
from meshnode.store.log import event_log, schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import catalog, renames, row_states, shapes, unsigned_columns, write_guards
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.renames import Rename
from meshnode.store.tables.shapes import RebuildProgress

STEPS_AT_ONCE: Final = 8  # steps run in the transaction that detects a change
_REBUILD_JOB: Final = "whole table"


def detect_schema_changes(context: Context, tx: Tx) -> None:
    """Compare each table with its stored shape and schedule the updates. Short ones finish in this transaction."""
    previous = catalog.read_seen(tx)
    current = previous if previous is not None and previous.version == catalog.version_now(tx) else catalog.read_now(tx)
    # The tables that a schema change has left alone, or None if there was no change.
    untouched = None if current == previous else catalog.same_tables(previous, current)
    # Dropping the last column and adding another looks like a rename, but takes two statements.
    one_statement = previous is not None and current.version == previous.version + 1
    registered = context.tables.registered(tx)
    unguarded = write_guards.update(tx, (entry.text for entry in registered))
    if untouched is not None:
        untouched -= unguarded  # a table loses its guards when it is dropped
    for entry in registered:
        if untouched is not None and entry.text not in untouched:
            _follow_sql_renames(context, tx, entry, one_statement=one_statement)
        destination = context.destination(tx, entry)
        if destination is not None:
            changed = untouched is not None and (entry.text not in untouched or _is_emptied(tx, destination))
            _schedule_update(context, tx, entry, destination, changed=changed)
        elif untouched is not None and entry.no is not None:  # unusable for now, as in the middle of a migration
            shapes.compare_later(tx, entry.no, context.next_position)
    if catalog.version_now(tx) != current.version:
        _accept_guards(context, tx, current.version)
    elif untouched is not None:
        catalog.write_seen(tx, current)
    for _ in range(STEPS_AT_ONCE):
        if not step(context, tx):
            break


def _accept_guards(context: Context, tx: Tx, version_before: int) -> None:
    """Keep the guards that were just added or dropped from being treated as a further schema change."""
    guarded = catalog.read_now(tx)
    catalog.write_seen(tx, guarded)
    if context.schema.version == version_before:
        context.schema.version = guarded.version


def record_new_table(tx: Tx, destination: ReplicatedTable) -> None:
    """Store a newly registered table's shape, so that its creation is not treated as a schema change."""
    stored, _ = shapes.read(tx, destination.no)
    if stored is None:
        shapes.write_shape(tx, destination.no, shapes.shape_of(destination))
        catalog.write_seen(tx, catalog.read_now(tx))


def reregister_table(context: Context, tx: Tx, entry: TableEntry, destination: ReplicatedTable) -> None:
    """Schedule a comparison if the table was registered before, because it may have changed in between."""
    if shapes.read(tx, destination.no)[0] is not None:
        _schedule_update(context, tx, entry, destination, changed=True)
        context.pending.schema_update = True


def step(context: Context, tx: Tx) -> bool:
    """Run one bounded step of the pending updates. Return whether more may remain."""
    for entry, destination in _unfinished(context, tx):
        progress = shapes.read(tx, destination.no)[1]
        assert progress is not None
        next_progress: RebuildProgress | None
        if progress.whole:  # the row states must first be recomputed from the log
            next_progress = _step_rebuild(context, tx, entry, destination, progress)
        elif progress.after is not None:  # the first pass is unfinished
            next_progress = _step_rows(context, tx, entry, destination, progress)
        else:
            next_progress = _step_log(context, tx, entry, destination, progress)
        shapes.write_progress(tx, destination.no, next_progress)
        context.pending.schema_update = True
        return True
    context.pending.schema_update = False
    return False


def _unfinished(context: Context, tx: Tx) -> list[tuple[TableEntry, ReplicatedTable]]:
    """Return the usable tables whose rows have yet to be updated after a schema change."""
    numbers = shapes.unfinished(tx)
    if not numbers:
        return []
    found = [(entry, context.destination(tx, entry)) for entry in context.tables.registered(tx) if entry.no in numbers]
    return [(entry, destination) for entry, destination in found if destination is not None]


def _is_emptied(tx: Tx, destination: ReplicatedTable) -> bool:
    """Return whether the application emptied the table, which is not treated as deleting each row."""
    found = tx.execute(f"SELECT EXISTS (SELECT 1 FROM {destination.quoted} NOT INDEXED)").fetchone()  # noqa: S608
    return not found[0] and bool(row_states.keys_after(tx, destination.no, b"", 1))


def _schedule_update(
    context: Context, tx: Tx, entry: TableEntry, destination: ReplicatedTable, *, changed: bool
) -> None:
    """Schedule an update if a table's columns differ from its stored shape, or if it may have `changed` otherwise."""
    stored, progress = shapes.read(tx, destination.no)
    shape = shapes.shape_of(destination)
    if stored == shape and not changed:
        return
    to_refill = [] if stored is None else shapes.changed_columns(stored, shape)  # None for all
    # Only the node writes an adopted table. If no event has had its new columns, there is nothing to fill or compare.
    if stored and to_refill and progress is None and destination.no in tx.adopted:
        has_only_grown = stored.columns.items() <= shape.columns.items() and stored.aliases == shape.aliases
        if has_only_grown and not shapes.has_ignored(tx, destination.no):
            shapes.write_shape(tx, destination.no, shape)
            return
    # Reset the counts of values that were ignored because these columns were missing.
    shapes.forget_ignored(tx, destination.no, to_refill)
    # Keep what a pending update still needs: recomputing the row states, or replaying all columns.
    whole, replay = (progress.whole, progress.replay) if progress is not None else (False, False)
    if stored is not None and (new_aliases := dict(set(shape.aliases) - set(stored.aliases))):
        shapes.forget_ignored(tx, destination.no, list(new_aliases))
        replay = True  # values under the alias may have been ignored
    if progress is not None and to_refill is not None:  # merge with the pending update's remaining columns
        to_refill = None if progress.names is None else sorted({*to_refill, *progress.names} & shape.columns.keys())
    if stored != shape:
        shapes.write_shape(tx, destination.no, shape)
        unsigned_columns.write(tx, destination.no, unsigned_columns.read(tx, destination.no) & shape.columns.keys())
    shapes.write_progress(tx, destination.no, RebuildProgress(to_refill, b"", context.next_position, whole, replay))


def _step_rebuild(
    context: Context, tx: Tx, entry: TableEntry, destination: ReplicatedTable, progress: RebuildProgress
) -> RebuildProgress:
    """Run one step of a full rebuild, which resumes from `progress.after` after a restart."""
    done = progress.after or b""
    rebuild = context.pending.jobs.get(_REBUILD_JOB)
    if not (isinstance(rebuild, Rebuild) and rebuild.after == done and rebuild.fits(entry, destination)):
        rebuild = context.pending.jobs[_REBUILD_JOB] = Rebuild(context, tx, entry, destination, after=done)
    if rebuild.step(tx):
        return progress._replace(after=rebuild.after)
    del context.pending.jobs[_REBUILD_JOB]
    return progress._replace(after=b"", whole=False)  # the first pass follows


# --- First pass: row states


def _step_rows(
    context: Context, tx: Tx, entry: TableEntry, destination: ReplicatedTable, progress: RebuildProgress
) -> RebuildProgress | None:
    """Bring the next page of rows in line with their states. Return the progress, or None if all is done."""
    assert progress.after is not None
    page = row_states.page(tx, destination.no, progress.after, BATCH_EVENTS)
    rematerializer = Rematerializer(context, tx, entry, destination)
    new_columns = [name for name in progress.names or () if name in destination.columns]
    updates, obsolete, unsigned = [], [], set[str]()
    for key_bytes, state, withheld_reason in page:
        key = key_values(destination, key_bytes)
        if key is None:
            obsolete.append(key_bytes)  # the row belongs to a former primary key
            continue
        should_show = withheld_reason is None and state.exists  # a withheld row is absent on purpose
        shown = rematerializer.shown(key) if should_show else None
        is_missing = should_show and shown is None
        if shown is not None:
            unsigned.update(name for name in new_columns if name not in state.columns and is_filled(shown, name))
        after = _surviving_state(context, entry, destination, state, progress.names, lost=is_missing)
        partial = is_missing and after != state and entry.horizon > ZERO
        if partial:
            row_key = key_text(cbor.decode_untrusted(key_bytes))
            sample = f"row {row_key} was restored without values before the history cutoff {clock_text(entry.horizon)}"
            context.record_notice(tx, "partial", None, sample, table=entry.text)
        if withheld_reason is None or after != state:  # withheld rows were retried when the change was detected
            updates.append(RowUpdate(key_bytes, key, state, withheld_reason, after, partial=partial))
    rematerializer.write(updates)
    if unsigned and destination.no not in tx.adopted:
        unsigned_columns.write(tx, destination.no, unsigned | unsigned_columns.read(tx, destination.no))
    row_states.remove(tx, destination.no, obsolete)  # states under a former primary key (protocol §5)
    if len(page) == BATCH_EVENTS:
        return progress._replace(after=page[-1][0])
    if progress.names == [] and not progress.replay:  # no column needs the second pass
        return None
    return progress._replace(after=None, top=context.next_position)  # start the second pass at the end of the log


def _surviving_state(
    context: Context,
    entry: TableEntry,
    destination: ReplicatedTable,
    state: RowState,
    redeclared: Sequence[str] | None,
    *,
    lost: bool,
) -> RowState:
    """Return the part of a row state that survives a schema change.

    Dropped and redeclared columns lose their clocks; the second pass refills the latter. A row that is missing from the
    table (`lost`) also loses everything below the horizon.
    """
    if redeclared is None:  # the primary key changed, so all columns are refilled from the log
        return RowState() if lost else frozen_state(state, entry.horizon, context)
    if not state.exists:
        return state
    columns = {}
    for name, rank in state.columns.items():
        # Below the horizon, the log cannot refill a cell, so the table has the only copy.
        survives = not lost if hlc_of_rank(rank) < entry.horizon else name not in redeclared
        if survives and name in destination.columns:
            columns[name] = rank
    upsert = state.upsert
    if lost and upsert is not None and hlc_of_rank(upsert) < entry.horizon:
        upsert = None
    return RowState(state.tombstone, upsert, columns)


# --- Second pass: the log


def _step_log(
    context: Context, tx: Tx, entry: TableEntry, destination: ReplicatedTable, progress: RebuildProgress
) -> RebuildProgress | None:
    """Replay the next page of the log, going backwards, into new columns. Return None at its beginning."""
    bottom = max(progress.top - POSITIONS_PER_STEP, 0)
    page, bottom = event_log.read_table_down(tx, destination.no, bottom, progress.top, BYTES_PER_STEP)
    names = None if progress.names is None or progress.replay else frozenset(progress.names)  # None for all columns
    materializer = Materializer(context, tx, replay=True)
    resolved = []
    for each in page:
        event = event_log.parse(each.event)
        if event.hlc < entry.horizon or not destination.takes(event):
            continue  # frozen history, or a key that does not fit the table
        if names is None or not names.isdisjoint(destination.accepted(event.written_or_lost)):
            materializer.add(entry, destination, event)
            resolved.append(each.position)
    materializer.write(context.env.wall_ms())
    # After a key change, events whose keys did not fit the table (unresolved ones) may fit now.
    if names is None and event_log.set_states(tx, event_log.APPLIED, resolved) > 0:
        resend_table(context, tx, entry.schema, entry.name)  # streams skipped these events while unresolved
    return progress._replace(top=bottom) if bottom else None


def learn_published_renames(context: Context, tx: Tx) -> None:
    """Store the renames in the members' definitions. They are never forgotten, since the events stay.

    As with an event, the signer must have been allowed to write. Adopted files follow their own migrations instead.
    """
    try:
        published = schema_records.definitions(tx)
    except CorruptStateError as error:  # must not block the tables
        context.record_notice(tx, "unreadable-state", None, str(error))
        return
    for site, definition in published:
        published_renames = [Rename(old, column.name) for column in definition.columns for old in column.former_names]
        # Only an adopted table has `file`.
        if published_renames and definition.file is None and context.membership.judge(site, definition.issued) is None:
            entry = context.tables.entry(tx, definition.schema, definition.table)
            if entry.no is not None and entry.registered and entry.no not in context.adopted:
                add_renames(context, tx, entry.no, published_renames)


def add_renames(context: Context, tx: Tx, table_no: int, found: list[Rename]) -> None:
    """Store the renames that are not yet known, without changing the SQL table."""
    known = renames.read(tx, table_no)
    count = len(known)
    for rename in found[:RENAMES_PER_TABLE]:
        if len(known) >= RENAMES_PER_TABLE:
            break
        if rename.old != rename.new and rename.old not in renames.earlier_names(known, rename.new):
            known.append(rename)
    if len(known) > count:
        renames.write(tx, table_no, known)
        context.schema.definitions.pop(table_no, None)  # the cached definition lacks the new aliases


def _follow_sql_renames(context: Context, tx: Tx, entry: TableEntry, *, one_statement: bool) -> None:
    """Record the renames that were made with plain SQL since the table's last known shape."""
    destination = context.destination(tx, entry)
    if destination is None or destination.no in context.adopted:
        return
    stored = shapes.read(tx, destination.no)[0]
    if stored is None:
        return
    if one_statement and (pair := shapes.renamed_column(stored, shapes.shape_of(destination))):
        found = [Rename(*pair)]
    else:
        found = sql_renames.by_values(context, tx, entry, destination, stored)
    for rename in found:
        if len(renames.read(tx, destination.no)) < RENAMES_PER_TABLE:
            record_rename(context, tx, entry, rename)


def record_rename(context: Context, tx: Tx, entry: TableEntry, rename: Rename) -> None:
    """Move everything that is stored under a column's old name. The SQL table already has the new one."""
    table_no = context.tables.number(tx, entry)
    old, new = rename
    # First in the list, so that a member's rename of another column to the same name cannot take the old name away.
    renames.write(tx, table_no, [rename, *(each for each in renames.read(tx, table_no) if each != rename)])
    row_states.rename_column(tx, table_no, old, new)
    conflict_store.rename_column(tx, entry, old, new)
    unsigned_columns.write(tx, table_no, {new if name == old else name for name in unsigned_columns.read(tx, table_no)})
    # The table's last known shape, and any unfinished update of its rows for a schema change.
    shape, progress = shapes.read(tx, table_no)
    if shape is not None:
        columns = {new if name == old else name: declared for name, declared in shape.columns.items()}
        aliases = tuple((name, new if column == old else column) for name, column in shape.aliases if name != new)
        shapes.write_shape(tx, table_no, shape._replace(columns=columns, aliases=aliases))
    if progress is not None and progress.names is not None:
        names = [new if name == old else name for name in progress.names]
        shapes.write_progress(tx, table_no, progress._replace(names=names))
    shapes.forget_ignored(tx, table_no, [new])  # events with this name no longer count as having an unknown column
    context.schema.definitions.pop(table_no, None)
