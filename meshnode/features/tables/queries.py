"""Operations that read tables and rows. They do not load the engine or wait for the writer."""

from __future__ import annotations

from meshnode.api.interface import ROWS_PER_PAGE
from meshnode.api.json_values import validate_values
from meshnode.api.views.common import RowExplanation, RowView, TableDigest, TableView, Values, parse_table
from meshnode.errors import UsageError
from meshnode.features.tables.explain import explain_row
from meshnode.runtime import row_queries
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx


class TableQueries:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    async def tables(self) -> list[TableView]:
        return await self._runtime.storage.read(row_queries.table_views)

    async def get(self, table: str, key: Values) -> RowView | None:
        schema, name = parse_table(table)
        return await self._runtime.storage.read(lambda tx: row_queries.one_row(tx, schema, name, validate_values(key)))

    async def explain(self, table: str, key: Values) -> RowExplanation | None:
        schema, name = parse_table(table)
        return await self._runtime.storage.read(lambda tx: explain_row(tx, schema, name, validate_values(key)))

    async def rows(
        self,
        table: str,
        *,
        limit: int = ROWS_PER_PAGE,
        after: Values | None = None,
        before: Values | None = None,
    ) -> list[RowView]:
        schema, name = parse_table(table)
        if before is not None:
            if after is not None:
                raise UsageError("pass either `after` or `before`, not both")
            below = validate_values(before)
            return await self._runtime.storage.read(
                lambda tx: row_queries.row_page_back(tx, schema, name, limit, below)
            )
        beyond = None if after is None else validate_values(after)
        return await self._runtime.storage.read(lambda tx: row_queries.row_page(tx, schema, name, limit, beyond))

    async def digest(self, table: str | None = None) -> list[TableDigest]:

        def read(tx: Tx) -> list[TableDigest]:
            names = row_queries.table_names(tx) if table is None else [parse_table(table)]
            return [row_queries.table_digest(tx, schema, name) for schema, name in names]

        return await self._runtime.storage.read(read)
