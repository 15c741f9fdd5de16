"""Describe a file's tables, and say why some of them cannot sync."""

import re
import sqlite3
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import fields, replace
from graphlib import CycleError, TopologicalSorter
from typing import Any, Final, NamedTuple

from meshnode.app_files.sqlite import foreign_keys, newer_sqlite, roots, setup_calls, sql_text
from meshnode.app_files.sqlite.paths import Paths
from meshnode.app_files.sqlite.row_checks import RowChecks
from meshnode.app_files.sqlite.tables import AppTable, Reference, Rule, Unique
from meshnode.errors import RegistrationError
from meshnode.limits import KEY_COLUMNS, NAME_BYTES
from meshnode.model import sql_tokens
from meshnode.model.collations import BUILT_IN, Collation, define_collations, fold_case
from meshnode.model.origin_keys import ORIGIN
from meshnode.model.profiles import Ids, OnClash, Profile, TableProfile, UniqueRule
from meshnode.model.schema_records import MergeRule
from meshnode.model.tokens import part_list_name, token_name
from meshnode.store.sqlite.database import UnreadableText
from meshnode.store.tables.affinity import Affinity
from meshnode.store.tables.definition import Column, quote
from meshnode.store.tables.eligibility import column_of

NOT_CHOSEN: Final = "it was left out at adoption"
BAD_NAME: Final = "its name is not UTF-8"
LEDGER: Final = "it records which migrations ran on this device"
NO_KEY: Final = "it has no primary key or UNIQUE index, so its rows cannot be identified across devices"
ABSENT: Final = "the file has no ordinary table with this name"
# The tables in which a virtual table stores its rows: for any module, and for common extensions.
_PARTS: Final = {
    "": re.compile(r"(.*)_(content|data|idx|docsize|config|segments|segdir|stat|node|parent|rowid|chunks)\Z"),
    "vec0": re.compile(r"(.*)_(info|rowids|auxiliary|(vector_chunks|metadatachunks|metadatatext)\d+)\Z"),
    "vss0": re.compile(r"(.*)_index\Z"),
    "spellfix1": re.compile(r"(.*)_vocab\Z"),
}
_ROWID_NAMES: Final = ("rowid", "_rowid_", "oid")
_NUMERIC: Final = (Affinity.INTEGER, Affinity.NUMERIC)


class _ColumnInfo(NamedTuple):
    """A row of `pragma_table_xinfo`."""

    name: str
    type: str
    not_null: int
    default: str | None
    key_place: int  # in the primary key, from 1; 0 for other columns
    is_generated: int


def application_tables(db: sqlite3.Connection) -> list[str]:
    """List the ordinary tables, without views, virtual tables and their parts, and SQLite's and the node's own."""
    found = db.execute("SELECT name, type FROM pragma_table_list WHERE schema = 'main' ORDER BY name").fetchall()
    virtual = {name for name, kind in found if kind == "virtual"}

    def has_module(table: str, module: str) -> bool:
        (sql,) = db.execute("SELECT sql FROM main.sqlite_master WHERE type = 'table' AND name = ?", (table,)).fetchone()
        return isinstance(sql, str) and bool(re.search(rf"\bUSING\W+{module}\b", sql, re.I))

    def is_internal(name: str) -> bool:
        if fold_case(name).startswith(("sqlite_", "meshnode_")):
            return True
        # SQLite recognizes the parts only of virtual tables whose module it has, and only if the module lists them.
        parts = ((module, pattern.match(name)) for module, pattern in _PARTS.items() if virtual)
        return any(
            part and part[1] in virtual and (not module or has_module(part[1], module)) for module, part in parts
        )

    return [name for name, kind in found if kind == "table" and isinstance(name, str) and not is_internal(name)]


def unreadable_tables(db: sqlite3.Connection) -> dict[str, str]:
    """Return the tables that `application_tables` leaves out because their names are not UTF-8, with that reason."""
    found = db.execute("SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'table' ORDER BY name")
    return {repr(bytes(name)): BAD_NAME for (name,) in found if not isinstance(name, str)}


def unfilled_virtual_tables(db: sqlite3.Connection) -> list[str]:
    """List the virtual tables that store rows, and that no trigger fills."""
    # One that stores rows has ordinary tables that are named after it.
    storing = db.execute(
        "SELECT DISTINCT v.name FROM main.sqlite_master AS v, main.sqlite_master AS part WHERE v.type = 'table'"
        " AND v.rootpage = 0 AND part.type = 'table' AND part.rootpage AND instr(part.name, v.name || '_') = 1"
    ).fetchall()
    triggers = sql_text.triggers(db) if storing else []
    filled = {table for each in triggers if sql_tokens.has_keyword(each.header, "INSERT") for table, _ in each.steps}
    return [name for (name,) in storing if isinstance(name, str) and fold_case(name) not in filled]


