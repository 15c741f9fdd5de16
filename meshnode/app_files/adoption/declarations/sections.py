"""Apply a program's declarations and the renames of local data to a file, as sections that override its profile."""

import sqlite3
from collections.abc import Callable

from msgspec.structs import replace

from meshnode.app_files.adoption.declarations import local_names
from meshnode.app_files.sqlite import schema
from meshnode.model.declarations import covers
from meshnode.model.profiles import TableProfile, literal
from meshnode.model.schema_records import MergeRule
from meshnode.store.tables.adopted_files import FileOptions, LocalName


def with_sections(db: sqlite3.Connection, options: FileOptions) -> FileOptions:
    """Return the options with `sections` for this schema, and without the tables that those keep local."""
    declared, undeclared = options.declared, replace(options, sections={})
    inherited = {name for name, _ in local_names.inherited(options)}
    if not (declared or inherited or options.sections):
        return options

    def is_local(name: LocalName) -> bool:
        return name in inherited or local_names.is_stated(options, name)

    # Include absent tables, so that no row waits for one that a member has created.
    sections = {name: TableProfile(local=True) for name in (declared.local if declared else ()) if "." not in name}
    for table in schema.application_tables(db):
        if (section := _section(db, undeclared, table, is_local)) != TableProfile():
            sections[literal(table)] = section
    options = replace(options, sections=sections)
    return replace(options, tables=[name for name in options.tables if not options.profile.is_local(name)])


def _section(
    db: sqlite3.Connection, options: FileOptions, table: str, is_local: Callable[[LocalName], bool]
) -> TableProfile:
    if is_local(LocalName(table)):
        return TableProfile(local=True)
    columns = schema.column_names(db, table)
    local = tuple(sorted(each for each in columns if is_local(LocalName(table, each))))
    if (declared := options.declared) is None:
        return TableProfile(local_columns=local)
    needs_opt_in = table in declared.keyless and not covers(declared.synced, table)
    return TableProfile(
        key=() if options.profile.table(table).key or needs_opt_in else schema.link_key(db, table),
        local_columns=local,
        merge={name: MergeRule(rule) for name, rule in declared.rules(table, columns).items() if rule},
    )
