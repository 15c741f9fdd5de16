"""Choose the tables of a file that sync, and check that none refers to a table which cannot."""

import sqlite3
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from meshnode.app_files.adoption.declarations import local_names
from meshnode.app_files.adoption.profiles import catalog, companion
from meshnode.app_files.adoption.state.questions import flags
from meshnode.app_files.sqlite import (
    app_file,
    float_indexes,
    index_order,
    ledgers,
    nearby_files,
    newer_sqlite,
    repeated_keys,
    schema,
)
from meshnode.app_files.sqlite.tables import AppTable
from meshnode.app_files.sqlite.undeclared import MissingParent, missing_parents
from meshnode.errors import RegistrationError, UsageError
from meshnode.model.formatting import pluralize, quoted
from meshnode.model.profiles import Profile
from meshnode.store.tables.adopted_files import FileOptions, LocalName

BY_PROFILE: Final = "the profile says so"
_MAY_BE_RENAMED: Final = "it may be a local table under a new name"
_ON_PURPOSE: Final = (schema.NOT_CHOSEN, BY_PROFILE, _MAY_BE_RENAMED)
_PROFILE_ADVICE: Final = (
    "`--whole` syncs any file. A profile can supply a missing key or collation: see `--draft-profile`. If another "
    "device has chosen one, let this device connect to it first"
)


class Choice(NamedTuple):
    """The tables to sync, why each of the others stays local, and what the user should know about that."""

    tables: list[AppTable]
    local: dict[str, str]
    warnings: list[str]


def choose(
    db: sqlite3.Connection, path: Path, options: FileOptions, named: Sequence[str], left_out: Collection[str]
) -> Choice:
    """Decide which tables of a file sync. Raises RegistrationError if the result cannot sync.

    `named` comes from `--table` and `left_out` from `--local`. `options.tables` sync already. Naming tables keeps the
    others local, unless the file was adopted as a `whole`.
    """
    names, local = set(schema.application_tables(db)), schema.unreadable_tables(db)
    recognized = ledgers.with_new_ledgers(db, options)
    for name in names - {*named, *options.tables}:
        if ledgers.is_tool_table(name, recognized):
            local[name] = schema.LEDGER
        elif name not in left_out and options.profile.is_local(name):
            local[name] = stated_reason(options, name)
        elif (named and not options.whole) or name in left_out:
            local[name] = schema.NOT_CHOSEN
    if not options.own:  # the application may have another SQLite than the node
        local |= float_indexes.reasons(db, names.difference(local, options.tables))
    tables, reasons = schema.describe(db, {*names, *named} - local.keys(), options.profile)
    if options.own:  # the program gets warnings instead of an error, as for the tables that it adds later
        new = {table.name for table in tables}.difference(options.tables)
        reasons = with_descendants(db, reasons, new, options.profile)
        tables = [table for table in tables if table.name not in reasons]
    local.update(reasons)
    is_useless = not (tables or options.own)  # a program may yet create its tables
    if refused := [f"table {name!r}: {why}" for name, why in local.items() if name in named or is_useless]:
        raise RegistrationError(f"nothing was adopted; {'; '.join(refused)}. {_PROFILE_ADVICE}")
    index_order.check(db, options.profile.collations)
    newer_sqlite.check_virtual_tables(db, path, (table.name for table in tables))
    warnings = _check_parents(db, options, tables, local, left_out)
    warnings += ledger_warnings(db, [table for table in tables if table.name not in named]).values()
    warnings += () if options.own else float_indexes.warnings(db, [table.name for table in tables])
    return Choice(tables, dict(sorted(local.items())), [*warnings, *_unsynced_data(db, path, tables, options.profile)])


def with_descendants(
    db: sqlite3.Connection, unfit: Mapping[str, str], new: set[str], profile: Profile
) -> dict[str, str]:
    """Return why tables cannot sync, including the `new` ones that refer to an `unfit` one, directly or not."""
    reasons = dict(unfit)
    while lacking := missing_parents(db, new.difference(reasons), reasons, profile):
        reasons.update({each.table: f"{each.text}, which stays local" for each in lacking})
    return reasons


def ledger_warnings(db: sqlite3.Connection, tables: Sequence[AppTable]) -> dict[str, str]:
    """Return a warning for each of these tables that may be a ledger, by its name."""
    return {
        table.name: f"table {table.name!r} syncs, but may list the migrations that have run. If so, keep it local: on "
        f"every device, release the file and adopt it with {flags('--local', [table.name])}"
        for table in tables
        if ledgers.may_be_ledger(db, table.name)
    }


