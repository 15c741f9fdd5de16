"""Find the indexes that make text of floats, and keep the node from writing entries that the application cannot find.

SQLite writes a float with 15 digits up to 3.52, and with up to 17 from 3.53. A file does not say which the application
has. An *operand* is a part of an index's definition whose value is turned into text. A float is *disputed* unless it is
short enough for all versions to write it alike.
"""

import math
import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from meshnode.app_files.sqlite import remnants, schema, sql_text, text_operands
from meshnode.app_files.sqlite.app_file import placeholder
from meshnode.app_files.sqlite.tables import differing
from meshnode.app_files.sqlite.writer import Edit
from meshnode.errors import StoreError
from meshnode.model.collations import fold_case
from meshnode.store.tables.affinity import Affinity, affinity_of
from meshnode.store.tables.conversion import convert, float_text
from meshnode.store.tables.definition import quote
from meshnode.store.tables.pending_rows import RowId

_WHY: Final = "which SQLite does differently from 3.53 on"
_SAMPLE_FLOAT: Final = 0.1 + 0.2
_NUMBER_TYPES: Final = ("NUM", "DEC", "ANY")  # unlike DATE or BOOLEAN, which have the same affinity
# Expression indexes, partial ones, and those on a generated column. An expression has the column number -2.
_COMPUTED: Final = (
    "SELECT DISTINCT i.name FROM pragma_index_list(?, 'main') AS i, pragma_index_xinfo(i.name, 'main') AS c WHERE c.key"
    " AND (i.partial OR c.cid = -2 OR c.cid IN (SELECT cid FROM pragma_table_xinfo(?, 'main') WHERE hidden))"
)


@dataclass(frozen=True)
class FloatIndex:
    """An index with operands that may be floats. Column names are folded."""

    table: str
    name: str
    terms: Sequence[str]
    condition: str | None
    operands: Sequence[str]
    types: Mapping[str, str]  # as declared, of the columns that it reads, also through generated ones
    generated: Mapping[str, str]  # the expressions of the table's generated columns

    def floats(self, db: sqlite3.Connection, row: Mapping[str, Any]) -> list[float]:
        """Return the floats of which the index would make text for this row."""
        cells = {fold_case(name): value for name, value in row.items()}
        return [value for each in self.operands if type(value := self._evaluate(db, each, cells)) is float]

    def has_disputed(self, db: sqlite3.Connection, row: Mapping[str, Any] | None) -> bool:
        return row is not None and any(map(is_disputed, self.floats(db, row)))

    def stored_floats(self, db: sqlite3.Connection, *, in_entries: bool = False) -> Iterator[float]:
        """Yield those floats for the table's rows. With `in_entries`, only the ones whose text is in the index."""
        for operand in self.operands:
            where = f"typeof({operand}) = 'real'"
            if in_entries:
                shown = " OR ".join(f"instr({term}, {operand})" for term in self.terms)
                where += f" AND ({self.condition or 1}) AND ({shown})"
            query = f"SELECT {operand} FROM main.{quote(self.table)} NOT INDEXED WHERE {where}"  # noqa: S608
            yield from (value for (value,) in _rows(db, query))

    def _evaluate(self, db: sqlite3.Connection, expression: str, cells: Mapping[str, Any]) -> Any:
        values = {name: cells.get(name) for name in sql_text.names_in(expression) & self.types.keys()}
        for name in values.keys() & self.generated.keys():
            # SQLite allows no cycle, but a function or string in the expression may have a column's name.
            others = {other: sql for other, sql in self.generated.items() if other != name}
            value = replace(self, generated=others)._evaluate(db, self.generated[name], cells)
            values[name] = convert(value, affinity_of(self.types[name], strict=False))
        row = ", ".join(f"{placeholder(value)} AS {quote(name)}" for name, value in values.items()) or "1"
        query = f"SELECT {expression} FROM (SELECT {row}) AS {quote(self.table)}"  # noqa: S608
        return next(_rows(db, query, list(values.values())), (None,))[0]


def find(db: sqlite3.Connection, table: str) -> list[FloatIndex]:
    names = [name for (name,) in db.execute(_COMPUTED, (table, table)).fetchall() if isinstance(name, str)]
    return [index for name in names if (index := _describe(db, table, name)) and index.operands]


def _describe(db: sqlite3.Connection, table: str, name: str) -> FloatIndex | None:
    query = "SELECT sql FROM main.sqlite_master WHERE type = ? AND name = ?"
    table_sql, sql = (next(db.execute(query, each), (None,))[0] for each in (("table", table), ("index", name)))
    if not (isinstance(table_sql, str) and isinstance(sql, str | None)):
        return None
    columns = db.execute("SELECT name FROM pragma_index_info(?, 'main')", (name,)).fetchall()
    # A constraint's automatic index has no SQL.
    terms, condition = sql_text.index_parts(sql) if sql else ([quote(each) for (each,) in columns], None)
    found = db.execute("SELECT name, type FROM pragma_table_xinfo(?, 'main')", (table,))
    types = {fold_case(column): declared for column, declared in found}
    texts = {column for column, declared in types.items() if affinity_of(declared, strict=False) is Affinity.TEXT}
    generated = sql_text.generated_columns(table_sql)

    def is_expression(text: str) -> bool:
        return any(_rows(db, f"SELECT count(*) FROM (SELECT ({text}) FROM main.{quote(table)} LIMIT 0)"))  # noqa: S608

    expressions, read, operands = [*terms, condition or "1"], set[str](), list[str]()
    for expression in expressions:  # the list grows
        operands += text_operands.find(expression, texts, is_expression)
        for column in sorted(sql_text.names_in(expression) & types.keys() - read):
            read.add(column)
            if column in generated:
                expressions.append(generated[column])
                operands += [generated[column]] if column in texts else []
    operands = [f"({each})" for each in dict.fromkeys(operands)]
    return FloatIndex(table, name, terms, condition, operands, {each: types[each] for each in read}, generated)


