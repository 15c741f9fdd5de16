"""Add a table to the mesh, change its class, or list tables.

`shared` tables replicate to every member whose scope includes them. `raw` tables replicate only while
`replicate_raw_ingress` is on at both ends, and no further back than `replay_budget_days`. `private` tables are neither
sent nor received.
"""

from __future__ import annotations

import argparse

from meshnode.api.views.common import TableView, parse_class, parse_table
from meshnode.cli import connect
from meshnode.cli.global_options import add_global_options
from meshnode.cli.output import print_many, print_one
from meshnode.errors import UsageError


def configure(parser: argparse.ArgumentParser) -> None:
    actions = parser.add_subparsers(dest="action", metavar="add|list|class", required=True)
    add = actions.add_parser("add", description="Add a table, creating it if needed. Without --key, it must exist.")
    add.add_argument("table", metavar="NAME", help="the table: NAME, or SCHEMA.NAME")
    add.add_argument(
        "--key",
        action="append",
        default=[],
        metavar="COLUMN:TYPE",
        help="a key column and its SQLite type (repeatable)",
    )
    add.add_argument(
        "--column",
        action="append",
        default=[],
        metavar="COLUMN:TYPE",
        help="a non-key column and its type (repeatable)",
    )
    add.add_argument(
        "--own-numbers",
        action="store_true",
        help="the application, not SQLite, chooses INTEGER key values",
    )
    add.add_argument(
        "--class",
        dest="table_class",
        metavar="CLASS",
        help="shared (the default), raw or private",
    )
    classing = actions.add_parser("class", description="Change a table's class. The change applies immediately.")
    classing.add_argument("table", metavar="NAME", help="the table: NAME, or SCHEMA.NAME")
    classing.add_argument("table_class", metavar="CLASS", help="shared, raw or private")
    listing = actions.add_parser("list", description="List the tables registered with the mesh.")
    for each in (add, classing, listing):
        add_global_options(each)


def run(options: argparse.Namespace) -> int:
    """Run the subcommand."""
    if options.action == "list":
        tables = connect.read(options, lambda node: node.tables())
        print_many([_shown(table) for table in tables], options.output, _COLUMNS)
        return 0
    parse_table(options.table)
    if options.table_class is not None:
        parse_class(options.table_class)
    if options.action == "class":
        policy = connect.write(options, "table class", lambda node: node.classify(options.table, options.table_class))
        print_one(policy, options.output)
        return 0
    print_one(_shown(connect.run(_add(options))), options.output)
    return 0


_COLUMNS = ("table", "class", "key", "columns", "rows", "withheld", "unusable")


async def _add(options: argparse.Namespace) -> TableView:
    key, columns = _typed(options.key), _typed(options.column)
    if columns and not key:
        raise UsageError("--column requires --key COLUMN:TYPE; omit both to add an existing table")
    for name in key.keys() & columns.keys():
        raise UsageError(f"the column {name!r} is given as --key and as --column")
    async with connect.open_for_writing(options, "table add") as operations:
        return await operations.add_table(
            options.table, key, columns, own_numbers=options.own_numbers, table_class=options.table_class
        )


def _typed(texts: list[str]) -> dict[str, str]:
    """Parse `name:TYPE` arguments. As in SQLite, the type is optional."""
    typed: dict[str, str] = {}
    for text in texts:
        name, _, declared = text.partition(":")
        if not name:
            raise UsageError(f"{text!r} has no column name: use COLUMN:TYPE, such as title:TEXT")
        if name in typed:
            raise UsageError(f"the column {name!r} is given twice")
        typed[name] = declared.strip()
    return typed


def _shown(table: TableView) -> dict[str, object]:
    return {
        "table": table.table,
        "class": table.table_class,
        "key": {column.name: column.type for column in table.key},
        "columns": {column.name: column.type for column in table.columns},
        "rows": f"{table.rows}+" if table.rows_more else table.rows,
        "withheld": table.withheld,
        **({"unusable": table.unusable} if table.unusable else {}),
    }
