"""The rows of one table, optionally filtered, sorted or as they were at an earlier time."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl, urlencode

from meshnode.api.interface import CONFLICTS_PER_PAGE
from meshnode.api.times import parse_time
from meshnode.api.views.common import RowView, TableView, Values
from meshnode.control.web.display.controls import SETTING_LABELS
from meshnode.control.web.display.pagination import number_of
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
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import OVERVIEW, Context, Fragment, Page, Query, Web
from meshnode.control.web.row_filter import IS_EMPTY, TESTS, condition
from meshnode.errors import NotFoundError, UsageError
from meshnode.model.formatting import pluralize
from meshnode.review.conflicts.versions import content_id_of
from meshnode.review.table_files.formats import EXPORT_FORMATS
from meshnode.store.tables.definition import quote

PARAMETERS: Final = ("column", "test", "text", "sort", "descending", "at")

ROWS: Final = 50  # per page
COLUMNS: Final = 10  # non-key columns shown; the row's page shows all
PAGES: Final = 1_000_000  # highest page number of a selection
PATH: Final = "/tables/rows"
CLASS_DESCRIPTIONS: Final = {
    "shared": "it syncs to every device",
    "raw": f"it syncs only while the setting “{SETTING_LABELS['replicate_raw_ingress']}” is on",
    "private": "it never leaves this device",
}


class HiddenRows(NamedTuple):
    reasons: dict[str, str]  # by the URL form of the row's key
    is_partial: bool = False  # older conflicts may name more


async def hidden_rows(web: Web, table: str, key: Values | None = None) -> HiddenRows:
    """Return why a table's rows, or those with `key`, are hidden. One can stay hidden after its conflict is closed."""
    if not (await web.reads.status()).files:  # no file is adopted
        return HiddenRows({})
    content_id = None if key is None else content_id_of(key)
    conflicts = await web.operations.conflicts(table, everything=True, limit=CONFLICTS_PER_PAGE, content_id=content_id)
    # `detail` says why a row is hidden. A plain conflict between two writes hides nothing from the file.
    reasons = {key_token(each.key): each.detail for each in conflicts if each.detail and each.kind != "write"}
    return HiddenRows(reasons, is_partial=len(conflicts) >= CONFLICTS_PER_PAGE)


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
    text, at = query.get("text", "").strip(), query.get("at", "").strip()
    is_filtered = bool(text) or test == IS_EMPTY
    if not (is_filtered or sort or at):
        return None
    where, params = condition([column] if column else names, test, text) if is_filtered else ("", [])
    return RowSelection(
        where=where,
        params=params,
        order_by=[("-" if query.get("descending") else "+") + sort] if sort else [],
        at_ms=parse_time(at, now_ms) if at else None,
    )


@dataclass(frozen=True, slots=True)
class DisplayedRow:
    mark: str
    href: str  # empty if the key is too long for a URL
    cells: list[DisplayValue]
    hidden: str  # why the adopted file does not show the row
    uncertain: bool  # a past row whose history is incomplete


@dataclass(frozen=True, slots=True)
class Listing:
    rows: Sequence[RowView] = ()
    first: str = ""
    previous: str = ""
    next: str = ""
    uncertain: Collection[int] = ()  # indexes into `rows`
    warnings: Sequence[str] = ()
    matches: str = ""  # how many rows pass the filter, if there is one


@dataclass(frozen=True, slots=True)
class Heading:
    label: str
    href: str
    order: str  # the current order as an `aria-sort` value, or empty


async def table_named(web: Web, query: Query) -> TableView:
    """Return the requested table. Raises NotFoundError if it is missing or unusable."""
    name = query.get("table", "")
    if all(each.table != name for each in await web.reads.tables()):
        web.reads.tables.invalidate()  # the table may be newer than the cached list
    found = next((each for each in await web.reads.tables() if each.table == name), None)
    if found is None:
        raise NotFoundError(f"no table {shown(name)!r} is registered; see `meshnode table list`")
    if found.unusable:
        raise NotFoundError(f"table {shown(name)!r} cannot be used: {found.unusable}")
    return found


async def _rows(web: Web, query: Query) -> Context:
    table = await table_named(web, query)
    selection, problem = None, ""
    try:
        selection = selection_of(table, query, web.now_ms())
        listing = await (
            _list_by_key(web, table, query) if selection is None else _list_selection(web, table, selection, query)
        )
    except UsageError as error:  # shown beside the form, so that the user can correct it
        listing, problem = Listing(), str(error)
    shown_columns = table.columns[:COLUMNS]
    names = [column.name for column in (*table.key, *shown_columns)]
    hidden = await hidden_rows(web, table.table)  # rows that an adopted file does not show
    return {
        "table": table,
        "headings": [_heading(name, query) for name in names],
        "columns_more": len(table.columns) - len(shown_columns),
        "keys": len(table.key),
        "lines": [
            _line(query, names, row, hidden.reasons, uncertain=at in listing.uncertain)
            for at, row in enumerate(listing.rows)
        ],
        "marks_missing": hidden.is_partial and table.hidden_rows > 0,
        "listing": listing,
        "selection": selection,
        "problem": problem,
    }


def _link(query: Query, **changes: str) -> str:
    """Return the URL of the first page of this selection, with some parameters changed."""
    return address(PATH, **{name: query.get(name, "") for name in ("table", *PARAMETERS)} | changes)


