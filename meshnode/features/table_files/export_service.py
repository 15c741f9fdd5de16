"""Operations that export a table. Each reads one snapshot, on its own thread and connection."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, closing
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from meshnode.api.views.common import RowView, parse_table
from meshnode.api.views.table_files import ExportChunk, TableExport
from meshnode.errors import UsageError
from meshnode.features.table_files.formats import EXPORT_FORMATS, format_of
from meshnode.features.table_files.writers import DELIMITERS, check_format, render
from meshnode.home.database_file import DatabaseFile
from meshnode.home.output_file import OutputFile, check_output_path
from meshnode.limits import KIB
from meshnode.runtime import row_queries
from meshnode.runtime.runtime import Runtime
from meshnode.store.tables import queries

CHUNK_CHARACTERS: Final = 256 * KIB
_ALL_ROWS: Final = 2**62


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
            async with aclosing(self._chunks(table, format, bom=True)) as chunks:
                async for chunk in chunks:
                    await asyncio.to_thread(output.write, chunk.text.encode())
                    if chunk.done:
                        await asyncio.to_thread(output.commit)
                    yield replace(view, done=chunk.done, rows=chunk.rows, total=chunk.total, bytes=output.size)
        finally:
            await asyncio.to_thread(output.close)

    def export_text(self, table: str, *, format: str = "csv", bom: bool = True) -> AsyncIterator[ExportChunk]:
        return self._chunks(table, format, bom=bom)

    async def _chunks(self, table: str, format: str, *, bom: bool) -> AsyncGenerator[ExportChunk]:
        check_format(format)
        await self._runtime.files.flush()  # include recent SQL writes to an adopted database
        chunks = _read_chunks(self._runtime.storage.file, table, format, bom=bom)
        thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="meshnode-export")
        try:
            while chunk := await asyncio.wrap_future(thread.submit(next, chunks, None)):
                yield chunk
        finally:
            closed = thread.submit(chunks.close)
            thread.shutdown(wait=False)
            await asyncio.shield(asyncio.wrap_future(closed))


def _read_chunks(file: DatabaseFile, name: str, format: str, *, bom: bool) -> Generator[ExportChunk, None, None]:
    with closing(file.reader()) as reader, reader.snapshot() as tx:
        table = queries.Table(tx, *parse_table(name))
        view, count = row_queries.table_view(tx, table.entry, _ALL_ROWS), 0

        def rows() -> Iterator[RowView]:
            nonlocal count
            for row in table.rows():
                count += 1
                shown = row_queries.row_view(row)
                # A cell cannot be left out of a delimited file, and null would overwrite the column's default.
                if shown.unmaterialized and format in DELIMITERS:
                    shown = replace(shown, columns=table.sql_values(row.key))
                yield shown

        parts, size = [], 0
        for part in render(view, rows(), format, bom=bom):
            parts.append(part)
            size += len(part)
            if size >= CHUNK_CHARACTERS:
                yield ExportChunk(text="".join(parts), rows=count, total=view.rows)
                parts, size = [], 0
        yield ExportChunk(text="".join(parts), done=True, rows=count, total=count)
