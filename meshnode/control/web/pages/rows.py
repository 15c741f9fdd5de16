"""The rows of one table, paginated by key so that a page stays in place as rows change."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from meshnode.api.views.common import RowView, TableView
from meshnode.control.web.display.texts import shown
from meshnode.control.web.display.values import (
    DisplayValue,
    address,
    cells_of,
    element_id,
    key_of,
    key_token,
    parse_typed_key,
)
from meshnode.control.web.hidden_rows import hidden_rows
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import Context, Fragment, Page, Query, Web
from meshnode.errors import NotFoundError

ROWS: Final = 50  # per page
COLUMNS: Final = 10  # non-key columns shown; the row's page shows all


@dataclass(frozen=True, slots=True)
class Line:
    """One row of the page."""

    mark: str
    href: str  # empty if the key is too long for a URL
    cells: list[DisplayValue]
    hidden: str  # why the adopted file does not show the row


async def table_named(web: Web, query: Query) -> TableView:
    """Return the requested table. Raises NotFoundError if it is missing or unusable."""
    name = query.get("table", "")
    found = next((each for each in await web.reads.tables() if each.table == name), None)
    if found is None:
        raise NotFoundError(f"no table {shown(name)!r} is registered; see `meshnode table list`")
    if found.unusable:
        raise NotFoundError(f"table {shown(name)!r} cannot be used: {found.unusable}")
    return found


async def _rows(web: Web, query: Query) -> Context:
    table = await table_named(web, query)
    found, back, on = await _page(web, table, query)
    shown_columns = table.columns[:COLUMNS]
    names = [column.name for column in (*table.key, *shown_columns)]
    hidden = await hidden_rows(web, table.table)
    return {
        "table": table,
        "columns": [shown(name, 40) for name in names],
        "columns_more": len(table.columns) - len(shown_columns),
        "keys": len(table.key),
        "lines": [_line(table.table, names, row, hidden) for row in found],
        "previous": address("/tables/rows", table=table.table, before=key_token(found[0].key)) if back else "",
        "next": address("/tables/rows", table=table.table, after=key_token(found[-1].key)) if on else "",
        "first": address("/tables/rows", table=table.table) if _inside(query) else "",
    }


async def _page(web: Web, table: TableView, query: Query) -> tuple[Sequence[RowView], bool, bool]:
    """Return the rows, and whether there are previous and next pages."""
    read, name = web.operations.rows, table.table
    found: Sequence[RowView]
    if "k0" in query:
        key = parse_typed_key(table, query)
        here = await web.operations.get(name, key)
        found = [*([here] if here is not None else []), *await read(name, limit=ROWS - 1, after=key)]
    elif "before" in query:
        found = await read(name, limit=ROWS, before=key_of(query["before"]))
    else:
        found = await read(name, limit=ROWS, after=key_of(query["after"]) if "after" in query else None)
    if not found:
        return found, False, False
    back = _inside(query) and bool(await read(name, limit=1, before=found[0].key))
    return found, back, bool(await read(name, limit=1, after=found[-1].key))


def _inside(query: Query) -> bool:
    return not query.keys().isdisjoint(("k0", "before", "after"))


def _line(table: str, names: Sequence[str], row: RowView, hidden: Mapping[str, str]) -> Line:
    token = key_token(row.key)
    href = address("/tables/row", table=table, key=token)
    return Line(element_id(token), href, cells_of(names, row.flat(), row.cleared), hidden.get(token, ""))


def page(classes: Sequence[tuple[str, str]]) -> Page:
    """Build the page. `classes` lists each table class with its description."""

    async def fixed(web: Web, query: Query) -> Context:
        table = await table_named(web, query)
        typed = [(f"k{at}", shown(column.name, 40), query.get(f"k{at}", "")) for at, column in enumerate(table.key)]
        return {"title": shown(table.table), "typed": typed, "classes": classes,
                "retired": (await web.reads.status()).retired}  # fmt: skip

    async def about(web: Web, query: Query) -> Context:
        return {"table": await table_named(web, query)}

    return Page(
        "rows",
        "Rows",
        "",
        path="/tables/rows",
        fragments=(
            Fragment("about-table", frozenset({RefreshTrigger.CHANGES, RefreshTrigger.TICK}), about),
            Fragment("rows", frozenset({RefreshTrigger.CHANGES, RefreshTrigger.CONFLICTS}), _rows),
        ),
        context=fixed,
        under="tables",
    )
