"""Table definitions."""

import argparse

from meshnode.api.views.common import TableDetails, TableView
from meshnode.cli import connect
from meshnode.cli.arguments import argument, class_name, flag, has_subcommands, repeatable, subcommand, table_name
from meshnode.cli.commands.status import mismatch_lines
from meshnode.cli.output import message, print_many, print_one, print_result, print_table, print_warnings, printable
from meshnode.errors import UsageError
from meshnode.model.formatting import pluralize

_COLUMNS = ("table", "class", "key", "columns", "rows", "withheld", "unusable")
_TABLE = argument("table", metavar="NAME", type=table_name, help="the table: NAME, or SCHEMA.NAME")
_MERGE = repeatable(
    "--merge", "COLUMN=RULE", "a column's merge rule: text, sum, set, json, latest or none (repeatable)"
)


@has_subcommands()
def run_table(options: argparse.Namespace) -> None:
    """Add, show, alter, classify, remove or list replicated tables.

    `shared` tables replicate to every device whose scope includes them. `raw` tables replicate only while
    `replicate_raw_ingress` is on at both ends, and no further back than `replay_budget_days`. `private` tables are
    neither sent nor received.
    """


@subcommand(run_table, "add")
@_TABLE
@repeatable("--key", "COLUMN:TYPE", "a key column and its SQLite type (repeatable)")
@repeatable("--column", "COLUMN:TYPE", "a non-key column and its type (repeatable)")
@flag("--own-numbers", "the application, not SQLite, chooses INTEGER key values")
@argument("--class", dest="table_class", metavar="CLASS", type=class_name, help="shared (the default), raw or private")
@_MERGE
def _add_table(options: argparse.Namespace) -> None:
    """Add a table, creating it if needed. Without --key, it must exist."""
    key = _parse_column_types(options.key)
    columns = _parse_column_types(options.column)
    rules = _rules(options.merge)
    if columns and not key:
        raise UsageError("--column requires --key COLUMN:TYPE; omit both to add an existing table")
    for name in key.keys() & columns.keys():
        raise UsageError(f"the column {name!r} is given as --key and as --column")
    table = connect.write(
        options,
        "table add",
        lambda node: node.add_table(
            options.table, key, columns, own_numbers=options.own_numbers, table_class=options.table_class, merge=rules
        ),
    )
    print_one(_table_summary(table), options.output)
    print_warnings(table.warnings)


@subcommand(run_table, "list")
def _list_tables(options: argparse.Namespace) -> None:
    """List the tables registered with the mesh."""
    tables = connect.read(options, lambda node: node.tables())
    print_many([_table_summary(table) for table in tables], options.output, _COLUMNS)


@subcommand(run_table, "class")
@_TABLE
@argument("table_class", metavar="CLASS", type=class_name, help="shared, raw or private")
def _classify_table(options: argparse.Namespace) -> None:
    """Change a table's class. The change applies immediately."""
    policy = connect.write(options, "table class", lambda node: node.classify(options.table, options.table_class))
    print_one(policy, options.output)


@subcommand(run_table, "show")
@_TABLE
def _show_table(options: argparse.Namespace) -> None:
    """Show a table's definition, and how other devices' definitions differ."""
    details = connect.read(options, lambda node: node.show_table(options.table))
    if options.as_json:
        print_one(details, options.output)
        return
    _print_definition(details)
    for line in mismatch_lines(details.mismatches):
        print(message(line))
    print_warnings(details.definition.warnings if details.definition else ())


@subcommand(run_table, "alter")
@_TABLE
@repeatable("--add-column", "COLUMN:TYPE", "a new column and its type (repeatable)")
@repeatable("--rename-column", "OLD=NEW", "rename a non-key column (repeatable)")
@_MERGE
async def _alter_table(options: argparse.Namespace) -> None:
    """Add or rename columns, or set their merge rules. By default, the other devices follow."""
    added, rules = _parse_column_types(options.add_column), _rules(options.merge)
    renamed = _pairs(options.rename_column, "rename", "OLD=NEW, such as title=heading")
    if not (added or renamed or rules):
        raise UsageError(
            "nothing to change: use --add-column COLUMN:TYPE, --rename-column OLD=NEW or --merge COLUMN=RULE"
        )
    async with connect.open_for_writing(options, "table alter") as operations:
        table = await operations.alter_table(options.table, add_columns=added, rename_columns=renamed, merge=rules)
    print_one(_table_summary(table), options.output)
    print_warnings(table.warnings)


@subcommand(run_table, "remove")
@_TABLE
def _remove_table(options: argparse.Namespace) -> None:
    """Stop syncing a table on this device. Its rows are kept, and `table add` brings it back."""
    removed = connect.write(options, "table remove", lambda node: node.remove_table(options.table))
    text = f"Table {removed.table!r} no longer syncs on this device. Its rows are kept; `table add` brings it back."
    print_result(removed, options.output, printable(text))
    print_warnings(removed.warnings)


def _print_definition(details: TableDetails) -> None:
    table, name = details.definition, printable(details.table)
    if table is None:
        print(f"{name}: {'removed from' if details.removed else 'not on'} this device")
        return
    if table.unusable:
        print(message(f"{name}: {table.table_class}, cannot sync: {printable(table.unusable)}"))
        return
    print(f"{name}: {table.table_class}, {'at least ' if table.rows_more else ''}{pluralize(table.shown_rows, 'row')}")
    print_table(
        [
            {
                "column": column.name,
                "type": column.type,
                "key": "yes" if column in table.key else "",
                "former names": ", ".join(column.former_names),
                **({"merge": column.merge} if any(each.merge for each in table.columns) else {}),
            }
            for column in (*table.key, *table.columns)
        ]
    )


def _rules(texts: list[str]) -> dict[str, str]:
    return _pairs(texts, "merge rule", "COLUMN=RULE, such as body=text")


def _pairs(texts: list[str], what: str, form: str) -> dict[str, str]:
    """Parse `COLUMN=VALUE` arguments. Errors call an argument `what`, and show `form` as its syntax."""
    pairs: dict[str, str] = {}
    for text in texts:
        column, _, value = text.partition("=")
        if not column or not value:
            raise UsageError(f"invalid {what} {text!r}: use {form}")
        if column in pairs:
            raise UsageError(f"the column {column!r} is given twice")
        pairs[column] = value
    return pairs


def _parse_column_types(texts: list[str]) -> dict[str, str]:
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


def _table_summary(table: TableView) -> dict[str, object]:
    rules = {column.name: column.merge for column in table.columns if column.merge}
    return {
        "table": table.table,
        "class": table.table_class,
        "key": {column.name: column.type for column in table.key},
        "columns": {column.name: column.type for column in table.columns},
        "rows": f"{table.shown_rows}+" if table.rows_more else table.shown_rows,  # `+`: counting stopped early
        "withheld": table.withheld,  # rows that a constraint keeps out of the table
        **({"merge": rules} if rules else {}),
        **({"unusable": table.unusable} if table.unusable else {}),
    }
