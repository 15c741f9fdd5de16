"""Reading and writing rows."""

import argparse
from collections.abc import AsyncIterator
from functools import partial
from typing import Any

import msgspec

from meshnode.api.column_values import split_key
from meshnode.api.interface import QUERY_S, ROWS_PER_PAGE, Operations
from meshnode.api.json_values import to_json_builtins
from meshnode.api.times import TIME_FORMS, parse_time
from meshnode.api.views.common import CellView, ClockView, RowExplanation, RowView, TableView
from meshnode.cli import connect
from meshnode.cli.arguments import KEY, TABLE, Arguments, argument, flag, number
from meshnode.cli.columns import find_key, find_optional_table, find_table, parse_fields
from meshnode.cli.output import (
    JsonRows,
    json_line,
    print_confirmation,
    print_many,
    print_one,
    print_table,
    print_warnings,
    print_with,
)
from meshnode.errors import NotFoundError
from meshnode.model.formatting import clock_text
from meshnode.model.tokens import is_internal

_SHORT = 8  # digits of a site id in a table (protocol §3)
_EXPLAIN_COLUMNS = ("column", "state", "value", "id", "device", "time")


def _timeout(action: str) -> Arguments:
    help = f"{action} after this long (default: {QUERY_S:g})"
    return argument("--timeout", type=float, default=QUERY_S, metavar="SECONDS", help=help)


@TABLE
@argument(
    "fields", metavar="COLUMN=TEXT|COLUMN:=JSON", nargs="+", help="key and column values; `:=null` clears a column"
)
async def run_put(options: argparse.Namespace) -> None:
    """Insert or update one row. Columns that you omit are unchanged.

    COLUMN=TEXT converts the text to the column's type (hex for a BLOB). COLUMN:=JSON takes a JSON value, such as
    `done:=0` or `title:=null`. Give key columns the same way. The row is signed and on disk when the command returns.
    """
    async with connect.open_for_writing(options, "put") as operations:
        table = await find_table(operations, options.table)
        key, columns = split_key(table, parse_fields(options.fields, table))
        receipt = await operations.put(table.table, key, columns)
    print_warnings(receipt.warnings)
    print_with(lambda _: print_confirmation(f"Saved the row in {options.table}."), receipt, options.output)


@TABLE
@KEY
async def run_rm(options: argparse.Namespace) -> None:
    """Delete one row. The deletion syncs to the other devices."""
    async with connect.open_for_writing(options, "rm") as operations:
        table, key = await find_key(operations, options.table, options.fields, "rm")
        receipt = await operations.remove(table, key)
    print_with(lambda _: print_confirmation(f"Deleted the row from {options.table}."), receipt, options.output)


@TABLE
@KEY
@flag(
    "--explain",
    "show whether each column was written, cleared or never set, and by which device; also works for "
    "deleted rows and those that break a constraint",
)
async def run_get(options: argparse.Namespace) -> None:
    """Show one row, or explain where its values came from."""
    async with connect.open_for_rows(options) as operations:
        table, key = await find_key(operations, options.table, options.fields, "get")
        found = await (operations.explain(table, key) if options.explain else operations.get(table, key))
        if found is None:
            raise NotFoundError(f"no row {' '.join(options.fields)} in table {options.table}")
        if isinstance(found, RowView):
            print_one(found.flat(), options.output)
        else:
            names = {each.site: each.name for each in await operations.members()}
            print_with(partial(_print_explanation, names=names), found, options.output)


def _print_explanation(found: RowExplanation, names: dict[str, str]) -> None:
    """Print the writes that determine a row: its existence, its latest delete (tombstone) and each column.

    A row is withheld if it violates a constraint. The protocol's internal columns are left out.
    """
    head: dict[str, Any] = {"key": found.key, "exists": found.exists, "withheld": found.withheld}
    if found.reason:
        head["reason"] = found.reason
    for name, clock in (("existence", found.existence), ("tombstone", found.tombstone)):
        if clock is not None:
            head[name] = " ".join(_author(clock, names).values())
    if found.horizon is not None:
        head["horizon"] = found.horizon
    print_one(head, None)
    print()
    print_table(
        [_explained_column(each, names) for each in found.columns if not is_internal(each.name)], _EXPLAIN_COLUMNS
    )


def _explained_column(column: CellView, names: dict[str, str]) -> dict[str, Any]:
    """Return one column's line of `--explain`, with the author and time of its winning write, if it has one."""
    line: dict[str, Any] = {"column": column.name, "state": column.state}
    if column.value is not msgspec.UNSET:  # unset if the cell has no value or its event was evicted
        line["value"] = to_json_builtins(column.value)
    if column.clock is not None:
        line |= _author(column.clock, names)
    return line


