"""Keep the list of a file's synced tables up to date as the application adds, renames and drops tables.

A table keeps its first name in the mesh, its *replicated* name. `options.renamed` maps present names to those, and
`options.stated_renames` maps old names to the new ones that the user has stated.
"""

import sqlite3
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import product
from typing import Any, Final

from msgspec.structs import replace

from meshnode.app_files.adoption.declarations.sections import with_sections
from meshnode.app_files.adoption.migrations import announce, local_renames
from meshnode.app_files.adoption.migrations.table_choice import ledger_warnings, stated_reason, with_descendants
from meshnode.app_files.adoption.state import bindings
from meshnode.app_files.adoption.state.bindings import Binding, Scan
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import float_indexes, ledgers, schema, setup
from meshnode.app_files.sqlite.setup import Catalog
from meshnode.app_files.sqlite.tables import AppTable
from meshnode.engine.delivery.policy import set_class
from meshnode.model.collations import fold_case
from meshnode.model.event import is_reserved
from meshnode.model.policy import TableClass
from meshnode.model.profiles import Ids
from meshnode.model.schema_records import ColumnDefinition, FileTable, TableDefinition
from meshnode.model.tokens import is_internal
from meshnode.store.tables import adopted_files, whole_files
from meshnode.store.tables.adopted_files import AdoptedFile, Existing, FileOptions, FileState
from meshnode.store.tables.definition import quote

NOT_ADOPTED: Final = "it is not adopted; `meshnode adopt` adds it"
RUN_APPLICATION: Final = (
    "the other devices' files record which migrations have run, so this one cannot be filled: run the application "
    "once, so that it creates its tables"
)


def follow_tables(session: Session, db: sqlite3.Connection, catalog: Catalog) -> dict[str, str]:
    """Update the file's options to its present tables. Return why each table outside them stays local."""
    _follow_local_data(session, db, catalog)
    _follow_ledgers(session, db)
    options = session.options
    names = set(schema.application_tables(db))
    local = {name: _why_local(options, name) for name in sorted(names.difference(options.tables))}
    unknown = [name for name, reason in local.items() if reason is NOT_ADOPTED and not ledgers.is_scratch(name)]
    new, unfit = schema.describe(db, unknown, options.profile)
    renames = _find_renames(session, catalog, new, names)
    added = [table for table in new if table.name not in renames.values()]
    # In a file that an earlier release adopted, a table whose key may be null stays local.
    added = [table for table in added if options.whole and (options.nullable_keys or not table.has_nullable_key)]
    if not options.own:  # a table that has synced before goes on
        bound = {each.name for each in session.bindings.values()}
        unfit |= float_indexes.reasons(db, {table.name for table in added} - bound)
    unfit = with_descendants(db, unfit, {table.name for table in added}, options.profile)
    added = [table for table in added if table.name not in unfit]
    possible_ledgers = ledger_warnings(db, added)

    def job(workspace: Workspace, state: FileState) -> dict[str, str]:
        file = session.read_file(workspace.tx)
        after, refused = _rename(workspace, file.options, renames), dict[str, str]()
        if after.whole:
            after, refused = _adopt_new_tables(workspace, state, after, added, names)
        for name in sorted(possible_ledgers.keys() - refused.keys()):
            workspace.context.record_notice(workspace.tx, "possible-ledger", None, possible_ledgers[name], table=name)
        if after != file.options:
            adopted_files.save(workspace.tx, file.path, after, state)
        return refused

    # The options can change only if a table has appeared or gone.
    local.update(session.update(job) if new or not names.issuperset(options.tables) else {})
    if session.options.renamed != options.renamed:
        _save_with_sections(session, db, session.options)
    return {name: reason for name, reason in {**local, **unfit}.items() if name not in session.options.tables}


def follow_late_renames(workspace: Workspace, state: FileState, file: AdoptedFile) -> None:
    """Match a table that was adopted as new with its replicated table, if a member or the user says it was renamed."""
    context, tx, options = workspace.context, workspace.tx, file.options
    # From new name to replicated name. A name with a dot is a column's.
    stated = {new: options.renamed.get(old, old) for old, new in options.stated_renames.items() if "." not in old}
    for name, replicated in {**workspace.mesh.renamed(options.schema), **stated}.items():
        bound = {each.name: no for no, each in workspace.bindings.items()}
        former = next((old for old, each in options.renamed.items() if each == replicated), replicated)
        is_denied = options.stated_renames.get(former, name) != name
        if name not in bound or name not in options.tables or name in (*options.renamed, replicated):
            continue
        if former in options.tables or is_denied:  # the old table still syncs, or the user has stated another name
            continue
        if former in bound:
            bindings.unbind(context, tx, bound[former], unregister=False)
        # If the file has synced the former table, its rows are a copy of the mesh's. Otherwise the user must say.
        # `existing` applies to the whole file, so it stays as it is while another table is being matched.
        if all(each.scan is not Scan.MATCH for each in workspace.bindings.values()):
            state.existing = Existing.COPY if former in bound else Existing.ASK
        state.awaits_peer = True  # sign none of its rows until the store has caught up
        announce.announce_removal(context, tx, bound[name])  # withdraw the definition published under the new name
        bindings.set_scan(tx, file.no, Scan.MATCH, only=bound[name])
        others = {old: each for old, each in options.renamed.items() if old != former}
        options = replace(options, renamed={**others, name: replicated})
        adopted_files.save(tx, file.path, options, state)