def column_names(db: sqlite3.Connection, table: str) -> list[str]:
    """List a table's columns, except generated ones and those whose names are not UTF-8."""
    found = db.execute("SELECT name FROM pragma_table_info(?, 'main')", (table,))
    return [name for (name,) in found if isinstance(name, str)]


def link_key(db: sqlite3.Connection, table: str) -> tuple[str, ...]:
    """Return the columns of a table that has no key and consists only of foreign keys, and otherwise nothing."""
    columns = column_names(db, table)
    if set(columns) != {name for key in foreign_keys.declared(db, table) for name in key.columns}:
        return ()
    try:
        _describe(db, table, Profile())
    except RegistrationError as error:
        if str(error) == NO_KEY:
            return tuple(columns)
    return ()


def describe(db: sqlite3.Connection, names: Collection[str], profile: Profile) -> tuple[list[AppTable], dict[str, str]]:
    """Return the tables among `names` that can sync, parents first, and the reasons for the others.

    The connection keeps the profile's collations, which reading those tables needs.
    """
    define_collations(db, profile.collations)
    tables = {}
    reasons = {}
    ordinary = set(application_tables(db))
    recorded = roots.recorded(db)
    for name in sorted(names):
        try:
            if name not in ordinary:
                raise RegistrationError(ABSENT)
            tables[fold_case(name)] = replace(_describe(db, name, profile), paths=Paths(recorded.get(name, {})))
        except RegistrationError as error:
            reasons[name] = str(error)
    linked = {each.name: replace(each, references=_references(db, each, tables, profile)) for each in tables.values()}
    linked = _with_parts(_with_rules(linked, profile), profile)
    return [linked[name] for name in _parents_first(linked)], reasons


def _with_parts(tables: Mapping[str, AppTable], profile: Profile) -> dict[str, AppTable]:
    """Link each table that has the profile's `part_of` to its parent."""
    linked = dict(tables)
    for name, table in tables.items():
        column = profile.table(name).part_of
        if reference := next((x for x in table.references if column in x.columns and not x.is_alternative), None):
            linked[name] = replace(linked[name], part_of=reference)
            parent = linked[reference.parent]
            linked[parent.name] = replace(parent, part_lists=(*parent.part_lists, part_list_name(name)))
    return linked


def _describe(db: sqlite3.Connection, name: str, profile: Profile) -> AppTable:
    """Read a table's columns, key and constraints. Raises RegistrationError if it cannot sync."""
    (sql,) = db.execute("SELECT sql FROM sqlite_master WHERE type = 'table' AND name = ?", (name,)).fetchone()
    if isinstance(sql, UnreadableText):
        raise RegistrationError("its definition is not UTF-8")
    (strict,) = db.execute("SELECT strict FROM pragma_table_list(?) WHERE schema = 'main'", (name,)).fetchone()
    rows = db.execute(
        "SELECT name, type, \"notnull\", dflt_value, pk, hidden FROM pragma_table_xinfo(?, 'main')", (name,)
    ).fetchall()
    columns = [_ColumnInfo(*row) for row in rows]
    stored = {each.name: column_of(each, strict=bool(strict)) for each in columns if not each.is_generated}
    declared_key = tuple(each.name for each in sorted(columns, key=lambda each: each.key_place) if each.key_place)
    stated = profile.table(name)
    stand_ins = {
        each.upper(): stand_in for each, stand_in in profile.collations.items() if each.upper() not in BUILT_IN
    }

    uniques = list(_uniques(db, name, stored, stand_ins))
    rowid_key = bool(declared_key) and not any(each.is_key for each in uniques)  # only a rowid alias has no index
    rowid = ""  # the rowid's name, if the profile's key replaces it
    # The profile's key replaces the rowid, which then stays local.
    if stated.key and set(stated.key) != set(declared_key) and (rowid_key or not declared_key):
        if rowid_key:
            _check_unreferenced(db, name, declared_key[0], profile)
            del stored[declared_key[0]]
        rowid = declared_key[0] if rowid_key else _rowid_name({fold_case(each.name) for each in columns})
        rowid_key, declared_key = False, ()
    if rowid_key:
        uniques.append(Unique((quote(declared_key[0]),), ("BINARY",), declared_key, is_key=True))
    key = _stated_key(stated.key, uniques, stored) if rowid else _choose_key(uniques, stored)
    assert key.columns is not None
    other_uniques = [each for each in uniques if (each.terms, each.collations) != (key.terms, key.collations)]

    # Find the columns that constraints read, since a peer's change to one can break them. SQLite does not say, so look
    # at the words in the expressions of generated columns, CHECK constraints and unique indexes.
    generated = set[str]().union(*sql_text.expression_names(sql, "AS"))
    checks = sql_text.expression_names(sql, "CHECK")
    checked = set[str]().union(*checks)
    in_uniques = sql_text.names_in(
        " ".join(part or "" for each in other_uniques for part in (*each.terms, each.condition))
    )
    generated_columns = {fold_case(each.name) for each in columns if each.is_generated}

    def read_by(words: set[str]) -> frozenset[str]:
        """Return the stored columns that these words name, directly or perhaps through a generated column."""
        words = words | generated if words & generated_columns else words
        return frozenset(column for column in stored if fold_case(column) in words)

    local = {column: stored[column] for column in stated.local_columns if column in stored}
    _check_local(local.keys(), {*key.columns, *read_by(in_uniques)}, map(read_by, checks))
    if rowid and fold_case(rowid) in in_uniques:
        raise RegistrationError(f"the profile's `key` cannot replace its id {rowid}, which a UNIQUE index reads")
    table = AppTable(
        name=name,
        sql=sql,
        key=tuple(stored[column] for column in key.columns),
        columns={column: each for column, each in stored.items() if column not in (*key.columns, *local)},
        uniques=(key, *other_uniques),
        rowid_key=rowid_key,
        checked=read_by(checked).difference(local),
        claimed=read_by(in_uniques),
        needs_evaluation=bool(checked or strict or generated_columns),
        has_nullable_key=not (declared_key or all(stored[column].not_null for column in key.columns)),
        stand_ins=stand_ins,
        definitions=code.calls if (code := setup_calls.of_connection(db)) else (),
        local=local,
        rowid=rowid,
        has_loose_key=len(other_uniques) == len(uniques),  # the key is none of the indexes
    )
    _check_names(table)
    _check_writable(db, table)
    if generated_columns:
        _check_functions(table, generated)
    return table


