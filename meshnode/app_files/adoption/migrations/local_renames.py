"""Keep local tables and columns local when a migration gives them new names.

This is the opposite of `renames`, where a rename needs proof. A missed rename would publish local data for good, so
each new name that may continue a local one stays local, until the user says otherwise:

- After ALTER TABLE RENAME, that is the one new name.
- If a local table or column has vanished in any other way, it is each new table, and each new column of that table.

The file's layout is compared with the one last seen. A connection of `node.database` adds the layouts in between, so a
new installation that runs all its migrations at once is covered too.

Names do not show a copy beside the original, or under a synced name. A block's statements do (`local_copies`), and
otherwise the values may (`local_values`).
"""

import sqlite3
from collections.abc import Collection, Iterable, Mapping, Sequence

from msgspec.structs import replace

from meshnode.app_files.adoption.declarations import local_names
from meshnode.app_files.adoption.migrations import local_copies, local_values
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.sqlite import ledgers, peer_sql, schema, setup
from meshnode.app_files.sqlite.setup import Traces
from meshnode.model.collations import fold_case
from meshnode.model.profiles import ANY
from meshnode.store.tables.adopted_files import FileOptions, LocalName, TableLayout

type Layout = dict[str, TableLayout]


def note_layout(session: Session, db: sqlite3.Connection) -> None:
    """Record the layout after a connection's schema change. A drop counts together with the change before it."""
    if not local_names.is_any_stated(session.options):
        return
    layout = _read_layout(db)
    if any(_names(layout) <= _names(last) for last in session.layouts[-1:]):
        session.layouts[-1:] = [layout]
    else:
        session.layouts.append(layout)


def follow(session: Session, db: sqlite3.Connection, between: Sequence[Layout], traces: Traces) -> Layout:
    """Return the file's present layout with its origins, or an empty one if nothing is stated to be local."""
    options = session.options
    if not local_names.is_any_stated(options):
        return {}
    first = layout = _restated(options, options.layout or _last_bound(session))
    present = _read_layout(db)
    for each in between:
        layout = _step(options, layout, each, {})
    layout = _step(options, layout, present, traces)
    for name, origin in _early_copies(options, first, between, present, traces).items():
        layout[name] = replace(layout[name], origin=layout[name].origin or origin)
    if record := session.record:
        layout = {name: local_copies.with_origins(name, table, record.copies) for name, table in layout.items()}
    layout = _restated(options, layout)
    if not options.layout:  # a file that is seen for the first time has no new names
        return layout
    layout = _with_copied_values(options, db, first, layout, traces)
    if not options.own:  # a program's own statements tell that exactly
        layout = _with_replaced_columns(session, db, first, layout, traces)
    return _restated(options, layout)


def _with_replaced_columns(
    session: Session, db: sqlite3.Connection, first: Layout, present: Layout, traces: Traces
) -> Layout:
    """Return the layout with an origin for each synced column whose name a rebuild may have given to a local one."""
    after = dict(present)
    for name, former_name in _former_names(first, present).items():
        table, trace = present[name], traces.get(fold_case(name), {})
        lost = _lost(first.get(former_name, TableLayout()), trace, table.columns)
        origins = {}
        for column in table.columns if lost else ():
            former = LocalName(former_name, trace.get(column, column))
            if local_values.has_only_new_values(session, db, LocalName(name, column), former):
                origins[column] = lost[0]
        after[name] = replace(table, column_origins=origins | table.column_origins)
    return after


def _with_copied_values(
    options: FileOptions, db: sqlite3.Connection, first: Layout, present: Layout, traces: Traces
) -> Layout:
    """Return the layout with an origin for each table or column since `first` that has a local column's values."""
    former_names = _former_names(first, present)
    local: dict[LocalName, LocalName] = {}
    synced: list[LocalName] = []
    new: list[LocalName] = []
    for name, table in present.items():
        former, trace = first.get(former_names[name], TableLayout()), traces.get(fold_case(name), {})
        for column in table.columns:
            if origin := table.origin or table.column_origins.get(column):
                local[LocalName(name, column)] = origin
            elif trace.get(column, column) in former.columns:
                synced.append(LocalName(name, column))
            elif not _is_tool_or_runtime_table(options, name):
                new.append(LocalName(name, column))
    after = dict(present)
    for (name, column), origin in local_values.find_copies(db, local, synced, new).items():
        if former_names[name] in first:
            after[name] = replace(after[name], column_origins=after[name].column_origins | {column: origin})
        else:
            after[name] = replace(after[name], origin=origin)
    return after


def _is_tool_or_runtime_table(options: FileOptions, table: str) -> bool:
    """Return whether a table is a tool's, or is created at run time."""
    return ledgers.is_tool_table(table, options) or peer_sql.matches(options.profile.create, table)


def _early_copies(
    options: FileOptions, first: Layout, between: Sequence[Layout], present: Layout, traces: Traces
) -> dict[str, LocalName]:
    """Return the origins of the new tables that existed beside local data which vanished several statements later."""
    local = {(name, each) for name, x in first.items() for each in (x.columns if x.origin else x.column_origins)}
    early = {name for each in between if local <= _names(each) for name in each} & present.keys()
    followed = _step(options, first, present, traces)
    return {name: table.origin for name, table in followed.items() if table.origin and name in early - first.keys()}


