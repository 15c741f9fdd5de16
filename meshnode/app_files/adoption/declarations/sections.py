"""Apply a program's declarations to the file's present tables, as sections that override its profile."""

import sqlite3

from msgspec.structs import replace

from meshnode.app_files.sqlite import schema
from meshnode.model.declarations import Declarations, covers
from meshnode.model.profiles import Profile, TableProfile, literal
from meshnode.model.schema_records import MergeRule
from meshnode.store.tables.adopted_files import FileOptions


def with_sections(db: sqlite3.Connection, options: FileOptions) -> FileOptions:
    """Return the options with `sections` for this schema, and without the tables that those keep local."""
    if (declared := options.declared) is None:
        return options
    undeclared = replace(options, sections={})
    # Include absent tables, so that no row waits for one that a member has created.
    sections = {name: TableProfile(local=True) for name in declared.local if "." not in name}
    for table in schema.application_tables(db):
        if (section := _section(db, declared, undeclared, table)) != TableProfile():
            sections[literal(table)] = section
    options = replace(options, sections=sections)
    return replace(options, tables=[name for name in options.tables if not options.profile.is_local(name)])


def _section(db: sqlite3.Connection, declared: Declarations, options: FileOptions, table: str) -> TableProfile:
    stated, passed = options.profile.table(table), declared.profile or Profile()
    if declared.keeps_local(table) or (passed.is_local(table) and options.flags.table(table).local is None):
        return TableProfile(local=True)
    columns = schema.column_names(db, table)
    local = set(stated.local_columns)
    for name in table, options.renamed.get(table, table):  # renaming a table must not share its local columns
        local.update(passed.table(name).local_columns, (each for each in columns if declared.keeps_local(name, each)))
    needs_opt_in = table in declared.keyless and not covers(declared.synced, table)
    return TableProfile(
        key=() if stated.key or needs_opt_in else schema.link_key(db, table),
        local_columns=tuple(sorted(local)),
        merge={name: MergeRule(rule) for name, rule in declared.rules(table, columns).items() if rule},
    )
