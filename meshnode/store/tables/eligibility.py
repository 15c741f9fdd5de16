"""Check that a table can be replicated: at registration, at startup and after each schema change (protocol §5)."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple, NoReturn

from msgspec.structs import replace

from meshnode.errors import RegistrationError
from meshnode.limits import KEY_COLUMNS, NAME_BYTES
from meshnode.model.sql_tokens import has_keyword
from meshnode.model.tokens import plain_name
from meshnode.store.sqlite.database import GUARD_PREFIX, Tx, UnreadableText
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import catalog, declared_rules, renames, shapes
from meshnode.store.tables.affinity import affinity_of
from meshnode.store.tables.conversion import convert_default
from meshnode.store.tables.definition import Column, ReplicatedTable, quote


class _ColumnInfo(NamedTuple):
    """A row of `PRAGMA table_xinfo`."""

    name: str
    declared: str
    not_null: int
    default: str | UnreadableText | None
    key_index: int  # its place in the primary key, from 1; 0 for other columns
    generated: int


def open_replicated_table(tx: Tx, entry: TableEntry) -> ReplicatedTable | str:
    """Return a registered table's definition, or the reason why it cannot be used."""
    try:
        return inspect(tx, entry, own_numbers=entry.own_numbers)
    except RegistrationError as error:
        return str(error)


def inspect(tx: Tx, entry: TableEntry, *, own_numbers: bool) -> ReplicatedTable:
    """Describe the table. Raises RegistrationError with the first reason why it cannot be replicated.

    `own_numbers` allows an INTEGER PRIMARY KEY: the application promises numbers that are unique across devices.
    """
    table, names = _cached_schema(tx, entry, own_numbers=own_numbers)
    renamed = renames.read(tx, entry.no)
    aliases = renames.aliases(renamed, names)  # other names by which events may set a column
    rules = declared_rules.in_effect(tx, entry.no, aliases)
    columns = {
        name: replace(column, former_names=renames.former_names(renamed, name, aliases)) if aliases else column
        for name, column in table.columns.items()
    }
    merge_rules = {name: rules[name] for name in columns if name in rules}
    return replace(table, no=entry.no or 0, columns=columns, aliases=aliases, merge_rules=merge_rules)


def _cached_schema(tx: Tx, entry: TableEntry, *, own_numbers: bool) -> tuple[ReplicatedTable, set[str]]:
    """Return `_read_schema`, from memory if a reader has asked since the schema last changed.

    A writer always reads: after a rollback, it may give the same schema version to another schema.
    """
    if not tx.only_reads:
        return _read_schema(tx, entry, own_numbers=own_numbers)
    version, key = catalog.version_now(tx), (entry.text, entry.name, own_numbers)
    cached: dict[object, tuple[ReplicatedTable, set[str]]]
    cached_version, cached = tx.cache.get(__name__, (None, {}))
    if version != cached_version:
        tx.cache[__name__] = version, (cached := {})
    if key not in cached:
        cached[key] = _read_schema(tx, entry, own_numbers=own_numbers)
    return cached[key]


def _read_schema(tx: Tx, entry: TableEntry, *, own_numbers: bool) -> tuple[ReplicatedTable, set[str]]:
    """Return what the SQL schema says about a table, and the names of all its columns. Raises RegistrationError."""
    strict = _is_strict_table(tx, entry)
    described, key_rows = _read_columns(tx, entry)
    fault = next(_faults(tx, entry, described, key_rows, own_numbers=own_numbers), None)
    if fault is not None:
        raise RegistrationError(fault)
    key = tuple(column_of(row, strict=strict) for row in key_rows)
    value_columns = [column_of(row, strict=strict) for row in described if not (row.key_index or row.generated)]
    table = ReplicatedTable(
        no=0,
        text=entry.text,
        quoted="main." + quote(entry.text),
        key=key,
        columns={column.name: column for column in value_columns},
        rowid_key=_is_rowid_key(tx, entry),
        strict=strict,
        # A marked name means an extra key column, which tells apart rows that got one id on different devices.
        has_token=entry.name != plain_name(entry.name),
        has_triggers=_has_triggers(tx, entry.text),
        key_names=frozenset(column.name for column in key),
        shows_defaults=tuple(column.name for column in value_columns if column.shows_default),
    )
    return table, {row.name for row in described}


