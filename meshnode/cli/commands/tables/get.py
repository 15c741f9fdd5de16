"""Show one row, or explain where its values came from."""

from __future__ import annotations

import argparse
from typing import Any

import msgspec

from meshnode.api.json_values import to_json_builtins
from meshnode.api.views.common import CellView, ClockView, RowExplanation, RowView
from meshnode.cli import connect
from meshnode.cli.columns import find_key
from meshnode.cli.output import print_one, print_table
from meshnode.errors import NotFoundError
from meshnode.model.formatting import clock_text
from meshnode.model.tokens import is_internal

_SHORT = 8  # digits of a site id in a table (profile §3)
_COLUMNS = ("column", "state", "value", "site", "device", "time")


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
    found, names = connect.run(_get(options))
    if found is None:
        raise NotFoundError(f"no row {' '.join(options.fields)} in table {options.table}")
    if isinstance(found, RowView):
        print_one(found.flat(), options.output)
    elif options.output in ("json", "jsonl"):
        print_one(found, options.output)
    else:
        _print(found, names)


async def _get(options: argparse.Namespace) -> tuple[RowView | RowExplanation | None, dict[str, str]]:
    """Return the row or its explanation, and for the latter the devices' names by site."""
    async with connect.open_for_rows(options) as operations:
        table, key = await find_key(operations, options.table, options.fields, "get")
        if options.explain:
            return await operations.explain(table, key), {each.site: each.name for each in await operations.members()}
        return await operations.get(table, key), {}


def _print(found: RowExplanation, names: dict[str, str]) -> None:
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
    print_table([_line(each, names) for each in found.columns if not is_internal(each.name)], _COLUMNS)


def _line(column: CellView, names: dict[str, str]) -> dict[str, Any]:
    """Return one column's line of `--explain`, with the author and time of its winning write, if it has one."""
    line: dict[str, Any] = {"column": column.name, "state": column.state}
    if column.value is not msgspec.UNSET:  # unset if the cell has no value or its event was evicted
        line["value"] = to_json_builtins(column.value)
    if column.clock is not None:
        line |= _author(column.clock, names)
    return line


def _author(clock: ClockView, names: dict[str, str]) -> dict[str, str]:
    return {"site": clock.site[:_SHORT], "device": names.get(clock.site, ""), "time": clock_text(clock.hlc)}
