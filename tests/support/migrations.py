"""Application schema migrations for the reference model tests. Migrations that do not apply are skipped."""

import sqlite3
from contextlib import suppress
from dataclasses import replace

from support.plans import Schema, Step
from support.reference import Row, identity
from support.reference_run import Run


def migrate(run: Run, step: Step) -> None:
    """Apply one migration to a registered table."""
    kind, table, *rest = step
    judge = run.tables.get(table)
    if table not in run.tables or (judge is None and kind not in ("recreate", "rename")):
        return
    with suppress(sqlite3.Error):  # skip migrations that SQLite rejects
        match kind, *rest:
            case ("gain", _, declared):
                run.bench.sql(f'ALTER TABLE "{table}" ADD COLUMN {declared}')
            case ("drop", name):
                run.bench.sql(f'ALTER TABLE "{table}" DROP COLUMN "{name}"')
            case ("renew", name, declared):
                run.bench.sql(f'ALTER TABLE "{table}" DROP COLUMN "{name}"')
                run.bench.sql(f'ALTER TABLE "{table}" ADD COLUMN {declared}')
            case ("recreate", place):
                run.make(table, run.plan.schemas[table][place])
            case ("copy", place):
                run.settle()  # let the node see a new column's default before it is copied as a value
                _copy(run, table, run.plan.schemas[table][place])
            case ("rename",):
                away, back = f"{table}_away", run.bench.sql("SELECT 1 FROM sqlite_master WHERE name = ?", table)
                run.bench.sql(f'ALTER TABLE "{table if back else away}" RENAME TO "{away if back else table}"')
            case ("empty",):
                empty(run, table)
    run.look(table)


def empty(run: Run, table: str) -> None:
    """Delete all rows and bump the schema version, as recreating the table would."""
    for statement in (f'DELETE FROM "{table}"', "CREATE TABLE passing (a)", "DROP TABLE passing"):
        run.bench.sql(statement)


def _copy(run: Run, table: str, schema: Schema) -> None:
    """Rebuild the table by SQLite's documented copy-and-rename procedure, unless its key would change."""
    new = f"{table}_new"
    run.bench.sql(f'DROP TABLE IF EXISTS "{new}"')
    run.bench.sql(schema.statements(new)[0])
    described = 'SELECT name, type, pk FROM pragma_table_xinfo(?) WHERE hidden = 0 ORDER BY "pk", name'
    before, after = run.bench.sql(described, table), run.bench.sql(described, new)
    if [each for each in before if each[2]] == [each for each in after if each[2]]:
        # Skip columns that may show a default: copying would turn it into a value written by the application.
        sql = 'SELECT name FROM pragma_table_xinfo(?) WHERE "notnull" AND dflt_value IS NOT NULL'
        defaults = {name for (name,) in run.bench.sql(sql, table)}
        shared = {each[0] for each in before} & {each[0] for each in after} - defaults
        names = ", ".join(f'"{name}"' for name in sorted(shared))
        run.bench.sql(f'INSERT OR IGNORE INTO "{new}" ({names}) SELECT {names} FROM "{table}"')
        run.bench.sql(f'DROP TABLE "{table}"')
        run.bench.sql(f'ALTER TABLE "{new}" RENAME TO "{table}"')
        for trigger in schema.statements(table)[1:]:
            run.bench.sql(trigger)
    else:
        run.bench.sql(f'DROP TABLE "{new}"')


def migrate_frozen(run: Run, step: Step) -> None:
    """Apply a migration after a horizon was set, when the log can no longer restore what the migration removes.

    Each migration therefore counts separately. A dropped column loses its values below the horizon, and a lost row
    keeps only its tombstone. Withheld rows have their values only in the log, so they are unaffected.
    """
    kind, table, *rest = step
    judge = run.tables.get(table)
    if judge is None and kind != "rename":
        return
    run.settle()
    match kind, *rest:
        case ("gain" | "rename", *_):
            migrate(run, step)
        case ("renew", name, declared):
            migrate_frozen(run, ("drop", table, name))
            migrate_frozen(run, ("gain", table, name, declared))
        case ("drop", name):
            migrate(run, step)
            if judge is not run.tables[table]:
                run.given[table] = {key: _without(row, name) for key, row in run.given[table].items()}
        case ("recreate" | "empty", *_):
            assert judge is not None
            lost = [row for row in run.rows(table).values() if row.cells(judge) is not None]
            if kind == "empty":
                empty(run, table)
            else:
                _again(run, table)
            run.given[table].update((identity(row.key), Row(row.key, row.tombstone)) for row in lost)
    run.settle()


def _again(run: Run, table: str) -> None:
    """Drop the table and recreate it with the same definition."""
    sql = "SELECT sql FROM sqlite_master WHERE tbl_name = ? AND type IN ('table', 'trigger') ORDER BY type"
    statements = [each for (each,) in run.bench.sql(sql, table)]
    for statement in (f'DROP TABLE "{table}"', *statements):
        run.bench.sql(statement)


def _without(row: Row, name: str) -> Row:
    return replace(row, columns={each: won for each, won in row.columns.items() if each != name})