def _read_columns(tx: Tx, entry: TableEntry) -> tuple[list[_ColumnInfo], list[_ColumnInfo]]:
    """Return all columns, and the key columns in primary key order."""
    sql = "SELECT name, type, \"notnull\", dflt_value, pk, hidden FROM pragma_table_xinfo(?, 'main')"
    described = list(map(_ColumnInfo._make, tx.execute(sql, (entry.text,))))
    return described, sorted((row for row in described if row.key_index), key=lambda row: row.key_index)


def _faults(
    tx: Tx,
    entry: TableEntry,
    described: Sequence[_ColumnInfo],
    key_rows: Sequence[_ColumnInfo],
    *,
    own_numbers: bool,
) -> Iterator[str]:
    values: list[object] = [value for row in described for value in row]
    unreadable = [value for value in values if isinstance(value, UnreadableText)]
    if unreadable:
        yield f"a column definition of table {entry.text!r} contains {bytes(unreadable[0])!r}, which is not UTF-8"
        return
    yield from _name_faults(entry, [row.name for row in described], len(key_rows))
    yield from _index_faults(tx, entry, [row.name for row in key_rows])
    if key_rows and not own_numbers and _is_rowid_key(tx, entry):
        yield _numbering_fault(tx, entry, key_rows[0].name)


def _is_rowid_key(tx: Tx, entry: TableEntry) -> bool:
    """Return whether the primary key is a rowid alias, which is the case if it has no index."""
    found = tx.execute(
        "SELECT 1 FROM pragma_index_list(?, 'main') WHERE \"unique\" = 1 AND origin = 'pk'", (entry.text,)
    ).fetchone()
    return found is None


def table_exists(tx: Tx, name: str) -> bool:
    """Return whether a schema object has this name, ignoring case."""
    found = tx.execute("SELECT 1 FROM main.sqlite_master WHERE name = ? COLLATE NOCASE", (name,)).fetchone()
    return found is not None


def column_of(row: Sequence[Any], *, strict: bool) -> Column:
    """Describe a column, given its name, type, NOT NULL flag and default as `table_xinfo` reports them."""
    name = row[0]
    declared = row[1] or ""
    not_null = bool(row[2])
    default = row[3]
    strict_type = {"INT": "INTEGER"}.get(declared.upper(), declared.upper()) if strict else None
    shows_default = not_null and default is not None and default.strip().upper() != "NULL"
    affinity = affinity_of(declared, strict=strict)
    return Column(name, declared, affinity, strict_type, not_null, shows_default, convert_default(default, affinity))


def _is_strict_table(tx: Tx, entry: TableEntry) -> bool:
    """Return whether the table is STRICT. Raises RegistrationError if it is missing or not an ordinary table."""
    row = tx.execute(
        "SELECT type, strict FROM pragma_table_list(?) WHERE schema = 'main' AND name = ?", (entry.text, entry.text)
    ).fetchone()
    if row is None:
        _raise_missing(tx, entry)
    kind, is_strict = row
    refused = "only ordinary tables can be synced"
    if kind == "view":
        raise RegistrationError(f"{entry.text!r} is a view; {refused}")
    if kind == "virtual":
        raise RegistrationError(f"{entry.text!r} is a virtual table; {refused}")
    if kind != "table":
        raise RegistrationError(f"{entry.text!r} is a part of a virtual table; {refused}: choose another name")
    return bool(is_strict)


