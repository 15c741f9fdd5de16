"""Imports a file through a node's operations, so it can run in the node or in a client."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing
from functools import partial
from typing import BinaryIO

from meshnode.api.column_values import suggestion
from meshnode.api.interface import Operations
from meshnode.api.views.common import RowChange, TableView, parse_table, table_text
from meshnode.api.views.table_files import ImportOptions, TableImport
from meshnode.errors import ClosedError, FileFormatError, MembershipError, NotFoundError, RegistrationError, UsageError
from meshnode.model.formatting import pluralize
from meshnode.review.table_files.checked_file import CheckedFile, RowBatch, TableImportBuilder
from meshnode.review.table_files.columns import folded
from meshnode.review.table_files.records import BadRow, UnreadableError
from meshnode.review.table_files.source import check_options
from meshnode.util.tasks import run_in_thread_shielded

WriteRows = Callable[[str, Sequence[RowChange]], Awaitable[object]]
"""Writes rows to a table in one transaction."""

WriteFile = Callable[[CheckedFile, TableImportBuilder], AsyncGenerator[None]]
"""Writes a file's rows and counts them in the report, yielding whenever there is progress to show."""

NOT_ABOUT_A_ROW = (RegistrationError, MembershipError, ClosedError)


async def import_file(
    node: Operations, table: str, file: BinaryIO, name: str, options: ImportOptions, write: WriteFile | None = None
) -> AsyncGenerator[TableImport]:
    """Check a seekable file, create the table if asked to, and write the rows. Yield progress, then the result.

    The default `write` commits batch by batch, so `dry_run` and `atomic` need their own.
    """
    check_options(options)
    assert write is not None or not (options.dry_run or options.atomic)
    report = TableImportBuilder(table_text(*parse_table(table)))
    checked = CheckedFile(file, name, await _find_table(node, report.table, options), options, report)
    try:
        async for _ in _on_thread(checked.check()):
            yield report.view()
        writes_nothing = report.refused and (options.atomic or not report.total)  # `total` counts the valid rows
        if not writes_nothing:
            if checked.is_new:
                await _create(node, checked.table, report, dry_run=options.dry_run)
            if checked.is_new and options.dry_run:  # there is no table to try the rows on
                report.rows = report.total
            else:
                async with aclosing((write or partial(write_batches, node.import_rows))(checked, report)) as steps:
                    async for _ in steps:
                        yield report.view()
    except UnreadableError as error:
        written = f" (stopped after {pluralize(report.rows, 'row')})" if report.rows else ""
        raise FileFormatError(f"{name}:{error.line}: {error}{written}") from error
    except MembershipError as error:
        raise MembershipError(f"import stopped after {pluralize(report.rows, 'row')}: {error}") from error
    # One refused row rolls back an atomic import. Any rows counted since were only tried, to find the bad ones.
    if options.atomic and report.refused:
        report.rows = 0
    yield report.view(done=True)


async def write_batches(write: WriteRows, file: CheckedFile, report: TableImportBuilder) -> AsyncGenerator[None]:
    async for batch in _on_thread(file.batches()):
        await write_batch(write, batch, report)
        yield


async def write_batch(write: WriteRows, batch: RowBatch, report: TableImportBuilder) -> None:
    """Write rows. If the node refuses them, write each half separately to find the bad ones."""
    try:
        await write(report.table, [row for _, row in batch])
        report.rows += len(batch)
    except NOT_ABOUT_A_ROW:
        raise
    except UsageError as error:
        if len(batch) == 1:
            report.refuse(BadRow(batch[0][0], str(error)))
            return
        for half in (batch[: len(batch) // 2], batch[len(batch) // 2 :]):
            await write_batch(write, half, report)


async def _find_table(node: Operations, name: str, options: ImportOptions) -> TableView | None:
    """Return the table, or None if it is to be created."""
    tables = {table.table: table for table in await node.tables()}
    table = tables.get(name)
    if table is None:
        if options.create:
            return None
        hint = suggestion(name, tables) or "; see `meshnode table list`, or pass --create"
        raise NotFoundError(f"no table {name!r} syncs on this device{hint}")
    if table.unusable:
        raise NotFoundError(f"table {name!r} cannot be used: {table.unusable}")
    key = [column.name for column in table.key]
    if options.key and set(map(folded, key)) != set(map(folded, options.key)):
        raise UsageError(f"table {name!r} already exists with the key {', '.join(key)}: omit --create and --key")
    return table


async def _create(node: Operations, table: TableView, report: TableImportBuilder, *, dry_run: bool) -> None:
    """Add the new table, unless this is a dry run. The report lists its columns in either case."""
    key, columns = ({column.name: column.type for column in part} for part in (table.key, table.columns))
    if not dry_run:
        await node.add_table(table.table, key, columns)
    report.created = key | columns


async def _on_thread[T](items: Iterator[T]) -> AsyncGenerator[T]:
    """Advance a blocking iterator off the event loop."""
    while (item := await run_in_thread_shielded(partial(next, items, None))) is not None:
        yield item
