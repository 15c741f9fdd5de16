"""Compare a profile with a file.

A profile serves several versions of its application, so whatever it says about an absent table or column has no effect.
That would also hide a misspelling. The user's own profile is therefore checked against the file that it is for: once by
`adopt`, or after each migration of a program that passes it to `node.database`.
"""

import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import closing
from difflib import get_close_matches

from meshnode.app_files.adoption.profiles.mistakes import KeyPath, ProfileError, suggestion
from meshnode.app_files.sqlite import app_file, schema
from meshnode.app_files.sqlite.tables import AppTable
from meshnode.engine.schema import merge_rules
from meshnode.model.collations import fold_case
from meshnode.model.formatting import quoted
from meshnode.model.profiles import ANY, Ids, OnClash, Profile, Recognition, TableProfile, match, parents_of
from meshnode.store.tables.definition import quote


def missing_sign(db: sqlite3.Connection, signs: Recognition) -> str:
    """Return why a file is not the application's, or an empty string."""
    ((found,),) = db.execute("PRAGMA main.application_id").fetchall()
    if signs.application_id is not None and (signs.application_id - found) % 2**32:  # SQLite reports it signed
        return f"its application id is {found}"
    return next((f"it has no table {quoted(name)}" for name in signs.tables if not app_file.has_table(db, name)), "")


def is_new(db: sqlite3.Connection, profile: Profile) -> bool:
    """Return whether a database is unused: the profile's `new_if_empty` tables have only their initial rows.

    The answer is False if one of those tables is missing, because the user's rows may then be in another.
    """
    return bool(profile.new_if_empty) and all(
        app_file.has_table(db, name) and _has_only_stock_rows(db, name, profile) for name in profile.new_if_empty
    )


def _has_only_stock_rows(db: sqlite3.Connection, table: str, profile: Profile) -> bool:
    """Return whether a table has no rows but those that the application puts in every new database."""
    stock = profile.table(table).stock_rows  # by column, the values that those rows may have
    # Without a description that fits this version of the table, it must be empty.
    if not stock or not stock.keys() <= set(schema.column_names(db, table)):
        return not db.execute(f"SELECT 1 FROM main.{quote(table)} LIMIT 1").fetchall()  # noqa: S608
    cells = ", ".join(f"ifnull({quote(column)}, '')" for column in stock)  # TOML has no null
    with closing(db.execute(f"SELECT {cells} FROM main.{quote(table)}")) as rows:  # noqa: S608
        return all(cell in values for row in rows for cell, values in zip(row, stock.values(), strict=True))


def check_names(db: sqlite3.Connection, profile: Profile) -> list[str]:
    """Raise ProfileError for what cannot be true of the file's tables. Return warnings about absent ones."""
    columns = {name: schema.column_names(db, name) for name in schema.application_tables(db)}
    for mistake in _misspellings(profile, columns):
        raise mistake
    tables = {each.name: each for each in schema.describe(db, columns, profile)[0]}
    for name in filter(tables.__contains__, profile.tables):
        for mistake in _impossibilities(profile.tables[name], tables[name], tables):
            raise mistake
    absent = (name for name in dict.fromkeys((*profile.tables, *profile.new_if_empty)) if name not in columns)
    return [
        f"the profile names table {quoted(name)}, which the database lacks"
        + "".join(f": did you mean {quoted(near)}?" for near in get_close_matches(name, columns, n=1))
        for name in absent
        if columns and ANY not in name  # an empty database lacks every table, and a pattern need not match any
    ]


def _misspellings(profile: Profile, columns: Mapping[str, list[str]]) -> Iterator[ProfileError]:
    """Yield an error for each name that the database lacks. A section for an absent table is allowed."""
    for pattern, section in profile.tables.items():
        path = ("tables", pattern)
        known = [column for name in columns if match(pattern, name) is not None for column in columns[name]]
        if not known:
            for name in (each for each in columns if fold_case(each) == fold_case(pattern)):
                yield ProfileError(path, f"write the table's name as the database does: {quoted(name)}")
            continue
        for place, column in _named_columns(section):
            if column not in known:
                text = f"table {quoted(pattern)} has no column {quoted(column)}: {suggestion(column, known)}"
                yield ProfileError((*path, *place), text)
        for column, parent in parents_of(section):
            if ANY not in parent and parent not in columns:
                text = f"the database has no table {quoted(parent)}: {suggestion(parent, columns)}"
                yield ProfileError((*path, "references", column), text)


def _named_columns(section: TableProfile) -> Iterator[tuple[KeyPath, str]]:
    for key in ("key", "local_columns"):
        yield from (((key, at), name) for at, name in enumerate(getattr(section, key)))
    for key in ("references", "merge", "paths", "defaults", "stock_rows"):
        yield from (((key, name), name) for name in getattr(section, key))
    if section.part_of:
        yield ("part_of",), section.part_of
    for at, group in enumerate(section.together):
        yield from ((("together", at), name) for name in group)
    for at, rule in enumerate(section.unique):
        yield from ((("unique", at), name) for name in (*rule.columns, *rule.where))


def _impossibilities(section: TableProfile, table: AppTable, tables: Mapping[str, AppTable]) -> Iterator[ProfileError]:
    path = ("tables", table.name)
    if section.ids is Ids.DENSE and not table.rowid_key:
        advice = 'to number another column, use `unique` with on_clash = "renumber"'
        yield ProfileError((*path, "ids"), f"table {quoted(table.name)} has no INTEGER PRIMARY KEY: {advice}")
    if section.part_of and table.part_of is None:
        text = f"column {quoted(section.part_of)} must refer to one synced table: name that in `references`"
        yield ProfileError((*path, "part_of"), text)
    for column, parent in parents_of(section):
        if parent in tables and len(tables[parent].key) > 1:
            text = f"one column cannot refer to table {quoted(parent)}, whose key has several"
            yield ProfileError((*path, "references", column), text)
        elif parent in tables and tables[parent].rowid_key and section.references[column] != parent:
            text = f"table {quoted(parent)} has integer ids, so a value would not say which of several tables it means"
            yield ProfileError((*path, "references", column), text)
    for at, unique in enumerate(section.unique):
        # `renumbers` has only those of the profile's rules that the table can follow.
        counters = {(each.counter,) for each in table.renumbers}
        if unique.on_clash is OnClash.RENUMBER and unique.columns[-1:] not in counters:
            text = (
                "the last column is renumbered, so it must not be a reference, or be referred to unless it is the key"
            )
            yield ProfileError((*path, "unique", at), text)
    for name, rule in section.merge.items():
        if name in table.key_names:
            yield ProfileError((*path, "merge", name), f"column {quoted(name)} is part of the key, which cannot merge")
        elif name in table.columns and (problem := merge_rules.misfit(table.name, table.columns[name], rule)):
            yield ProfileError((*path, "merge", name), problem)
