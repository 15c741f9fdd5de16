"""Operations that export a table. Each reads one snapshot, on its own thread and connection."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Generator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, closing
from pathlib import Path
from typing import Final, TypeAlias

from msgspec.structs import replace

from meshnode.api.views.common import RowView, Value, Values, parse_table
from meshnode.api.views.history import RowPage
from meshnode.api.views.table_files import ExportChunk, TableExport
from meshnode.errors import UsageError
from meshnode.features.history.queries import find_pages, search_of
from meshnode.features.table_files.formats import EXPORT_FORMATS, format_of
from meshnode.features.table_files.writers import DELIMITERS, check_format, render
from meshnode.home.database_file import DatabaseFile
from meshnode.home.output_file import OutputFile, check_output_path
from meshnode.limits import KIB
from meshnode.runtime import row_queries
from meshnode.runtime.runtime import Runtime
from meshnode.store.tables import queries
from meshnode.util.tasks import shielded

CHUNK_CHARACTERS: Final = 256 * KIB
_ALL_ROWS: Final = 2**62
_Pages: TypeAlias = Generator[RowPage]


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
            async with aclosing(self._chunks(table, format, None, bom=True)) as chunks:
                async for chunk in chunks:
                    await asyncio.to_thread(output.write, chunk.text.encode())
                    if chunk.done:
                        await asyncio.to_thread(output.commit)
                    yield replace(view, done=chunk.done, rows=chunk.rows, total=chunk.total, bytes=output.size)
        finally:
            await asyncio.to_thread(output.close)

    def export_text(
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
        async def stream() -> AsyncIterator[ExportChunk]:
            selected = None
            if where or params or order_by or at_ms is not None:
                selected = find_pages(self._runtime, search_of(table, where, params, order_by), at_ms)
            async with aclosing(self._chunks(table, format, selected, bom=bom)) as chunks:
                async for chunk in chunks:
                    yield chunk

        return stream()

    async def _chunks(
        self, table: str, format: str, selected: _Pages | None, *, bom: bool
    ) -> AsyncGenerator[ExportChunk]:
        check_format(format)
        await self._runtime.files.flush()  # include recent SQL writes to an adopted database
        chunks = _read_chunks(self._runtime.storage.file, table, format, selected, bom=bom)
        thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="meshnode-export")
        try:
            while chunk := await asyncio.wrap_future(thread.submit(next, chunks, None)):
                yield chunk
        finally:
            closed = thread.submit(chunks.close)
            thread.shutdown(wait=False)
            await shielded(asyncio.wrap_future(closed))


def _read_chunks(
    file: DatabaseFile, name: str, format: str, selected: _Pages | None, *, bom: bool
) -> Generator[ExportChunk]:
    with closing(file.reader()) as reader, reader.snapshot() as tx:
        table = queries.Table(tx, *parse_table(name))
        view, count = row_queries.table_view(tx, table.entry, _ALL_ROWS), 0

        def rows() -> Iterator[RowView]:
            nonlocal count
            for row, key in _all_rows(table) if selected is None else _selected_rows(table, selected):
                count += 1
                # A cell cannot be left out of a delimited file, and null would overwrite the column's default.
                if row.unmaterialized and key is not None and format in DELIMITERS:
                    yield replace(row, columns=table.sql_values(key) | row.columns)
                else:
                    yield row

        parts, size = [], 0
        for part in render(view, rows(), format, bom=bom):
            parts.append(part)
            size += len(part)
            if size >= CHUNK_CHARACTERS:
                yield ExportChunk(text="".join(parts), rows=count, total=view.rows)
                parts, size = [], 0
        yield ExportChunk(text="".join(parts), done=True, rows=count, total=count)


def _all_rows(table: queries.Table) -> Iterator[tuple[RowView, Values | None]]:
    """Yield each row with its stored key."""
    return ((row_queries.row_view(row), row.key) for row in table.rows())


def _selected_rows(table: queries.Table, pages: _Pages) -> Iterator[tuple[RowView, Values | None]]:
    """Yield each row, with its stored key if its unwritten columns are still unwritten."""
    with closing(pages):
        for page in pages:
            if page.warnings:  # a file cannot show which rows are uncertain
                raise UsageError(f"cannot export these rows: {'; '.join(page.warnings)}")
            for row in page.rows:
                stored = table.get(row.key) if row.unmaterialized else None
                yield row, stored.key if stored and set(row.unmaterialized) <= set(stored.unmaterialized) else None