def _check_parents(
    db: sqlite3.Connection,
    options: FileOptions,
    tables: list[AppTable],
    local: dict[str, str],
    left_out: Collection[str],
) -> list[str]:
    """Raise RegistrationError if a new table's parent cannot sync. Only warn about parents kept local on purpose."""
    lacking = missing_parents(db, [table.name for table in tables], local, options.profile)
    unsyncable = {name: why for name, why in local.items() if why not in _ON_PURPOSE and name not in left_out}
    # Refusing would not stop a table that syncs already.
    if blocking := [each for each in lacking if each.parent in unsyncable and each.table not in options.tables]:
        children = {each.table for each in blocking}
        added = {table.name for table in tables}.difference(options.tables)
        # Suggest all descendants at once, or each attempt would name the next generation.
        while further := missing_parents(db, added - children, children, options.profile):
            children.update(each.table for each in further)
        raise RegistrationError(_missing_parents_text(blocking, sorted(children), unsyncable))
    # Only a guessed reference has `evidence`. If the profile keeps its parent local, trust the profile over the guess.
    lacking = [each for each in lacking if not (each.evidence and local[each.parent] == BY_PROFILE)]
    return [f"{each.text}, which stays local, so other devices get rows without their parents" for each in lacking]


def stated_reason(options: FileOptions, name: str) -> str:
    if options.flags.is_local(name):
        return schema.NOT_CHOSEN
    return BY_PROFILE if local_names.is_stated(options, LocalName(name)) else _MAY_BE_RENAMED


def check_references(db: sqlite3.Connection, choice: Choice, references: Mapping[str, str]) -> None:
    """Raise UsageError for an invalid `--reference`.

    `references` maps `table.column` to its parent: a synced table with a one-column key, a local table, or "" to say
    that the column is no reference.
    """
    parents = {*(table.name for table in choice.tables if len(table.key) == 1), *choice.local, ""}
    columns = {f"{table.name}.{name}" for table in choice.tables for name in table.names}
    for table in choice.local if references else ():
        columns.update(f"{table}.{name}" for (name,) in db.execute("SELECT name FROM pragma_table_info(?)", (table,)))
    for column, parent in references.items():
        if column not in columns:
            raise UsageError(f"invalid reference {column}={parent}: the file has no column {quoted(column)}")
        if parent not in parents:
            raise UsageError(f"invalid reference {column}={parent}: the parent must be a table with a one-column key")


def replace_warnings(db: sqlite3.Connection, choice: Choice, options: FileOptions) -> list[str]:
    """Warn about local tables that refer to synced ones, whose rows the mesh's will replace. Raises UsageError."""
    companion.check_replaceable(db, options.profile)
    links = missing_parents(db, choice.local, [table.name for table in choice.tables], options.profile)
    text = (
        f"rows in the local tables {', '.join(sorted({each.table for each in links}))} refer to rows that are "
        "replaced: ON DELETE applies to them, and any that remain may point to other rows afterwards"
    )
    return [text] if links else []


def _missing_parents_text(lacking: Sequence[MissingParent], children: Sequence[str], reasons: Mapping[str, str]) -> str:
    parents = sorted({each.parent for each in lacking})
    found = [*(each.text for each in lacking), *(f"table {name!r} cannot sync: {reasons[name]}" for name in parents)]
    text = (
        f"nothing was adopted, because rows would sync without the rows that they refer to: {'; '.join(found)}. "
        f"Add {flags('--local', children)} to keep those rows on this device too. If the application works without "
        f"their parents, and does not delete such rows, add {flags('--local', parents)} instead"
    )
    if guessed := [f"{each.table}.{each.column}=" for each in lacking if each.evidence]:
        text += f". If a column is no reference, say so as in {flags('--reference', guessed[:1])}"
    return f"{text}. {_PROFILE_ADVICE}"


def _unsynced_data(db: sqlite3.Connection, path: Path, tables: Sequence[AppTable], profile: Profile) -> list[str]:
    """Return warnings about data that belongs to the synced tables and stays behind, and about a second sync tool."""
    warnings = [
        f"table {table.name!r} has {pluralize(count, 'row')} with a null in {', '.join(table.key_names)}, which "
        "identifies its rows; those stay on this device"
        for table in tables
        if table.has_nullable_key and (count := app_file.count_without_key(db, table))
    ]
    warnings += [repeated_keys.text(table, key) for table in tables if (key := repeated_keys.find(db, table))]
    warnings += [
        f"{column} names files beside the database, such as {quoted(example)}; meshnode does not sync them, so copy "
        "them with a file-sync tool that leaves the database alone"
        for column, example in nearby_files.named_files(db, path, tables).items()
        if not profile.folders  # otherwise `adopt` already lists the folders to copy
    ]
    return warnings + nearby_files.sync_tool_warnings(path, catalog.shipped_keys(profile).ignore)