def _rows(db: sqlite3.Connection, query: str, values: Sequence[Any] = ()) -> Iterator[Any]:
    """Yield a query's rows until an expression fails, for example on malformed JSON."""
    try:
        yield from db.execute(query, values)
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_ERROR:
            raise


def is_disputed(value: float) -> bool:
    """Return whether two versions of SQLite may write a float differently. 3.53 pads even some with few digits."""
    return not (value == 0 or math.isinf(value) or (1e-3 <= abs(value) < 1e12 and float(f"{value:.12g}") == value))


def unverifiable(db: sqlite3.Connection) -> list[str]:
    """Return the indexes that this SQLite may take for damaged, although the application's does not."""
    tables = db.execute("SELECT name FROM main.sqlite_master WHERE type = 'table' AND rootpage").fetchall()
    indexes = [index for (table,) in tables if isinstance(table, str) for index in find(db, table)]
    return [index.name for index in indexes if any(map(is_disputed, index.stored_floats(db)))]


# --- Adoption


def reasons(db: sqlite3.Connection, tables: Iterable[str]) -> dict[str, str]:
    """Return why those of the tables cannot sync that have an index which is meant to make text of floats."""
    indexes = (index for table in tables for index in find(db, table))
    return {
        index.table: f"its index {index.name!r} makes text of a floating-point number, {_WHY}"
        for index in indexes
        if index.floats(db, _sample(index, numbers=7))
    }


def warnings(db: sqlite3.Connection, synced: Sequence[str]) -> Iterator[str]:
    """Warn of the other indexes that may get floats, in the synced tables and in those that their triggers write."""
    written = {name for table in synced for name in remnants.written_by_triggers(db, table)}
    local = [name for name in schema.application_tables(db) if fold_case(name) in written and name not in synced]
    for index in (index for table in (*synced, *local) for index in find(db, table)):
        if index.floats(db, _sample(index, numbers=_SAMPLE_FLOAT)):
            result = (
                "another device's row with a long one is kept out of the file, and listed as a conflict"
                if index.table in synced
                else "triggers write its table, so run the node with the same SQLite as the application"
            )
            yield f"the index {index.name!r} may make text of floating-point numbers, {_WHY}: {result}"


def _sample(index: FloatIndex, *, numbers: float) -> dict[str, Any]:
    """Return a typical row, which has `numbers` in the columns that are meant for integers and floats alike."""

    def value(declared: str) -> Any:
        if not declared or any(part in declared.upper() for part in _NUMBER_TYPES):
            return numbers
        return {Affinity.REAL: _SAMPLE_FLOAT, Affinity.TEXT: "7"}.get(affinity_of(declared, strict=False), 7)

    return {name: value(declared) for name, declared in index.types.items()}


# --- Checkout


def rejected(db: sqlite3.Connection, tables: Iterable[str], edits: Iterable[Edit]) -> dict[RowId, str]:
    """Return why some edits of these tables must not be written. Raises StoreError if that is true of a delete.

    The entry of a disputed float can be removed if this SQLite finds all the index's entries. One can be added if,
    besides, one of those shows this SQLite's own way of writing floats. Then either the application has the same way,
    or it finds the index damaged already.
    """
    indexes = {table: find(db, table) for table in tables}
    allowed: dict[tuple[str, bool], bool] = {}  # by index, and whether an entry is added
    found = {}
    for edit in edits if any(indexes.values()) else ():
        for index in (each for each in indexes[edit.table.name] if _affects(edit, each)):
            removes, adds = (index.has_disputed(db, row) for row in (edit.before, edit.after))
            if not (removes or adds):
                continue
            if (index.name, adds) not in allowed:
                allowed[index.name, adds] = (not adds or _shows_own_form(db, index)) and _is_intact(db, index)
            if not allowed[index.name, adds]:
                found[edit.row] = f"the index {index.name!r} makes text of a floating-point number, {_WHY}"
                if not edit.after:
                    raise StoreError(
                        f"a row cannot be deleted, because {found[edit.row]}: drop the index, or run the node with "
                        "the same SQLite as the application"
                    )
    return found


def _affects(edit: Edit, index: FloatIndex) -> bool:
    if edit.moves or not (edit.before and edit.after):
        return True
    changed = differing(edit.before, edit.after, edit.table.names)
    return any(fold_case(name) in index.types or name in edit.table.key_names for name in changed)


def _shows_own_form(db: sqlite3.Connection, index: FloatIndex) -> bool:
    """Return whether the index has the text of a float that 15 digits cannot express."""
    return any(float(float_text(value)) != value for value in index.stored_floats(db, in_entries=True))


def _is_intact(db: sqlite3.Connection, index: FloatIndex) -> bool:
    db.execute("PRAGMA ignore_check_constraints = ON")  # they may need the application's functions
    lines = db.execute(f"PRAGMA main.integrity_check({quote(index.table)})").fetchall()
    return not any("index" in str(line) for (line,) in lines)