def _check_functions(table: AppTable, generated: set[str]) -> None:
    """Raise RegistrationError if the words of the `generated` columns name a function that our SQLite lacks."""
    if missing := generated.intersection(map(fold_case, RowChecks(table).missing_code)):
        if needed := newer_sqlite.needed_for(min(missing)):
            raise RegistrationError(f"the function {min(missing)} of a generated column needs {needed}")
        raise RegistrationError(f"a generated column needs the application's own function {min(missing)}")


def _uniques(
    db: sqlite3.Connection, table: str, stored: Mapping[str, Column], stand_ins: Mapping[str, Collation]
) -> Iterator[Unique]:
    """Yield a table's unique indexes. Raises RegistrationError for one whose values cannot be compared here."""
    indexes = db.execute(
        "SELECT i.name, origin, sql FROM pragma_index_list(?, 'main') AS i LEFT JOIN sqlite_master AS m USING (name)"
        ' WHERE "unique" ORDER BY i.name',
        (table,),
    ).fetchall()
    code = setup_calls.of_connection(db)
    for name, origin, sql in indexes:
        if isinstance(sql, UnreadableText):
            raise RegistrationError("the definition of one of its UNIQUE indexes is not UTF-8")
        parts = db.execute("SELECT name, upper(coll) FROM pragma_index_xinfo(?, 'main') WHERE key", (name,)).fetchall()
        names, collations = zip(*parts, strict=True)
        unknown = set(collations).difference(BUILT_IN, stand_ins)
        if unknown and code is None:  # otherwise `_check_writable` finds any that `setup` has not defined
            raise RegistrationError(f"one of its indexes uses the application's own collation {min(unknown)}")
        # A constraint's automatic index has no SQL.
        terms, condition = sql_text.index_parts(sql) if sql else (names, None)
        plain = condition is None and all(column in stored for column in names)
        # An expression has no column name.
        quoted = tuple(term if column is None else quote(column) for term, column in zip(terms, names, strict=True))
        used = tuple(each for each in sorted(stand_ins.items()) if each[0] in collations)
        own = {each: compare for each, compare in code.collations.items() if each in unknown} if code else {}
        yield Unique(quoted, collations, names if plain else None, condition, origin == "pk", used, own)


def _choose_key(uniques: Sequence[Unique], stored: Mapping[str, Column]) -> Unique:
    """Return the primary key, or else a unique index on plain columns, preferably one that allows no nulls."""

    def preference(unique: Unique) -> tuple[bool, bool, tuple[str, ...]]:
        return not unique.is_key, not all(stored[name].not_null for name in unique.columns or ()), unique.terms

    if usable := [each for each in uniques if each.columns]:
        return replace(min(usable, key=preference), is_key=True)
    raise RegistrationError(NO_KEY)