def _read_layout(db: sqlite3.Connection) -> Layout:
    """Return the file's tables, without origins."""
    names, unwatched = set(schema.application_tables(db)), setup.unwatched_tables(db)
    places = db.execute("SELECT name, rowid, rootpage FROM main.sqlite_master WHERE type = 'table'").fetchall()
    return {
        name: TableLayout(tuple(schema.column_names(db, name)), (row, page, name not in unwatched))
        for name, row, page in places
        if name in names
    }


def _names(layout: Layout) -> set[tuple[str, str]]:
    return {(name, column) for name, table in layout.items() for column in table.columns}


def _last_bound(session: Session) -> Layout:
    """Return the layout as far as the store knows it, for a file that has none stored."""
    layout = dict.fromkeys(session.state.local, TableLayout())
    for binding in session.bindings.values():
        if binding.name in session.options.tables:
            layout[binding.name] = TableLayout((*binding.key, *binding.columns, *binding.local))
    return layout


def _step(options: FileOptions, before: Layout, found: Layout, traces: Traces) -> Layout:
    """Return the tables that were `found`, with the origins that they take over from the layout `before`."""
    present = {name: table for name, table in found.items() if not ledgers.is_scratch(name)}
    former_names = _former_names(before, present)
    continued = set(former_names.values())
    gone = {name: table for name, table in before.items() if name not in continued}
    new_tables = (table for name, table in present.items() if former_names[name] not in before)
    new_columns = {column for table in new_tables for column in table.columns}

    kept = {name: before[former] for name, former in former_names.items() if former in before}
    lost = [each for name in kept for each in _lost(kept[name], traces.get(fold_case(name), {}), present[name].columns)]

    after = {}
    for name, table in present.items():
        if former := kept.get(name):
            origins = _column_origins(former, table, traces.get(fold_case(name), {}), table.columns)
            table = replace(table, origin=former.origin, column_origins=origins)
        elif not _is_tool_or_runtime_table(options, name):
            table = _as_successor(replace(table, origin=next(iter(lost), None)), gone.values(), new_columns)
        after[name] = table if table == before.get(name) else _with_stated(options, name, table)
    # During a rebuild, a table that is gone may yet return under the scratch table's final name.
    return after if len(present) == len(found) else gone | after


def _former_names(before: Layout, present: Layout) -> dict[str, str]:
    """Return the name from which ALTER TABLE has renamed each table, or else its present one."""
    by_place = {table.place: name for name, table in before.items()}
    names = {}
    for name, table in present.items():
        former = by_place.get(table.place, name)
        # In a file that was created again, a known table may have another one's place by chance.
        is_by_chance = name in before and before[former].columns != table.columns
        names[name] = name if is_by_chance else former
    return names


def _as_successor(table: TableLayout, gone: Iterable[TableLayout], new_columns: Collection[str]) -> TableLayout:
    """Return a new table with the origins of all the vanished tables, since it may have the rows of any."""
    for former in gone:
        origins = _column_origins(former, table, {}, new_columns)
        table = replace(table, origin=table.origin or former.origin, column_origins=table.column_origins | origins)
    return table


def _column_origins(
    former: TableLayout, table: TableLayout, trace: Mapping[str, str], remaining: Collection[str]
) -> dict[str, LocalName]:
    """Return the origin of each column that may continue a local one. `remaining` are the names that still exist."""
    renamed = {new: old for new, old in trace.items() if old in former.columns}
    lost = _lost(former, trace, remaining)
    origins = {}
    for column in table.columns:
        old = renamed.get(column, column)
        if old in former.column_origins:
            origins[column] = former.column_origins[old]
        elif lost and old not in former.columns:
            origins[column] = lost[0]
    return origins


def _lost(former: TableLayout, trace: Mapping[str, str], remaining: Collection[str]) -> list[LocalName]:
    """Return the origins of a table's local columns that have vanished without a trace of their new names."""
    return [origin for name, origin in former.column_origins.items() if name not in (*remaining, *trace.values())]


def _restated(options: FileOptions, layout: Layout) -> Layout:
    """Return a layout whose origins agree with what is stated now."""
    kept = {name: _still_local(options, name, table, layout) for name, table in layout.items()}
    return {name: _with_stated(options, name, table) for name, table in kept.items()}


def _still_local(options: FileOptions, name: str, table: TableLayout, present: Layout) -> TableLayout:
    """Return a table without the origins that are no longer stated, or that the user has overruled.

    A profile that has replaced a local name with one that the file lacks may be for the file's next version, so the
    old name stays local until the file has the new one.
    """
    profiles = local_names.profiles(options)
    awaits_column = any(column not in table.columns for each in profiles for column in each.table(name).local_columns)
    stated_tables = (other for each in profiles for other, section in each.tables.items() if section.local)
    awaits_table = any(ANY not in other and other not in present for other in stated_tables)

    def holds(column: str, origin: LocalName) -> bool:
        is_awaiting = awaits_column if column else awaits_table
        is_in_force = is_awaiting or local_names.is_stated(options, origin)
        return is_in_force and not local_names.is_shared(options, LocalName(name, column))

    return replace(
        table,
        origin=table.origin if table.origin and holds("", table.origin) else None,
        column_origins={column: origin for column, origin in table.column_origins.items() if holds(column, origin)},
    )


def _with_stated(options: FileOptions, name: str, table: TableLayout) -> TableLayout:
    """Return a table in which each part that is stated to be local is its own origin."""
    columns = (LocalName(name, column) for column in table.columns)
    stated = {each.column: each for each in columns if local_names.is_stated(options, each)}
    origin = LocalName(name) if local_names.is_stated(options, LocalName(name)) else table.origin
    return replace(table, origin=origin, column_origins=table.column_origins | stated)
