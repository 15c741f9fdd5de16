"""List the rows of a table, ordered by the bytes of their keys."""

from __future__ import annotations

import argparse
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from meshnode.api.interface import ROWS_PER_PAGE, Operations
from meshnode.api.json_values import to_json_builtins
from meshnode.api.views.common import RowView
from meshnode.cli import connect
from meshnode.cli.columns import find_table
from meshnode.cli.output import JsonRows, print_table
from meshnode.errors import UsageError

if TYPE_CHECKING:
    from meshnode.node.read_only import ReadOnlyNode


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", help="the table: NAME, or SCHEMA.NAME")
    parser.add_argument("--limit", type=int, metavar="N", help="show at most N rows (default: all)")


def run(options: argparse.Namespace) -> int:
    """Print the rows."""
    if options.limit is not None and options.limit < 0:
        raise UsageError("--limit must not be negative")
    connect.run(_rows(options))
    return 0


async def _rows(options: argparse.Namespace) -> None:
    async with connect.open_for_reading(options) as operations:
        table = await find_table(operations, options.table)
        pages = _pages(operations, table.table, options.limit)
        if options.output in ("json", "jsonl"):
            printer = JsonRows(options.output)
            async for page in pages:
                printer.add(row.flat() for row in page)
            printer.close()
            return
        names = [column.name for column in (*table.key, *table.columns)]
        print_table([to_json_builtins(row.flat()) async for page in pages for row in page], names)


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