def _raise_missing(tx: Tx, entry: TableEntry) -> NoReturn:
    """Raise RegistrationError for a table that is spelled in another case, was never created, or was dropped."""
    missing = f"there is no table {entry.text!r} in the database"
    found = tx.execute("SELECT name FROM main.sqlite_master WHERE name = ? COLLATE NOCASE", (entry.text,)).fetchone()
    if found:
        raise RegistrationError(f"{missing}; names are case-sensitive, did you mean {found[0]!r}?")
    shape = None if entry.no is None else shapes.read(tx, entry.no)[0]  # its last known columns
    if shape is None:
        raise RegistrationError(f"{missing}: create it first, or specify its key and columns")
    key = ", ".join(repr(name) for name, _ in shape.key)
    raise RegistrationError(f"{missing} any more; it syncs again once it exists (its primary key was {key})")


def _name_faults(entry: TableEntry, names: Iterable[str], key_columns: int) -> Iterator[str]:
    """Yield a reason if the table has no key or too many key columns, and one for each invalid column name."""
    if key_columns == 0:
        yield f"table {entry.text!r} has no primary key, so its rows cannot be identified across devices"
    if key_columns > KEY_COLUMNS:
        yield f"table {entry.text!r} has {key_columns} key columns, and the limit is {KEY_COLUMNS}"
    for name in names:
        if not name or len(name.encode()) > NAME_BYTES:
            yield f"column {name[:40]!r} of table {entry.text!r}: a column name must have 1 to {NAME_BYTES} bytes"


def _index_faults(tx: Tx, entry: TableEntry, key_names: Sequence[str]) -> Iterator[str]:
    """Report non-binary key collations, and UNIQUE constraints other than the primary key."""
    for name, origin in tx.execute(
        "SELECT name, origin FROM pragma_index_list(?, 'main') WHERE \"unique\" = 1", (entry.text,)
    ).fetchall():
        parts = tx.execute(
            "SELECT name, coll FROM pragma_index_xinfo(?, 'main') WHERE key = 1 ORDER BY seqno", (name,)
        ).fetchall()
        if origin == "pk":
            for column, collation in parts:
                if collation != "BINARY":
                    yield (
                        f"key column {column!r} of table {entry.text!r} has the collation {collation}, which treats "
                        "different keys as one row; only keys with COLLATE BINARY can be synced"
                    )
        # A UNIQUE index that only repeats the primary key is harmless.
        elif {column for column, _ in parts} != set(key_names) or any(coll != "BINARY" for _, coll in parts):
            columns = ", ".join(repr(column or "an expression") for column, _ in parts)
            index = f" (index {name!r})" if origin == "c" else ""  # made by CREATE INDEX
            yield (
                f"column {columns} of table {entry.text!r} is UNIQUE{index}: two devices could write the same value "
                "while offline, and the table could not hold both rows"
            )


def _numbering_fault(tx: Tx, entry: TableEntry, column: str) -> str:
    """Explain why a table whose key SQLite numbers automatically cannot be replicated."""
    (sql,) = tx.execute(
        "SELECT sql FROM main.sqlite_master WHERE type = 'table' AND name = ?", (entry.text,)
    ).fetchone()
    text = sql.decode(errors="replace") if isinstance(sql, UnreadableText) else sql
    kind = "AUTOINCREMENT" if has_keyword(text, "AUTOINCREMENT") else "a bare INTEGER PRIMARY KEY"
    return (
        f"key column {column!r} of table {entry.text!r} is {kind}, numbered by SQLite: two devices would give "
        "different rows the same number, and those rows would merge; pass `--own-numbers` (`own_numbers=True`) only "
        "if the application assigns numbers that are unique across devices"
    )


def _has_triggers(tx: Tx, name: str) -> bool:
    """Return whether a table has triggers that run for the node's writes."""
    sql = "SELECT 1 FROM main.sqlite_master WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE AND name NOT GLOB ?"
    return tx.execute(sql, (name, f"{GUARD_PREFIX}*")).fetchone() is not None
