"""Find the tables of a program's own file that may not sync as it expects, and keep them in the file's state."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from difflib import get_close_matches
from pathlib import Path
from typing import Final

from meshnode.api.views.table_warnings import TableWarning
from meshnode.engine.schema.merge_rules import misfit
from meshnode.features.adoption.state.bindings import SAME_NAME
from meshnode.features.adoption.state.session import Session
from meshnode.features.adoption.state.workspace import Workspace
from meshnode.features.app_files import foreign_keys, ledgers, repeated_keys, schema
from meshnode.features.app_files.tables import AppTable
from meshnode.model.collations import fold_case
from meshnode.model.declarations import Declarations, covers
from meshnode.model.profiles import ANY
from meshnode.store.tables.adopted_files import FileOptions, FileState, Finding

_ABOUT_ROWS: Final = ("repeated-key", "null-key")
_TYPO_SIMILARITY: Final = 0.8


def check_schema(
    session: Session, db: sqlite3.Connection, tables: Sequence[AppTable], local: Mapping[str, str]
) -> None:
    """Record the findings about the file's schema. `tables` are those that sync."""
    if (declared := session.options.declared) is None:
        return
    unenforced = {table.name for table in tables if table.has_loose_key or table.has_nullable_key}
    found = [each for each in session.state.findings if each.code in _ABOUT_ROWS and each.table in unenforced]
    found += _in_local_tables(db, session.options, declared, local)
    for table in tables:
        found += _in_synced_table(db, declared, table, local)
    _record(session, found)


def check_rows(session: Session, db: sqlite3.Connection, table: AppTable, after: int | None) -> None:
    """Record whether a table has rows that its key does not identify. Only those noted `after` a note are new."""
    if session.options.declared is None:
        return
    found = [each for each in session.state.findings if each.table != table.name or each.code not in _ABOUT_ROWS]
    if found != session.state.findings:  # any write may have ended the problem
        after = None
    if key := repeated_keys.find(db, table, after):
        found.append(Finding("repeated-key", table.name, detail=repeated_keys.key_text(table, key)))
    if repeated_keys.has_null(db, table, after):
        found.append(Finding("null-key", table.name, detail=", ".join(table.key_names)))
    _record(session, found)


def check_reported_rows(session: Session, db: sqlite3.Connection, written: Collection[str]) -> None:
    """Withdraw the findings about rows that a checkout has removed from the `written` tables."""
    reported = {each.table for each in session.state.findings if each.code in _ABOUT_ROWS and each.table in written}
    for table in session.tables:
        if table.app.name in reported:
            check_rows(session, db, table.app, None)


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


def _record(session: Session, found: Collection[Finding]) -> None:
    def job(_workspace: Workspace, state: FileState) -> None:
        state.findings = sorted(set(found))

    if set(found) != set(session.state.findings):
        session.update(job)


def _in_local_tables(
    db: sqlite3.Connection, options: FileOptions, declared: Declarations, local: Mapping[str, str]
) -> Iterator[Finding]:
    virtual = dict.fromkeys(schema.unfilled_virtual_tables(db), "it is a virtual table that no trigger fills")
    for name, reason in {**local, **virtual}.items():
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
    if ledgers.looks_like_ledger(db, name) or ledgers.version_setting(db, name):
        yield Finding("possible-ledger", name)
    for key in foreign_keys.declared(db, name):
        if fold_case(key.parent) in map(fold_case, local) and table.local.keys().isdisjoint(key.columns):
            yield Finding("local-parent", name, detail=key.parent)


def table_warnings(path: Path, findings: Iterable[Finding]) -> list[TableWarning]:
    return [TableWarning(database=str(path), **each._asdict()) for each in findings]
