"""Find what in a file's schema may not sync as its program expects, and keep that in the file's state."""

import sqlite3
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from difflib import get_close_matches
from pathlib import Path
from typing import Final

from meshnode.api.views.table_warnings import TableWarning
from meshnode.app_files.adoption.declarations import local_names
from meshnode.app_files.adoption.profiles import catalog, fit
from meshnode.app_files.adoption.profiles.mistakes import ProfileError
from meshnode.app_files.adoption.state.bindings import SAME_NAME
from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file, checkout_schema, foreign_keys, ledgers, schema
from meshnode.app_files.sqlite.tables import AppTable
from meshnode.app_files.sqlite.undeclared import Suspects
from meshnode.engine.schema.merge_rules import misfit
from meshnode.model.collations import fold_case
from meshnode.model.declarations import Declarations, covers
from meshnode.model.profiles import ANY, Ids, Profile
from meshnode.store.tables.adopted_files import FileOptions, FileState, Finding

_TYPO_SIMILARITY: Final = 0.8


def check_schema(
    session: Session, db: sqlite3.Connection, tables: Sequence[AppTable], local: Mapping[str, str]
) -> None:
    """Record the findings about the file's schema. `tables` are those that sync."""
    found = list(_unkept_references(db, session.options, tables))
    found += _renamed_local(session.options)
    if (declared := session.options.declared) is not None:
        found += _in_local_tables(db, session.options, declared, local)
        for table in tables:
            found += _in_synced_table(db, declared, table, local)
        found += _possible_references(db, session.options.profile, tables)
        if app_file.POSITION in session.present:  # otherwise the file is described again once that is installed
            lacking = checkout_schema.lacking_code(db, session.path, tables)
            found += (Finding("skipped-trigger", table, detail=why) for table, why in lacking.items())
    _record(session, found)


def misspellings(db: sqlite3.Connection, options: FileOptions) -> list[Finding]:
    """Return the declared names that a migrated file lacks, although it has a similar one that is not declared."""
    declared, found = options.declared or Declarations(), []
    names = {fold_case(name) for name in (*declared.local, *declared.synced, *declared.merge)}
    tables = schema.application_tables(db)
    for name in sorted(each for each in names if ANY not in each):
        table, _, column = name.partition(".")
        if columns := schema.column_names(db, table):
            if not column or column in map(fold_case, columns):
                continue
            absent, others = column, [each for each in columns if not covers(names, table, each)]
        else:
            absent, column, others = table, "", [each for each in tables if not covers(names, each)]
        if similar := get_close_matches(absent, others, n=1, cutoff=_TYPO_SIMILARITY):
            found.append(Finding("unknown-name", table, column, similar[0]))
    return found


def profile_mistake(db: sqlite3.Connection, options: FileOptions) -> str:
    """Return why the program's own profile does not fit its migrated file, or an empty string."""
    profile = options.declared.profile if options.declared else None
    if profile and profile not in catalog.shipped().values():
        try:
            fit.check_names(db, profile)
        except ProfileError as error:
            return f"The profile does not fit the migrated file: {error}"
    return ""


def _record(session: Session, found: Collection[Finding]) -> None:
    def job(_workspace: Workspace, state: FileState) -> None:
        state.findings = sorted(set(found))

    if set(found) != set(session.state.findings):
        session.update(job)


def _renamed_local(options: FileOptions) -> Iterator[Finding]:
    for name, origin in local_names.inherited(options):
        if name != origin:
            yield Finding("renamed-local", *name, detail=origin.text)
        elif not name.column:  # a column only waits for the migration that its profile expects
            yield Finding("was-local", name.table)


def _unkept_references(db: sqlite3.Connection, options: FileOptions, tables: Sequence[AppTable]) -> Iterator[Finding]:
    """Yield the foreign keys between synced tables that `schema.describe` has had to leave out."""
    parents = {fold_case(table.name): table.name for table in tables}
    for table in tables:
        kept = [(each.parent, {*map(fold_case, each.columns)}) for each in table.references]
        no_references = (name for name, parent in options.profile.table(table.name).references.items() if not parent)
        exempt = {*map(fold_case, (*table.local, *no_references))}
        for key in foreign_keys.of_table(db, table.name, options.profile):
            parent, columns = parents.get(fold_case(key.parent)), {*map(fold_case, key.columns)}
            # A profile may state a reference for a column that this version of the application lacks.
            exists = key.on_delete or columns <= {*map(fold_case, table.names)}
            if parent and exists and (parent, columns) not in kept and exempt.isdisjoint(columns):
                yield Finding("unkept-reference", table.name, ", ".join(key.columns), parent)


def _possible_references(db: sqlite3.Connection, profile: Profile, tables: Sequence[AppTable]) -> Iterator[Finding]:
    """Yield the columns for which pairing may pause the file, depending on a user's rows."""
    numbered = [
        table.name
        for table in tables
        if table.rowid_key and profile.table(table.name).ids is not Ids.OWN
        if not any(each.columns == table.key_names for each in table.references)
    ]
    for table, column in Suspects(db, profile).possible(numbered) if numbered else ():
        yield Finding("possible-reference", table, column)


def _in_local_tables(
    db: sqlite3.Connection, options: FileOptions, declared: Declarations, local: Mapping[str, str]
) -> Iterator[Finding]:
    for name in schema.unfilled_virtual_tables(db):
        if not (covers(declared.local, name) or options.profile.is_local(name)):
            yield Finding("virtual-table", name)
    for name, reason in local.items():
        is_expected = reason in (schema.LEDGER, schema.ABSENT) or ledgers.is_scratch(name)
        if is_expected or covers(declared.local, name):
            continue
        if declared.keeps_local(name):
            yield Finding("was-local", name)
        elif reason == schema.NO_KEY:
            yield Finding("was-local" if schema.link_key(db, name) else "no-key", name)
        elif reason.endswith(SAME_NAME):
            yield Finding("name-taken", name)
        elif not options.profile.is_local(name):
            yield Finding("cannot-sync", name, detail=reason.partition("; ")[0])  # without the advice for commands


def _in_synced_table(
    db: sqlite3.Connection, declared: Declarations, table: AppTable, local: Collection[str]
) -> Iterator[Finding]:
    name = table.name
    for column in table.local:
        if declared.keeps_local(name, column) and not covers(declared.local, name, column):
            yield Finding("was-local", name, column)
    for column, rule in declared.rules(name, table.names).items():
        if column in table.key_names or misfit(name, table.columns[column], rule):
            yield Finding("unfit-rule", name, column, rule)
    if covers(declared.synced, name):
        return
    if ledgers.looks_like_ledger(db, name):
        yield Finding("possible-ledger", name)
    for key in foreign_keys.declared(db, name):
        if fold_case(key.parent) in map(fold_case, local) and table.local.keys().isdisjoint(key.columns):
            yield Finding("local-parent", name, detail=key.parent)


def table_warnings(path: Path, findings: Iterable[Finding]) -> list[TableWarning]:
    return [TableWarning(database=str(path), **each._asdict()) for each in findings]