def _author(clock: ClockView, names: dict[str, str]) -> dict[str, str]:
    return {"id": clock.site[:_SHORT], "device": names.get(clock.site, ""), "time": clock_text(clock.hlc)}


@TABLE
@number("--limit", int, 0, metavar="N", help="show at most N rows (default: all)")
@argument("--where", metavar="SQL", help="show only the rows that match this SQL condition")
@argument("--order", metavar="COLUMNS", help="sort by these comma-separated columns; `COLUMN desc` sorts descending")
@argument("--at", metavar="TIME", help=f"show the table as it was at this time: {TIME_FORMS}")
@flag("--hidden", "include the rows that an adopted file hides")
@_timeout("stop filtering and sorting")
async def run_rows(options: argparse.Namespace) -> None:
    """List the rows of a table, as it is now or as it was.

    Rows are sorted by key. JSON output without --where, --order or --at keeps the order of the encoded keys, in which
    shorter text comes first.
    """
    # Naming the command lets it capture an adopted file's latest writes first, which past rows need.
    async with connect.open_for_rows(options, "rows" if options.at else "") as operations:
        table = await find_table(operations, options.table)
        pages = _selected_pages(operations, table, options)
        if options.as_json:
            printer = JsonRows(options.output)
            async for page in pages:
                printer.add(row.flat() for row in page)
            printer.close()
            return
        names = [column.name for column in (*table.key, *table.columns)]
        print_table([to_json_builtins(row.flat()) async for page in pages for row in page], names)


async def _selected_pages(
    operations: Operations, table: TableView, options: argparse.Namespace
) -> AsyncIterator[list[RowView]]:
    """Yield the rows that the options select.

    `find_rows` filters, sorts and leaves out hidden rows. Where none of that is needed, JSON output uses the operation
    `rows` instead, because scripts may rely on its order.
    """
    is_plain = options.where is None and options.order is None and options.at is None
    find = partial(
        operations.find_rows,
        table.table,
        where=options.where or "",
        order_by=[] if options.order is None else _order_terms(options.order, table),
        at_ms=None if options.at is None else parse_time(options.at),
        hidden=options.hidden,
        timeout_s=options.timeout,
    )
    keeps_stored_order = is_plain and not options.hidden and options.as_json
    # A query for no rows still warns if an adopted file hides some.
    needs_find_rows = not keeps_stored_order or any([each.warnings async for each in find(limit=0)])
    if needs_find_rows:
        page = None
        async for page in find(limit=options.limit):
            yield page.rows
        print_warnings(page.warnings if page else [])
    else:
        async for rows in _pages(operations, table.table, options.limit):
            yield rows


def _order_terms(text: str, table: TableView) -> list[str]:
    """Convert `due desc, id` to `-due` and `+id`. A column's exact name wins over any other reading."""
    names, terms = {column.name for column in (*table.key, *table.columns)}, []
    for term in [text] if text in names else map(str.strip, text.split(",")):
        name, _, direction = term.rpartition(" ")
        if term not in names and name and direction.lower() in ("asc", "desc"):
            terms.append(("-" if direction.lower() == "desc" else "+") + name.strip())
        else:
            terms.append(f"+{term}" if term in names else term)
    return terms


async def _pages(operations: Operations, table: str, limit: int | None) -> AsyncIterator[list[RowView]]:
    """Yield pages up to the limit, so that JSON output never holds the whole table in memory."""
    left = limit
    after = None
    while left is None or left > 0:
        size = ROWS_PER_PAGE if left is None else min(left, ROWS_PER_PAGE)
        page = await operations.rows(table, limit=size, after=after)
        if not page:
            return
        yield page
        after = page[-1].key
        left = None if left is None else left - len(page)


@argument("sql", metavar="SQL", help="the SELECT statement")
@_timeout("stop the query")
def run_query(options: argparse.Namespace) -> None:
    """Run one SQL SELECT on this device's tables. Any statement that would write is refused.

    A table outside the schema `main` is named in quotes, as in "crm.people". The JSON output is a list of row objects.
    A result has at most 100,000 rows and 64 MiB.
    """
    result = connect.read(options, lambda node: node.run_query(options.sql, timeout_s=options.timeout))
    print_many(result.rows, options.output, result.columns)


@argument("table", metavar="TABLE", nargs="?", help="only changes to this table (default: all tables)")
@number("--since", int, 0, metavar="SEQ", help="first replay all changes after this `seq`")
async def run_watch(options: argparse.Namespace) -> None:
    """Print changes as they happen, one JSON object per line, until interrupted or the node stops.

    `seq` is this device's change number, `op` is the operation, and `columns` holds the changed values. If --since is
    older than the retained changes, every row is printed instead.
    """
    async with connect.open_for_reading(options) as operations:
        table = await find_optional_table(operations, options.table)
        async for change in operations.changes(since=options.since, table=table):
            print(json_line(change), flush=True)
