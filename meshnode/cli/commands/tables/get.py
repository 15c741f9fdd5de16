"""Show one row, or explain where its values came from."""

from __future__ import annotations

import argparse
from typing import Any

import msgspec

from meshnode.api.json_values import to_json_builtins
from meshnode.api.views.common import CellView, RowExplanation, RowView
from meshnode.cli import connect
from meshnode.cli.columns import find_key
from meshnode.cli.output import cell, print_one, print_table
from meshnode.errors import NotFoundError
from meshnode.model.tokens import is_internal

_SHORT = 8  # digits of a site id in a table (profile §3)
_COLUMNS = ("column", "state", "value", "site", "hlc")


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", metavar="TABLE", help="the table: NAME, or SCHEMA.NAME")
    parser.add_argument("fields", metavar="COLUMN=TEXT|COLUMN:=JSON", nargs="+", help="all key columns of the row")
    parser.add_argument(
        "--explain",
        action="store_true",
        help="show whether each column was written, cleared or never set, and by which device; also works for "
        "deleted and withheld rows",
    )


def run(options: argparse.Namespace) -> None:
    found = connect.run(_get(options))
    if found is None:
        raise NotFoundError(f"no row {' '.join(options.fields)} in table {options.table}")
    if isinstance(found, RowView):
        print_one(found.flat(), options.output)
    elif options.output in ("json", "jsonl"):
        print_one(found, options.output)
    else:
        _print(found)


async def _get(options: argparse.Namespace) -> RowView | RowExplanation | None:
    async with connect.open_for_rows(options) as operations:
        table, key = await find_key(operations, options.table, options.fields, "get")
        if options.explain:
            return await operations.explain(table, key)
        return await operations.get(table, key)


def _print(found: RowExplanation) -> None:
    """Print the writes that determine a row: its existence, its latest delete (tombstone) and each column.

    A row is withheld if it violates a constraint. The protocol's internal columns are left out.
    """
    head: dict[str, Any] = {"key": found.key, "exists": found.exists, "withheld": found.withheld}
    if found.reason:
        head["reason"] = found.reason
    for name, clock in (("existence", found.existence), ("tombstone", found.tombstone)):
        if clock is not None:
            head[name] = f"{clock.site[:_SHORT]} {cell(list(clock.hlc))}"
    if found.horizon is not None:
        head["horizon"] = found.horizon
    print_one(head, None)
    print()
    print_table([_line(each) for each in found.columns if not is_internal(each.name)], _COLUMNS)


def _line(column: CellView) -> dict[str, Any]:
    """Return one column's line of `--explain`, with the site and clock of its winning write, if it has one."""
    line: dict[str, Any] = {"column": column.name, "state": column.state}
    if column.value is not msgspec.UNSET:  # unset if the cell has no value or its event was evicted
        line["value"] = to_json_builtins(column.value)
    if column.clock is not None:
        line |= {"site": column.clock.site[:_SHORT], "hlc": list(column.clock.hlc)}
    return line