def include_added_tables(workspace: Workspace, options: FileOptions, present: Collection[str]) -> FileOptions:
    """Add the tables of `meshnode table add` to the options of the primary file."""
    context, files = workspace.context, adopted_files.read_all(workspace.tx)
    taken = {name for each in files if each.options.schema == "main" for name in each.options.tables}
    added = []
    for table in context.tables.registered(workspace.tx):
        has_plain_name = table.schema == "main" and table.name == table.text
        is_in_a_file = table.no in context.adopted or table.name in taken
        if not has_plain_name or is_in_a_file or table.name == whole_files.TABLE:
            continue
        is_excluded = options.profile.is_local(table.name) or ledgers.is_tool_table(table.name, options)
        # A table from a member's file is for the application to create.
        if not is_excluded and not workspace.mesh.table(table.schema, table.name).is_from_file:
            added.append(table.name)
    return replace(
        options,
        tables=[*options.tables, *added],
        # These tables already replicate under their plain keys, so their ids must get no birth token.
        flags=options.flags.with_tables(added, ids=Ids.OWN),
        created=[*options.created, *(name for name in added if fold_case(name) not in present)],
    )


def _follow_local_data(session: Session, db: sqlite3.Connection, catalog: Catalog) -> None:
    between = session.layouts.copy()
    layout = local_renames.follow(session, db, between, setup.renamed_columns(catalog))
    _save_with_sections(session, db, replace(session.options, layout=layout))
    del session.layouts[: len(between)]  # a connection may have added more meanwhile


def _save_with_sections(session: Session, db: sqlite3.Connection, options: FileOptions) -> None:
    updated = with_sections(db, options)
    if updated != session.options:
        session.update(lambda each, state: adopted_files.save(each.tx, session.read_file(each.tx).path, updated, state))


def _follow_ledgers(session: Session, db: sqlite3.Connection) -> None:
    steps = session.run(lambda each: {step for version in each.mesh.versions.by_id.values() for step in version.steps})
    matched = {each.name for each in session.bindings.values() if each.scan is not Scan.MATCH}
    updated = ledgers.with_new_ledgers(db, session.options, steps, set(session.options.tables) - matched)

    def job(workspace: Workspace, state: FileState) -> None:
        file = session.read_file(workspace.tx)
        for no, binding in workspace.bindings.items():
            if binding.name in file.options.tables and binding.name not in updated.tables:
                bindings.unbind(workspace.context, workspace.tx, no, unregister=True)
        adopted_files.save(workspace.tx, file.path, updated, state)

    if updated != session.options:
        session.update(job)


def _why_local(options: FileOptions, name: str) -> str:
    if options.profile.is_local(name):
        return stated_reason(options, name)
    return schema.LEDGER if ledgers.is_tool_table(name, options) else NOT_ADOPTED


def _find_renames(
    session: Session, catalog: Catalog, new: Sequence[AppTable], names: Collection[str]
) -> dict[str, str]:
    """Return the new name of each synced table that has been renamed, by its old name."""
    options, renames = session.options, dict[str, str]()
    members_renames = session.run(lambda workspace: workspace.mesh.renamed(options.schema)) if new else {}

    def is_traced(table: AppTable, old: str, replicated: str) -> bool:
        """Return whether a table is back under its replicated name, or has taken the old one's triggers along."""
        return table.name == replicated or setup.has_triggers_of(catalog, old, table)

    def is_renamed(table: AppTable, binding: Binding) -> bool:
        """Return whether a new table continues a bound one. The user's statement overrules any evidence."""
        old = binding.name
        replicated = options.renamed.get(binding.name, binding.name)
        is_gone = old not in names and binding.key == list(table.key_names)
        if old in options.stated_renames:
            return is_gone and options.stated_renames[old] == table.name
        # A rename that a member has published needs no evidence from this file, which may still have the old table.
        return members_renames.get(table.name) == replicated or (is_gone and is_traced(table, old, replicated))

    for table, binding in product(new, session.bindings.values()):
        is_free = binding.name not in (*renames, *options.created, table.name) and table.name not in renames.values()
        if is_free and is_renamed(table, binding):
            renames[binding.name] = table.name
    return renames


def _rename(workspace: Workspace, options: FileOptions, renames: Mapping[str, str]) -> FileOptions:
    def now(name: str) -> str:
        return renames.get(name, name)

    for no, binding in bindings.read_bindings(workspace.tx, workspace.file_no).items():
        if binding.name in renames:
            bindings.save(workspace.tx, no, workspace.file_no, replace(binding, name=now(binding.name)))
    replicated = {**{old: old for old in renames}, **options.renamed}
    return replace(
        options,
        tables=list(dict.fromkeys([*map(now, options.tables), *renames.values()])),
        flags=options.flags.with_renamed_tables(renames),
        renamed={now(name): in_mesh for name, in_mesh in replicated.items() if now(name) != in_mesh},
    )