def _stated_key(columns: tuple[str, ...], uniques: Sequence[Unique], stored: Mapping[str, Column]) -> Unique:
    """Return the profile's key, as the unique index on those columns if there is one."""
    if missing := [name for name in columns if name not in stored]:
        raise RegistrationError(f"the profile's `key` names {missing[0]!r}, which is not one of its ordinary columns")
    loose = Unique(tuple(map(quote, columns)), ("BINARY",) * len(columns), columns)
    return replace(next((each for each in uniques if {*(each.columns or ())} == {*columns}), loose), is_key=True)


def _rowid_name(taken: Collection[str]) -> str:
    for name in _ROWID_NAMES:
        if name not in taken:
            return name
    raise RegistrationError("its columns hide its rowid")


def _check_unreferenced(db: sqlite3.Connection, table: str, column: str, profile: Profile) -> None:
    """Raise RegistrationError if a table refers to an id that would differ between devices."""
    for key in (key for child in application_tables(db) for key in foreign_keys.of_table(db, child, profile)):
        targets = map(fold_case, key.parent_columns or [column])
        if fold_case(key.parent) == fold_case(table) and fold_case(column) in targets:
            raise RegistrationError(
                f"the profile's `key` cannot replace its id, because {key.table}.{key.columns[0]} refers to that"
            )


def _check_local(local: Collection[str], claimed: set[str], checks: Iterable[frozenset[str]]) -> None:
    """Raise RegistrationError if a local column has a say in whether a row is valid, on which devices must agree.

    `claimed` has the columns that a key or unique index reads, and `checks` those that each CHECK reads.
    """
    if found := claimed.intersection(local):
        raise RegistrationError(f"the column {min(found)} cannot be local, because a key or UNIQUE index reads it")
    for columns in checks if local else ():
        # A CHECK that reads only local columns is harmless.
        if (own := columns.intersection(local)) and own != columns:
            raise RegistrationError(
                f"the column {min(own)} cannot be local, because a CHECK reads it together with {min(columns - own)}"
            )


def _check_names(table: AppTable) -> None:
    """Raise RegistrationError unless events can carry the table's key and all its names."""
    if len(table.key) > KEY_COLUMNS:
        raise RegistrationError(f"it has {len(table.key)} key columns, and the limit is {KEY_COLUMNS}")
    if any(column.affinity is Affinity.REAL for column in table.key):
        raise RegistrationError("its key is a floating-point number")
    if any(column.name == ORIGIN for column in table.key):  # it names the only device that may write the row
        raise RegistrationError(f"its key has the column {ORIGIN}, and plain SQL could change other origins' rows")
    if table.name.count(".") > 1 or not all(table.name.split(".")):
        raise RegistrationError("its name cannot be read as NAME or SCHEMA.NAME")
    # With automatic ids, events also use these two names with a suffix, which must fit too.
    keyed = (token_name(table.name), token_name(table.key[0].name)) if table.rowid_key else (table.name,)
    for name in (*keyed, *table.names):
        if not 0 < len(name.encode()) <= NAME_BYTES:
            raise RegistrationError(f"the name {name[:40]!r} is empty or too long")


def _check_writable(db: sqlite3.Connection, table: AppTable) -> None:
    """Raise RegistrationError if an index needs code that only the application has."""
    try:
        db.execute(f"EXPLAIN REINDEX main.{quote(table.name)}")  # looks up functions and collations, and runs nothing
    except sqlite3.OperationalError as error:
        function = str(error).rpartition(" ")[2].removesuffix("()")
        needed = newer_sqlite.needed_for(function) or "the application's own code"
        raise RegistrationError(f"one of its indexes needs {needed} ({error})") from error


def _references(
    db: sqlite3.Connection, table: AppTable, tables: Mapping[str, AppTable], profile: Profile
) -> tuple[Reference, ...]:
    """Return the foreign keys to synced tables. Those that SQLite itself could not check are left out."""
    synced_columns = {fold_case(name): name for name in table.names}
    found: dict[str, Reference] = {}
    for key in foreign_keys.of_table(db, table.name, profile):
        parent = tables.get(fold_case(key.parent))
        if parent is None or not synced_columns.keys() >= set(map(fold_case, key.columns)):
            continue  # the parent, or one of the columns, does not sync
        children = (synced_columns[fold_case(name)] for name in key.columns)
        by_target = dict(zip(map(fold_case, key.parent_columns or parent.key_names), children, strict=False))
        parent_columns = {column.name: column for column in (*parent.key, *parent.columns.values())}
        # The referenced columns must be exactly those of the parent's key or of a unique index, in any order.
        for target in parent.uniques:
            if target.columns and set(map(fold_case, target.columns)) == by_target.keys():
                columns = tuple(by_target[fold_case(name)] for name in target.columns)
                integers = tuple(parent_columns[name].affinity in _NUMERIC for name in target.columns)
                reference = Reference(columns, parent.name, target, key.on_delete, integers, key.is_alternative)
                found.setdefault(reference.cell, reference)
    # Each reference replicates in a hidden cell, whose name must fit in an event.
    return tuple(reference for cell, reference in found.items() if len(cell.encode()) <= NAME_BYTES)


