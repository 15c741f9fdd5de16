"""The full-text index of a replicated table: a local FTS5 table that triggers keep current.

FTS5 finds a row only by an integer, which replicated tables lack, so a second table numbers the keys. The index has its
own copy of the text, so that a write which misses the triggers cannot corrupt it.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.eligibility import table_exists

_KEYS: Final = "meshnode_search_keys_"  # this table also marks the index as meshnode's
_EVENTS: Final = ("insert", "update", "delete")
_TRIGRAMS: Final = "tokenize = 'trigram'"
_SHADOWS: Final = ("data", "idx", "content", "docsize", "config")


def declare(tx: Tx, table: ReplicatedTable, columns: Sequence[str], *, substrings: bool) -> None:
    """Create, replace or, without columns, drop the index. Does nothing if it is intact and declared alike."""
    is_alike = _columns(tx, table) == list(columns) and _has_substrings(tx, table) == substrings
    if not (is_alike and _has_triggers(tx, table)):
        _replace(tx, table, columns, substrings=substrings)


def rebuild(tx: Tx, table: ReplicatedTable) -> None:
    """Recreate the table's index from its rows, if it has one, without the columns that have since been dropped."""
    columns = [name for name in _columns(tx, table) if table.current_name(name) in table.columns]
    _replace(tx, table, columns, substrings=_has_substrings(tx, table))


def erase_deleted(tx: Tx, table: ReplicatedTable) -> None:
    """Remove the words of deleted rows and replaced values, which FTS5 otherwise only marks as deleted."""
    if _columns(tx, table) and _has_triggers(tx, table):
        index = quote(_index_name(table.text))
        tx.execute(f"INSERT INTO main.{index} ({index}) VALUES ('rebuild')")  # noqa: S608
    else:
        rebuild(tx, table)  # without its triggers, an index may still hold the text of deleted rows


def derived_tables(names: Iterable[str]) -> tuple[set[str], set[str]]:
    """Given a database's table names, return those that `rebuild` fills, and those that FTS5 creates for them."""
    keys = {name for name in names if name.startswith(_KEYS)}
    indexes = {_index_name(name.removeprefix(_KEYS)) for name in keys}
    return keys | indexes, {f"{name}_{suffix}" for name in indexes for suffix in _SHADOWS}


def _index_name(table: str) -> str:
    return f"{table}_search"


def _trigger_name(table: ReplicatedTable, event: str) -> str:
    return f"meshnode_search_{event}_{table.text}"


def _has_triggers(tx: Tx, table: ReplicatedTable) -> bool:
    # `table_exists` finds any schema object, including a trigger.
    return all(table_exists(tx, _trigger_name(table, event)) for event in _EVENTS)


def _columns(tx: Tx, table: ReplicatedTable) -> list[str]:
    """Return the indexed columns under the names that they were declared with, or none if there is no index."""
    if not table_exists(tx, _KEYS + table.text):
        return []
    found = tx.execute("SELECT name FROM pragma_table_info(?, 'main')", (_index_name(table.text),)).fetchall()
    return [name for (name,) in found if name not in table.key_names]


def _has_substrings(tx: Tx, table: ReplicatedTable) -> bool:
    found = tx.execute("SELECT sql FROM main.sqlite_master WHERE name = ?", (_index_name(table.text),)).fetchone()
    return found is not None and found[0].endswith(f"{_TRIGRAMS})")


def _replace(tx: Tx, table: ReplicatedTable, columns: Sequence[str], *, substrings: bool) -> None:
    _drop(tx, table)
    if columns:
        _create(tx, table, columns, [_TRIGRAMS] if substrings else [])


def _drop(tx: Tx, table: ReplicatedTable) -> None:
    """Drop the index, its triggers and its key table. Without the key table, no index counts as ours."""
    for event in _EVENTS:
        tx.execute(f"DROP TRIGGER IF EXISTS main.{quote(_trigger_name(table, event))}")
    if table_exists(tx, _KEYS + table.text):
        tx.execute(f"DROP TABLE IF EXISTS main.{quote(_index_name(table.text))}")
        tx.execute(f"DROP TABLE main.{quote(_KEYS + table.text)}")


def _create(tx: Tx, table: ReplicatedTable, columns: Sequence[str], options: list[str]) -> None:
    """Create the index and the table that numbers the keys, fill both, and add the triggers that maintain them.

    The inner functions build SQL for a trigger's `row`, which is "old" or "new".
    """
    index, keys = quote(_index_name(table.text)), quote(_KEYS + table.text)
    key = [quote(column.name) for column in table.key]
    texts = list(map(quote, columns))
    sources = [*key, *(quote(table.current_name(name)) for name in columns)]
    slots = ", ".join(f"k{number}" for number in range(len(key)))

    def values(row: str, names: Sequence[str]) -> str:
        return ", ".join(f"+{row}.{name}" for name in names)  # an affinity would prevent lookups in `keys`

    def number(row: str) -> str:
        return f"(SELECT no FROM {keys} WHERE ({slots}) = ({values(row, key)}))"  # noqa: S608

    def remove(row: str) -> str:
        return f"DELETE FROM {index} WHERE rowid = {number(row)}; DELETE FROM {keys} WHERE no = {number(row)};"  # noqa: S608

    add_key = f"INSERT INTO {keys} ({slots}) SELECT {values('new', key)}"
    add_text = f"INSERT INTO {index} (rowid, {', '.join(key + texts)}) SELECT {number('new')}, {values('new', sources)}"
    add = f"{remove('new')} {add_key}; {add_text};"  # INSERT OR REPLACE fires no delete trigger
    arguments = [*(f"{name} UNINDEXED" for name in key), *texts, *options]
    tx.execute(f"CREATE VIRTUAL TABLE main.{index} USING fts5({', '.join(arguments)})")
    tx.execute(f"CREATE TABLE main.{keys} (no INTEGER PRIMARY KEY, {slots}, UNIQUE ({slots}))")
    for fill in (add_key, add_text):
        tx.execute(f"{fill} FROM {table.quoted} AS new")
    for event, when, body in (
        ("insert", "INSERT", add),
        ("update", f"UPDATE OF {', '.join(sources)}", f"{remove('old')} {add}"),
        ("delete", "DELETE", remove("old")),
    ):
        name = quote(_trigger_name(table, event))
        tx.execute(f"CREATE TRIGGER main.{name} AFTER {when} ON {quote(table.text)} BEGIN {body} END")
