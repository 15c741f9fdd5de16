"""Operations that export a table. Each reads one snapshot, on its own thread and connection."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterator, Sequence
from contextlib import aclosing, closing
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from meshnode.api.views.common import RowView, Value, parse_table
from meshnode.api.views.history import RowPage
from meshnode.api.views.table_files import ExportChunk, TableExport
from meshnode.errors import UsageError
from meshnode.home.output_file import OutputFile, check_output_path
from meshnode.limits import KIB
from meshnode.review.table_files.formats import EXPORT_FORMATS, format_of
from meshnode.review.table_files.writers import DELIMITERS, render_delimited, render_json
from meshnode.runtime import row_queries
from meshnode.runtime.runtime import Runtime
from meshnode.store.tables import pending_rows, queries
from meshnode.util.tasks import shielded
from meshnode.util.workers import Workers

CHUNK_CHARACTERS: Final = 256 * KIB
_ALL_ROWS: Final = 2**62
type _Rows = Generator[RowView]


class ExportService:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    async def export_table(
        self, table: str, file: str | Path, *, format: str | None = None, force: bool = False
    ) -> AsyncIterator[TableExport]:
        format = format or format_of(str(file))
        if format is None:
            raise UsageError(f"cannot tell the format from the name {file}: pass --format {'|'.join(EXPORT_FORMATS)}")
        await asyncio.to_thread(check_output_path, self._runtime.home, Path(file))
        output = await asyncio.to_thread(lambda: OutputFile(Path(file).absolute(), force=force))
        try:
            view = TableExport(table=table, file=str(output.path), format=format)
            # Excel needs the byte order mark to recognize UTF-8.
            async with aclosing(self._chunks(table, format, None, bom=True)) as chunks:
                async for chunk in chunks:
                    await asyncio.to_thread(output.write, chunk.text.encode())
                    if chunk.done:
                        await asyncio.to_thread(output.commit)
                    yield replace(view, done=chunk.done, rows=chunk.rows, total=chunk.total, bytes=output.size)
        finally:
            await asyncio.to_thread(output.close)

    async def export_text(
        self,
        table: str,
        *,
        format: str = "csv",
        bom: bool = True,
        where: str = "",
        params: Sequence[Value] = (),
        order_by: Sequence[str] = (),
        at_ms: int | None = None,
    ) -> AsyncIterator[ExportChunk]:
        def select() -> _Rows:
            from meshnode.review.history.bounded_query import find_pages  # slow to import
            from meshnode.review.history.queries import search_of

            search = search_of(table, where, params, order_by)._replace(hidden=False)
            return _selected_rows(find_pages(self._runtime, search, at_ms), is_past=at_ms is not None)

        selected = await asyncio.to_thread(select) if where or params or order_by or at_ms is not None else None
        async with aclosing(self._chunks(table, format, selected, bom=bom)) as chunks:
            async for chunk in chunks:
                yield chunk

    async def _chunks(
        self, table: str, format: str, selected: _Rows | None, *, bom: bool
    ) -> AsyncGenerator[ExportChunk]:
        """Yield the text of the `selected` rows, or of all rows for None, reading them on one dedicated thread."""
        if format not in EXPORT_FORMATS:
            raise UsageError(f"cannot export as {format!r}: choose one of {', '.join(EXPORT_FORMATS)}")
        await self._runtime.files.flush()  # include recent SQL writes to an adopted database
        chunks = _read_chunks(self._runtime, table, format, selected, bom=bom)
        thread = Workers("meshnode-export", 1)
        try:
            while chunk := await asyncio.wrap_future(thread.submit(next, chunks, None)):
                yield chunk
        finally:
            closed = thread.submit(chunks.close)
            thread.shutdown(wait=False)
            await shielded(asyncio.wrap_future(closed))


def _read_chunks(
    runtime: Runtime, name: str, format: str, selected: _Rows | None, *, bom: bool
) -> Generator[ExportChunk]:
    """Yield the text of the `selected` rows, or of all rows for None. `bom` adds a byte order mark to CSV and TSV."""
    with closing(runtime.storage.file.reader()) as reader, reader.snapshot() as tx:
        table = queries.Table(tx, *parse_table(name))
        view, count = row_queries.table_view(tx, table.entry, _ALL_ROWS), 0

        def counted[T](items: Iterator[T], rows_in: Callable[[T], int] = lambda _: 1) -> Iterator[T]:
            nonlocal count
            for item in items:
                count += rows_in(item)
                yield item

        rows = map(row_queries.row_view, table.rows(hidden=False)) if selected is None else selected
        # If any member has the table in an adopted file, export cells without a value as that file shows them.
        is_adopted = pending_rows.is_adopted_anywhere(tx, table.entry)
        if is_adopted:
            from meshnode.review.history.table_history import TableHistory  # slow to import
            from meshnode.review.table_files.adopted_rows import AdoptedRows

            adopted = AdoptedRows(TableHistory(tx, name, runtime.membership(tx)))
            # CSV and TSV have a cell for every column, so columns that were never written need their values too.
            rows = (adopted.with_file_values(row, every_column=format in DELIMITERS) for row in rows)
        if format in DELIMITERS:
            names = [column.name for column in (*view.key, *view.columns)]
            in_bulk = selected is None and not is_adopted
            pages = table.sql_pages(names) if in_bulk else ([_cells(table, row, names)] for row in rows)
            text = render_delimited(view, counted(pages, len), format, bom=bom)
        else:
            text = render_json(counted(rows), format)
        parts, size = [], 0
        for part in text:
            parts.append(part)
            size += len(part)
            if size >= CHUNK_CHARACTERS:
                yield ExportChunk(text="".join(parts), rows=count, total=view.rows)
                parts, size = [], 0
        yield ExportChunk(text="".join(parts), done=True, rows=count, total=count)


def _selected_rows(pages: Generator[RowPage], *, is_past: bool) -> _Rows:
    with closing(pages):
        for page in pages:
            if is_past and page.warnings:  # a file cannot show which rows are uncertain
                raise UsageError(f"cannot export these rows: {'; '.join(page.warnings)}")
            yield from page.rows


def _cells(table: queries.Table, row: RowView, names: Sequence[str]) -> Sequence[Value]:
    """Return a row's values, with the defaults of its unwritten columns if those are still unwritten.

    A cell cannot be left out of a delimited file, and null would overwrite the column's default.
    """
    values = row.key | row.columns
    stored = table.get(row.key) if any(name not in values for name in row.unmaterialized) else None
    # `row` may be from the past. SQL shows the defaults only if none of these columns has been written since.
    if stored and set(row.unmaterialized) <= set(stored.unmaterialized):
        values = table.sql_values(stored.key) | values
    return [values.get(name) for name in names]