def link_back(row_query: Query) -> str:
    """Return the URL of the page from which a row was opened, with its filter, order and position."""
    parameters = dict(parse_qsl(row_query.get("listing", "")))
    return address(PATH, **parameters | {"table": row_query.get("table", "")})


def _heading(name: str, query: Query) -> Heading:
    order = "" if query.get("sort") != name else "descending" if query.get("descending") else "ascending"
    return Heading(shown(name, 40), _link(query, sort=name, descending="1" if order == "ascending" else ""), order)


async def _list_selection(web: Web, table: TableView, selection: RowSelection, query: Query) -> Listing:
    """Return one numbered page of filtered, sorted or past rows. One extra row shows whether another follows."""
    number = number_of(query, PAGES)
    rows: list[RowView] = []
    uncertain: set[int] = set()  # indexes of past rows that may be wrong because history is missing
    warnings: list[str] = []
    total = None
    async for part in web.operations.find_rows(
        table.table, **asdict(selection), limit=ROWS + 1, offset=(number - 1) * ROWS, count=bool(selection.where)
    ):
        uncertain.update(len(rows) + at for at in part.uncertain)
        rows += part.rows
        warnings, total = part.warnings, part.total
    return Listing(
        rows[:ROWS],
        first=_link(query) if number > 1 else "",
        previous=_link(query, page=str(number - 1)) if number > 1 else "",
        next=_link(query, page=str(number + 1)) if len(rows) > ROWS else "",
        uncertain=uncertain,
        warnings=warnings,
        matches=f"{pluralize(total, 'row')} {'matches' if total == 1 else 'match'}" if total else "",
    )


async def _list_by_key(web: Web, table: TableView, query: Query) -> Listing:
    """Paginate by key, so that a page stays in place as rows change."""
    names = [column.name for column in table.key]

    async def read(comparison: str, key: Values | None, limit: int) -> list[RowView]:
        if key is not None and key.keys() != set(names):
            raise UsageError(f"a key of table {shown(table.table)} has the columns {shown(', '.join(names))}")
        where = f"({', '.join(map(quote, names))}) {comparison} ({', '.join('?' * len(names))})"
        is_backward = comparison == "<"
        pages = web.operations.find_rows(
            table.table,
            where=where if key else "",
            params=[key[name] for name in names] if key else [],
            order_by=[f"-{name}" for name in names if is_backward],
            limit=limit,
        )
        rows = [row async for page in pages for row in page.rows]
        return rows[::-1] if is_backward else rows

    if "k0" in query:  # the user typed a key to jump to, with one field per key column
        page_rows = await read(">=", parse_typed_key(table, query), ROWS)
    elif "before" in query:
        page_rows = await read("<", key_of(query["before"]), ROWS)
    else:
        page_rows = await read(">", key_of(query["after"]) if "after" in query else None, ROWS)
    has_position = not query.keys().isdisjoint(("k0", "before", "after"))
    has_previous = has_position and page_rows and await read("<", page_rows[0].key, 1)
    has_next = page_rows and await read(">", page_rows[-1].key, 1)
    return Listing(
        page_rows,
        first=_link(query) if has_position else "",
        previous=_link(query, before=key_token(page_rows[0].key)) if has_previous else "",
        next=_link(query, after=key_token(page_rows[-1].key)) if has_next else "",
    )


def _line(
    query: Query, names: Sequence[str], row: RowView, hidden: Mapping[str, str], *, uncertain: bool
) -> DisplayedRow:
    table, token = query["table"], key_token(row.key)
    listing = urlencode({name: value for name, value in query.items() if value and name != "table"})
    # A long filter gives way to the key.
    href = address("/tables/row", table=table, key=token, listing=listing) or address(
        "/tables/row", table=table, key=token
    )
    return DisplayedRow(
        element_id(token), href, cells_of(names, row.flat(), row.cleared), hidden.get(token, ""), uncertain
    )


def _is_current(query: Query) -> bool:
    """Return whether the page shows current rows. Past rows are too costly to refresh after every change."""
    return not query.get("at")


async def _controls(web: Web, query: Query) -> Context:
    table = await table_named(web, query)
    # The inputs for jumping to a key, as (field name, label, entered text).
    typed = [(f"k{at}", shown(column.name, 40), query.get(f"k{at}", "")) for at, column in enumerate(table.key)]
    return {
        "title": shown(table.table),
        "typed": typed,
        "retired": (await web.reads.status()).retired,
        "chosen": {name: query.get(name, "") for name in PARAMETERS},
        "tests": list(TESTS),
        "formats": EXPORT_FORMATS,
    }


async def _about(web: Web, query: Query) -> Context:
    return {"table": await table_named(web, query), "classes": list(CLASS_DESCRIPTIONS.items())}


PAGE: Final = Page(
    "rows",
    "Rows",
    "",
    path=PATH,
    fragments=(
        Fragment("about-table", frozenset({RefreshTrigger.CHANGES, RefreshTrigger.TICK}), _about),
        Fragment("table-class", frozenset({RefreshTrigger.TICK}), _about),
        Fragment("rows", frozenset({RefreshTrigger.CHANGES, RefreshTrigger.CONFLICTS}), _rows, _is_current),
    ),
    context=_controls,
    under=OVERVIEW,
)