def _parents_first(tables: Mapping[str, AppTable]) -> list[str]:
    """Sort tables so that parents precede their children. A cycle is broken at an arbitrary reference."""
    parents = {name: sorted({each.parent for each in table.references} - {name}) for name, table in tables.items()}
    while True:
        try:
            return list(TopologicalSorter(parents).static_order())
        except CycleError as error:
            # The error lists the cycle, with each table before one that refers to it.
            parent, child = error.args[1][:2]
            parents[child].remove(parent)


# --- The profile's unique rules


def _with_rules(tables: Mapping[str, AppTable], profile: Profile) -> dict[str, AppTable]:
    """Return the tables with the profile's `unique` rules attached. Their references must already be set."""
    references = [each for table in tables.values() for each in table.references]
    ruled = {
        name: _with_stated(table, profile.table(name), (each.target for each in references if each.parent == name))
        for name, table in tables.items()
    }
    # A key that includes a parent's renumbered key changes with it. Two rows with the same such key under the same
    # parent are still one row, so by default they merge.
    while children := [each for each in ruled.values() if not each.has_moving_key and _inherits_key(each, ruled)]:
        for table in children:
            key, *others = table.uniques
            key = key if isinstance(key, Rule) else _as_rule(key, on_clash=OnClash.MERGE)
            ruled[table.name] = replace(table, uniques=(key, *others), has_moving_key=True)
    return ruled


def _with_stated(table: AppTable, stated: TableProfile, targets: Iterable[Unique]) -> AppTable:
    """Attach each of the profile's rules to the unique index on its columns, or add it as an undeclared one."""
    rules = [each for each in stated.unique if {*each.columns, *each.where} <= {*table.names}]
    if stated.ids is Ids.DENSE and table.rowid_key:
        rules.append(UniqueRule(table.key_names, OnClash.RENUMBER))
    uniques, claimed = list(table.uniques), set(table.claimed)
    # These columns cannot be renumbered, so a clash just hides a row: foreign keys, and non-key columns that others
    # refer to, because such a reference would not say which of the two rows to follow.
    fixed = {name for each in targets if not each.is_key for name in each.columns or ()}.difference(table.key_names)
    fixed.update(name for each in table.references for name in each.columns)
    # Columns such as modification times. Rows that differ only in these are one row, and are not renumbered.
    latest = tuple(name for name in table.columns if stated.merge.get(name) is MergeRule.LATEST)
    for rule in rules:
        action: dict[str, Any] = {"on_clash": rule.on_clash}
        if rule.on_clash is OnClash.RENUMBER:
            can_move = rule.columns and rule.columns[-1] not in fixed
            action = {**action, "counter": rule.columns[-1], "incidental": latest} if can_move else {}
        terms = tuple(map(quote, rule.columns))
        same_columns = [at for at, each in enumerate(table.uniques) if each.columns and {*each.terms} == {*terms}]
        if same_columns and not rule.where:  # SQLite enforces it already
            for at in same_columns if action else ():
                uniques[at] = _as_rule(table.uniques[at], **action)
        else:
            where = tuple(sorted(rule.where.items()))
            unique = Unique(terms, ("BINARY",) * len(terms), rule.columns, repr(where) if where else None)
            uniques.append(_as_rule(unique, **action, where=where, is_declared=False))
            claimed.update(rule.columns, rule.where)
    has_moving_key = isinstance(uniques[0], Rule) and bool(uniques[0].counter)
    return replace(table, uniques=tuple(uniques), claimed=frozenset(claimed), has_moving_key=has_moving_key)


def _inherits_key(table: AppTable, tables: Mapping[str, AppTable]) -> bool:
    return any(each.target.is_key and tables[each.parent].has_moving_key for each in table.key_references)


def _as_rule(unique: Unique, **values: Any) -> Rule:
    return Rule(**{each.name: getattr(unique, each.name) for each in fields(unique)}, **values)
