"""Cache the write connection's queries of small bookkeeping tables, which nearly every transaction repeats.

A cached query reads only tables whose names start with `meshnode_`. Its results are dropped when a statement that
names one of them changes a row. All results are dropped after any other change: a commit by another connection, a
rollback, a schema change, or a write by a trigger, which SQLite counts in `total_changes` but not in `rowcount`.
"""

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import chain
from sys import getsizeof
from typing import Any, Final

from meshnode.limits import KIB

type Parameters = tuple[Any, ...]
type Rows = Sequence[tuple[Any, ...]]

_RESULTS: Final = 1024  # kept per query
_RESULT_BYTES: Final = 8 * KIB  # a larger result is not kept
_CHANGES_NOTHING: Final = ("SELECT", "BEGIN", "COMMIT", "SAVEPOINT", "RELEASE")


class QueryCache:
    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._results: dict[str, dict[Parameters, Rows]] = {}  # by query
        self._readers: dict[str, set[str]] = {}  # the queries of each table
        self._total_changes = 0  # the count of changed rows that the results reflect
        self._data_version = 0

    def clear(self) -> None:
        self._results.clear()
        self._total_changes = self._connection.total_changes

    def begin(self) -> None:
        """Check for commits by other connections. Call this once the transaction has the write lock."""
        before, (self._data_version,) = self._data_version, self._connection.execute("PRAGMA data_version").fetchone()
        if self._data_version != before:
            self.clear()

    def get(self, query: str, parameters: Parameters) -> Rows | None:
        if self._connection.total_changes != self._total_changes:  # a statement has failed, or is still running
            self.clear()
        return self._results[query].get(parameters) if query in self._results else None

    def store(self, query: str, new: Mapping[Parameters, Rows]) -> None:
        if (results := self._results.get(query)) is None:
            results = self._results[query] = {}
            for table in _tables_in(query):
                self._readers.setdefault(table, set()).add(query)
        for parameters, rows in new.items():
            if len(results) >= _RESULTS:
                results.clear()
            results[parameters] = rows
            if sum(map(getsizeof, chain.from_iterable(rows))) > _RESULT_BYTES:
                del results[parameters]

    def executed(self, sql: str, cursor: Any, kept: str = "") -> None:
        """Drop the results that a statement may have changed, except those of the query `kept`."""
        if sql.startswith(_CHANGES_NOTHING) or (cursor.description and cursor.rowcount < 0):
            return
        changes = self._connection.total_changes - self._total_changes
        if changes != cursor.rowcount or cursor.description:  # RETURNING counts its rows only once they are fetched
            self.clear()
        elif changes:
            self._total_changes += changes
            for table in _tables_in(sql):
                for query in self._readers.get(table, ()):
                    if query != kept:
                        self._results.pop(query, None)


@lru_cache(maxsize=1024)
def _tables_in(sql: str) -> list[str]:
    return re.findall(r"\bmeshnode_\w+", sql)