def _adopt_new_tables(
    workspace: Workspace, state: FileState, options: FileOptions, tables: Sequence[AppTable], names: Collection[str]
) -> tuple[FileOptions, dict[str, str]]:
    """Sync the new tables of a wholly adopted file. Return the options, and why some of the tables stay local."""
    context, tx, refused = workspace.context, workspace.tx, {}
    options = replace(options, tables=[name for name in options.tables if name in names or name in options.created])
    bound = bindings.read_bindings(tx, workspace.file_no)
    members_renames = {
        name: replicated
        for name, replicated in workspace.mesh.renamed(options.schema).items()
        if options.stated_renames.get(replicated, name) == name  # unless the user has stated another name
    }
    for table in tables:
        wanted = replace(options, tables=[*options.tables, table.name])
        has_synced_before = any(each.name == table.name for each in bound.values())
        if not has_synced_before:
            wanted = bindings.with_members_renames(wanted, [table.name], members_renames)
            entry = bindings.choose_entry(context, tx, wanted, table)
            if entry.no in bound:
                refused[table.name] = f"its name still identifies the table that is now {bound[entry.no].name!r}"
                continue
            if clash := bindings.clash(context, tx, workspace.file_no, wanted, table):
                refused[table.name] = clash
                continue
            if options.table_class is not None and entry.table_class is TableClass.SHARED:
                set_class(context, tx, entry, options.table_class)
            # `state.existing` says how the unmatched rows of the whole file relate to the mesh's, so it cannot change
            # while another table is being matched.
            is_matching_others = any(each.scan is Scan.MATCH for each in bound.values())
            if not is_matching_others and state.existing is Existing.COPY:
                # The new table's rows come from the migration, so they are no COPY of the mesh's. Dating them at 1 ms
                # puts them before any edit by another device.
                state.existing, state.modified_ms = Existing.MERGE, 1
        options = wanted
    return options, refused


# --- A file that was adopted empty


def members_tables(workspace: Workspace, schema: str, taken: Collection[str]) -> list[str] | None:
    """Return the statements that create the mesh's other tables, or None if only the application can create them.

    They are built from names, type names and values, so that no text of a peer's runs as SQL. `taken` has the names
    that the file already uses.
    """
    context = workspace.context
    statements = []
    names = set(map(fold_case, taken))
    for (its_schema, name), table in workspace.mesh.tables.items():
        entry = context.tables.entry(workspace.tx, its_schema, name)
        if its_schema != schema or not entry.registered or entry.no in context.adopted:
            continue  # another schema, not replicated here, or already in an adopted file
        sources = [each for each in table.in_files() if each[0] != context.site]
        # A version shows that the application has migrations, which it would then run on tables that exist already.
        versions = (table.version_at(site) for site, _, _ in sources)
        if any(each and (each.number or each.steps or each.settings) for each in versions):
            return None
        if sources:
            _, definition, file = max(sources, key=lambda source: source[1].issued)
            if fold_case(file.name) not in names and not is_reserved(schema, file.name):
                names.add(fold_case(file.name))
                statements.append(_create_table(definition, file))
    return statements


def _create_table(definition: TableDefinition, file: FileTable) -> str:
    """Build CREATE TABLE from a member's definition, without the node's internal columns.

    The definition is untrusted, so constraints on columns that it lacks are left out.
    """
    key = [each.name for each in definition.key if not is_internal(each.name)]
    columns = [each for each in (*definition.key, *definition.columns) if not is_internal(each.name)]
    known = {each.name for each in columns}
    parts = [*map(_column, columns), f"PRIMARY KEY ({_names(key)})"]
    parts += [f"UNIQUE ({_names(each)})" for each in file.uniques if known.issuperset(each)]
    parts += [
        f"FOREIGN KEY ({_names(each.columns)}) REFERENCES {quote(each.parent)} ({_names(each.parent_columns)})"
        f" ON DELETE {each.on_delete}"
        for each in file.references
        if known.issuperset(each.columns) and each.parent_columns
    ]
    # An INTEGER PRIMARY KEY would become the rowid, which it is not in the original.
    aliases_rowid = len(key) == 1 and columns[0].type.upper() == "INTEGER"
    suffix = " WITHOUT ROWID" if aliases_rowid and not file.rowid_key else ""
    return f"CREATE TABLE {quote(file.name)} ({', '.join(parts)}){suffix}"


def _column(column: ColumnDefinition) -> str:
    default = "" if column.default is None else f"DEFAULT {_literal(column.default)}"
    return " ".join(filter(None, [quote(column.name), column.type, "NOT NULL" * column.not_null, default]))


def _literal(value: Any) -> str:
    """Return a value as an SQL constant. SQL text cannot contain NUL, so such a string is written in hex."""
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    if isinstance(value, str):
        return f"(CAST(x'{value.encode().hex()}' AS TEXT))" if "\0" in value else "'" + value.replace("'", "''") + "'"
    return repr(value + 0)  # the addition turns a bool into an int


def _names(names: Iterable[str]) -> str:
    return ", ".join(map(quote, names))
