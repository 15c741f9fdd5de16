"""List the rows of a table, as it is now or as it was.

Rows are sorted by key. JSON output without --where, --order or --at keeps the order of the encoded keys, in which
shorter text comes first.
"""

from __future__ import annotations

import argparse
from collections.abc import AsyncIterator
from functools import partial
from typing import TYPE_CHECKING

from meshnode.api.interface import ROWS_PER_PAGE, Operations
from meshnode.api.json_values import to_json_builtins
from meshnode.api.times import TIME_FORMS, parse_time
from meshnode.api.views.common import RowView, TableView
from meshnode.cli import connect
from meshnode.cli.columns import find_table
from meshnode.cli.commands.tables.query import add_timeout
from meshnode.cli.output import JsonRows, print_table, print_warnings
from meshnode.errors import NotFoundError, UsageError

if TYPE_CHECKING:
    from meshnode.node.read_only import ReadOnlyNode


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", help="the table: NAME, or SCHEMA.NAME")
    parser.add_argument("--limit", type=int, metavar="N", help="show at most N rows (default: all)")
    parser.add_argument("--where", metavar="SQL", help="show only the rows that match this SQL condition")
    parser.add_argument(
        "--order", metavar="COLUMNS", help="sort by these comma-separated columns; `COLUMN desc` sorts descending"
    )
    parser.add_argument("--at", metavar="TIME", help=f"show the table as it was at this time: {TIME_FORMS}")
    parser.add_argument("--hidden", action="store_true", help="include the rows that an adopted file hides")
    add_timeout(parser, "stop filtering and sorting")


def run(options: argparse.Namespace) -> None:
    if options.limit is not None and options.limit < 0:
        raise UsageError("--limit must not be negative")
    connect.run(_rows(options))


async def _rows(options: argparse.Namespace) -> None:
    # Naming the command lets it capture an adopted file's latest writes first, which past rows need.
    async with connect.open_for_rows(options, "rows" if options.at else "") as operations:
        table = await find_table(operations, options.table)
        pages = _selected_pages(operations, table, options)
        if options.output in ("json", "jsonl"):
            printer = JsonRows(options.output)
            async for page in pages:
                printer.add(row.flat() for row in page)
            printer.close()
            return
        names = [column.name for column in (*table.key, *table.columns)]
        print_table([to_json_builtins(row.flat()) async for page in pages for row in page], names)


async def _selected_pages(
    operations: Operations | ReadOnlyNode, table: TableView, options: argparse.Namespace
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
    page = None
    try:
        keeps_stored_order = is_plain and not options.hidden and options.output in ("json", "jsonl")
        # A query for no rows still warns if an adopted file hides some.
        needs_find_rows = not keeps_stored_order or any([each.warnings async for each in find(limit=0)])
        if needs_find_rows:
            async for page in find(limit=options.limit):
                yield page.rows
            print_warnings(page.warnings if page else [])
            return
    except NotFoundError:  # a running node of an older release has only `rows`
        if page or not is_plain:  # `rows` would repeat what was printed, or ignore the options
            raise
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


async def _pages(operations: Operations | ReadOnlyNode, table: str, limit: int | None) -> AsyncIterator[list[RowView]]:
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
