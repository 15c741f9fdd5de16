"""Find the table whose rows a query returns, so that they can be saved back like those of `Table.get`."""

import re
from collections.abc import Collection, Sequence
from typing import Any, Final

from meshnode.model.tokens import is_internal
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import renames
from meshnode.store.tables.definition import quote
from meshnode.tables.typed.read_cache import ReadCache
from meshnode.tables.typed.row_types import RowType
from meshnode.tables.typed.seen_rows import Origin
from meshnode.tables.typed.typed_sql import column_names, mentions

# A SELECT whose results are only names of columns. Without further SELECTs, no value in it can have been computed.
_ONLY_COLUMNS: Final = re.compile(r'\s*select\s+(?:distinct\s+)?[\w."*]+(?:\s*,\s*[\w."*]+)*\s+from\b', re.IGNORECASE)
_FURTHER_ROWS: Final = re.compile(r"\b(?:from|join)\s*\(|\b(?:union|values)\b", re.IGNORECASE)


def origin_of(
    tx: Tx, cache: ReadCache, sql: str, reads: Collection[str], names: Sequence[str], row_type: RowType[Any]
) -> Origin | None:
    """Return those of the tables that a query `reads` whose rows it may return, or None if there are none."""
    wanted = {field.column for field in row_type.fields}.intersection(names) if row_type.fields else set(names)
    keys = {table: key for table in sorted(reads) if (key := _key(tx, table)) and wanted.issuperset(key)}
    complete = [table for table in keys if wanted <= _columns(tx, cache, table)]
    if not keys:
        return None
    is_plain = _ONLY_COLUMNS.match(sql) is not None and _FURTHER_ROWS.search(sql) is None
    is_verbatim = is_plain and len(complete) == 1 and mentions(sql, complete[0])  # and not through a view
    return Origin([cache.source(tx, table, keys[table]) for table in complete or keys], is_verbatim)


def _key(tx: Tx, table: str) -> list[str]:
    columns = tx.execute(f"PRAGMA main.table_info({quote(table)})").fetchall()
    return [name for _, name, *_, is_in_key in columns if is_in_key and not is_internal(name)]


def _columns(tx: Tx, cache: ReadCache, table: str) -> set[str]:
    """Return a table's columns, with the former names of renamed ones."""
    renamed = (each for each in cache.entries if each.text == table and each.no in cache.renamed)
    former = (rename.old for each in renamed for rename in renames.read(tx, each.no))
    return {*column_names(tx, table, ""), *former}
