"""Comparing this device's rows with another's."""

import argparse
import sys
from collections.abc import Iterator, Sequence
from functools import partial

from meshnode.api.views.reconcile import ComparedRowView, ComparedTableView, VerifyProgress, VerifyReport
from meshnode.cli import connect
from meshnode.cli.arguments import ONLY_TABLE, argument, flag
from meshnode.cli.columns import find_optional_table
from meshnode.cli.output import cell, print_many, print_message, print_note, print_table, print_with_summary, printable
from meshnode.cli.progress import status_line
from meshnode.model.formatting import clock_text, pluralize
from meshnode.model.tokens import is_internal, without_internal

FAULT = 1  # exit code
_TABLES = ("table", "changes", "rows", "differs")
_ROWS = ("kind", "table", "key", "what")


@argument("peer", metavar="DEVICE", help="name or id of a connected device")
@ONLY_TABLE
@flag("--repair", "exchange missing changes, then compare again")
def run_verify(options: argparse.Namespace) -> int:
    """Compare changes and rows with a connected device.

    Each difference has a kind: `pending` (in transit), `schema` (the tables differ), `policy`, `horizon` (no longer
    retained) or `fault`. The nodes exchange range digests, so a few kilobytes locate one difference among a million
    changes. Changes newer than both clocks are excluded. Only a fault gives exit code 1. An adopted file that is not
    in sync is listed with its reason, and is no fault: use `wait` in scripts.

    `--output jsonl` prints one line per differing row, then a final object whose `line` field is `summary`.
    """
    report = connect.run(_verify(options))
    if options.as_json:
        print_with_summary(report, "rows", options.output)
    else:
        _print(report)
    return FAULT if report.fault else 0


async def _verify(options: argparse.Namespace) -> VerifyReport:
    async with connect.open_for_reading(options, with_engine=True) as operations:
        verify = partial(operations.verify, options.peer, table=options.table, repair=options.repair)
        if options.as_json or not sys.stderr.isatty():
            return await verify()
        with status_line() as show:
            return await verify(tell=lambda progress: show(_progress_text(progress)))


def _progress_text(progress: VerifyProgress) -> str:
    read = f", {progress.items:,} changes and rows" if progress.items else ""
    return f"{printable(progress.state)}{read} …"


def _print(report: VerifyReport) -> None:
    print_table([_table_row(each) for each in report.tables], _TABLES)
    if report.rows:
        print_table([_differing_row(each) for each in report.rows], _ROWS)
    for each in report.rows:
        for line in _events(each):
            print_message(line)
    for line in (*report.files, *report.notes):
        print_message(line)
    for line in _footnotes(report):
        print_note(line)
    print_message(f"{report.name} ({report.short}): {_verdict(report)}")


def _table_row(table: ComparedTableView) -> dict[str, object]:
    """Summarize one table. Its `kind` says why a part was not compared: `schema`, `horizon` or `policy`."""
    differs = "" if table.equal else "yes" if table.compared else "not compared"
    note = f"{table.kind}: {table.note}" if table.kind else ""
    # `above_*` counts the events that were too new for the comparison.
    after_cutoff = [(table.above_here, "here"), (table.above_there, "there")]
    in_transit = [f"{pluralize(number, 'change')} more {where}, in transit" for number, where in after_cutoff if number]
    return {
        "table": table.table,
        "changes": _count_text(table.events_here, table.events_there),
        "rows": _count_text(table.rows_here, table.rows_there),
        "differs": "; ".join(filter(None, [differs, *in_transit, note])),
    }


def _differing_row(row: ComparedRowView) -> dict[str, object]:
    # The key is None if the row's event is unreadable. Columns that meshnode added to it are not shown.
    return {"kind": row.kind, "table": row.table, "key": row.key and without_internal(row.key), "what": row.what}


def _count_text(here: int, there: int) -> str:
    return f"{here:,}" if here == there else f"{here:,} here, {there:,} there"


def _events(row: ComparedRowView) -> Iterator[str]:
    """Yield a line for each event of the row that only one of the two nodes has."""
    for event in row.events:
        columns = ", ".join(cell(name) for name in event.columns or () if not is_internal(name))
        does = "deletes" if event.columns is None else f"writes {columns or 'no column'}"
        at = clock_text(event.hlc)
        yield printable(f"  only {event.where}: change {event.id} of {event.short} at {at} {does}")
    if row.events_more:
        yield f"  and {pluralize(row.events_more, 'change')} more of this row"


def _footnotes(report: VerifyReport) -> Iterator[str]:
    """Yield advice, and notes on the report's omissions. Each `*_more` field counts the items cut from a list."""
    if report.rows_more:
        yield f"and {pluralize(report.rows_more, 'row')} more"
    if report.unnamed:
        yield (
            f"at least {pluralize(report.unnamed, 'further difference')} not examined: run `meshnode wait` first if a "
            "sync is in progress; otherwise use --repair or --table"
        )
    if any(row.kind == "fault" and not row.events and not row.events_more for row in report.rows):
        yield ("some rows differ although both sides have the same changes: run `meshnode check --repair` on both")
    if report.tables_more:
        yield f"{pluralize(report.tables_more, 'table')} did not fit into one comparison: select one with --table"


def _verdict(report: VerifyReport) -> str:
    """Return the last line: the differing rows by kind, what a repair exchanged, and how long it took."""
    if not any(each.compared for each in report.tables):
        parts = ["no table was compared"]
    elif report.equal:
        parts = [_equal(report.tables)]
    else:
        uncounted = "differs" if report.fault else "no fault"
        parts = [", ".join(f"{number} {kind}" for kind, number in report.counts.items()) or uncounted]
    if report.files:
        parts.append("adopted files are not in sync")
    if report.sent_again:
        parts.append(f"{pluralize(report.sent_again, 'change')} resent")
    if report.asked_again:
        parts.append(f"{pluralize(report.asked_again, 'change')} requested")
    return "; ".join([*parts, f"{pluralize(report.exchanges, 'exchange')} in {report.seconds:.1f} s"])


def _equal(tables: Sequence[ComparedTableView]) -> str:
    """Return "equal", qualified by anything that the comparison excluded."""
    in_transit = sum(table.above_here + table.above_there for table in tables)
    not_compared = [f"{table.kind} of {table.table}" for table in tables if table.kind]  # such as "schema of notes"
    left_out = [f"{pluralize(in_transit, 'change')} in transit" if in_transit else "", ", ".join(not_compared)]
    exclusions = "; ".join(filter(None, left_out))
    return f"equal, excluding: {exclusions}" if exclusions else "equal"


@argument("table", metavar="TABLE", nargs="?", help="only this table (default: all tables)")
async def run_digest(options: argparse.Namespace) -> None:
    """Show table digests. Nodes with the same rows print the same digest."""
    async with connect.open_for_reading(options) as operations:
        digests = await operations.digest(await find_optional_table(operations, options.table))
    print_many(digests, options.output, ("table", "digest", "rows"))
