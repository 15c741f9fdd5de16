"""The filter, order and time that a URL selects for a table's rows."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from meshnode.api.views.common import TableView
from meshnode.control.web.display.texts import parse_local_time, shown
from meshnode.control.web.page_context import Query
from meshnode.errors import UsageError
from meshnode.store.tables.definition import quote

PARAMETERS: Final = ("column", "test", "text", "sort", "descending", "at")
TESTS: Final = {  # SQLite converts the text to the column's type for a comparison
    "contains": "instr(lower({}), lower(?))",
    "equals": "{} = ?",
    "is at least": "{} >= ?",
    "is at most": "{} <= ?",
    "is empty": "coalesce({}, '') = ?",
}


@dataclass(frozen=True, slots=True)
class RowSelection:
    """Arguments of `find_rows`."""

    where: str
    params: list[Any]
    order_by: list[str]
    at_ms: int | None


def selection_of(table: TableView, query: Query, now_ms: int) -> RowSelection | None:
    """Return the selection, or None for all current rows in key order. Raises UsageError."""
    names = [column.name for column in (*table.key, *table.columns)]
    column = query.get("column", "")
    sort = query.get("sort", "")
    test = query.get("test") or "contains"
    for name in (column, sort):
        if name and name not in names:
            raise UsageError(f"table {shown(table.table)} has no column {shown(name)!r}")
    if test not in TESTS:
        raise UsageError(f"unknown filter {shown(test)!r}; choose from {', '.join(TESTS)}")
    # "is empty" compares with "". Other tests filter only if text is given, in every column unless one is named.
    text = "" if test == "is empty" else query.get("text", "")
    searched = ([column] if column else names) if text or test == "is empty" else []
    at = query.get("at", "").strip()
    if not (searched or sort or at):
        return None
    # A list, unlike a chain of ORs, stays within SQLite's expression depth on wide tables.
    conditions = ", ".join(f"({TESTS[test].format(quote(name))}) > 0" for name in searched)
    return RowSelection(
        where=f"1 IN ({conditions})" if searched else "",
        params=[text] * len(searched),
        order_by=[("-" if query.get("descending") else "+") + sort] if sort else [],
        at_ms=parse_local_time(at, now_ms) if at else None,
    )
