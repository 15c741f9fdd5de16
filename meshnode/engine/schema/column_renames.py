"""Keep a column's values and clocks when it is renamed, on this device or on another (profile §5.4)."""

from __future__ import annotations

from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError
from meshnode.limits import RENAMES_PER_TABLE
from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import renames, row_states, shapes
from meshnode.store.tables.renames import Rename


def learn_published(context: Context, tx: Tx) -> None:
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
                add_new(context, tx, entry.no, published_renames)


def add_new(context: Context, tx: Tx, table_no: int, found: list[Rename]) -> None:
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


def follow_sql_rename(context: Context, tx: Tx, entry: TableEntry) -> None:
    """Detect a rename made with plain SQL: the table differs from its last known shape only in one column's name."""
    destination = context.destination(tx, entry)
    if destination is None or destination.no in context.adopted:
        return
    stored = shapes.read(tx, destination.no)[0]
    pair = None if stored is None else shapes.renamed_column(stored, shapes.shape_of(destination))
    if pair is not None and len(renames.read(tx, destination.no)) < RENAMES_PER_TABLE:
        record(context, tx, entry, Rename(*pair))


def record(context: Context, tx: Tx, entry: TableEntry, rename: Rename) -> None:
    """Move everything that is stored under a column's old name. The SQL table already has the new one."""
    table_no = context.tables.number(tx, entry)
    old, new = rename
    # First in the list, so that a member's rename of another column to the same name cannot take the old name away.
    renames.write(tx, table_no, [rename, *(each for each in renames.read(tx, table_no) if each != rename)])
    row_states.rename_column(tx, table_no, old, new)
    conflict_store.rename_column(tx, entry, old, new)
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
