"""The operation that imports a file, with the writes that need the node's own transactions."""

import asyncio
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from meshnode.api.interface import DEFAULT_IMPORT, Operations
from meshnode.api.views.common import RowChange, parse_table
from meshnode.api.views.table_files import ImportOptions, TableImport
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.engine.core.context import Context
from meshnode.errors import ClosedError, UsageError
from meshnode.home.database_file import open_input
from meshnode.home.spool import read_spool
from meshnode.review.table_files.checked_file import CheckedFile, RowBatch, TableImportBuilder
from meshnode.review.table_files.import_changes import changes_to_import
from meshnode.review.table_files.importer import NOT_ABOUT_A_ROW, WriteFile, import_file, write_batch, write_batches
from meshnode.review.table_files.records import BadRow, UnreadableError
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx
from meshnode.tables.typed.transaction_scope import TransactionScope

PROGRESS_INTERVAL_S: Final = 0.2


class _RollBackError(Exception):
    """Ends a transaction without committing it."""


class ImportService:
    def __init__(self, runtime: Runtime, node: Operations, transactions: TransactionScope) -> None:
        self._runtime = runtime
        self._node = node
        self._transactions = transactions

    async def import_table(
        self, table: str, file: str | Path, options: ImportOptions = DEFAULT_IMPORT, *, spool_key: bytes | None = None
    ) -> AsyncIterator[TableImport]:
        self._transactions.check_outside()  # raises if the calling task is inside `transaction()`
        # With None, `import_file` commits one batch at a time.
        write: WriteFile | None = self._write_atomically if options.atomic else None
        if options.dry_run:
            write = partial(write_batches, self._try_rows)
        with await asyncio.to_thread(open_input, Path(file)) as opened:
            # With `spool_key`, the file is an encrypted temporary copy of the input.
            content = opened if spool_key is None else read_spool(opened, spool_key)
            async with aclosing(import_file(self._node, table, content, str(file), options, write)) as steps:
                async for step in steps:
                    yield step

    async def _try_rows(self, table: str, rows: Sequence[RowChange]) -> None:
        """Write rows and roll them back, so that the table's constraints are checked."""

        def attempt(context: Context, tx: Tx) -> None:
            self._write(context, tx, table, rows)
            raise _RollBackError

        with suppress(_RollBackError):
            await self._runtime.transact(attempt)

    async def _write_atomically(self, file: CheckedFile, report: TableImportBuilder) -> AsyncGenerator[None]:
        """Write all rows in one transaction, reading the file on the writer thread. Yield when progress is due."""
        abandoned = threading.Event()
        batch: RowBatch = []

        def write_all(context: Context, tx: Tx) -> None:
            nonlocal batch
            report.rows = 0  # `transact` may start again
            for batch in file.batches():
                if abandoned.is_set() or self._runtime.closed:
                    raise ClosedError("the import was stopped, and no row was written")
                self._write(context, tx, report.table, [row for _, row in batch])
                report.rows += len(batch)

        writing = asyncio.ensure_future(self._runtime.transact(write_all))
        try:
            while not (await asyncio.wait([writing], timeout=PROGRESS_INTERVAL_S))[0]:
                yield
            writing.result()
        except UsageError as error:
            report.rows = 0
            if isinstance(error, (*NOT_ABOUT_A_ROW, UnreadableError)) or not batch:
                raise
            # `batch` is the one that failed. Retry it without committing, to report its bad rows.
            await write_batch(self._try_rows, batch, report)
            if not report.refused:  # the row conflicts with another one in the file
                report.refuse(BadRow(batch[0][0], f"in this or one of the next {len(batch) - 1} rows: {error}"))
        finally:
            abandoned.set()  # cancelling cannot stop the writer thread, so `write_all` checks this
            await asyncio.gather(writing, return_exceptions=True)

    def _write(self, context: Context, tx: Tx, table: str, rows: Sequence[RowChange]) -> None:
        schema, name = parse_table(table)
        changes = changes_to_import(context, tx, [LocalChange(schema, name, row.key, row.columns) for row in rows])
        write_changes(context, tx, changes, extra_changes=self._runtime.files.sibling_writes)
