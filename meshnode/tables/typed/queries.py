"""Operations that read tables and rows. They do not load the engine or wait for the writer."""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from meshnode.api.interface import ROWS_PER_PAGE
from meshnode.api.json_values import validate_values
from meshnode.api.views.common import (
    CellView,
    ClockView,
    RowExplanation,
    RowView,
    TableDigest,
    TableView,
    Values,
    parse_table,
)
from meshnode.errors import UsageError
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.model.site import site_text
from meshnode.runtime import row_queries
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import queries, withholding

_EVENT: Final = slice(32, 64)  # of a rank
_TAKEN_OUT: Final = "the row is missing from the SQL table: another program removed it"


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
        self, table: str, *, limit: int = ROWS_PER_PAGE, after: Values | None = None, before: Values | None = None
    ) -> list[RowView]:
        schema, name = parse_table(table)
        if before is not None and after is not None:
            raise UsageError("pass either `after` or `before`, not both")
        key = after if before is None else before
        beyond = None if key is None else validate_values(key)
        return await self._runtime.storage.read(
            lambda tx: row_queries.row_page(tx, schema, name, limit, beyond, backward=before is not None)
        )

    async def digest(self, table: str | None = None) -> list[TableDigest]:

        def read(tx: Tx) -> list[TableDigest]:
            names = row_queries.table_names(tx) if table is None else [parse_table(table)]
            return [row_queries.table_digest(tx, schema, name) for schema, name in names]

        return await self._runtime.storage.read(read)


def explain_row(tx: Tx, schema: str, name: str, key: Values) -> RowExplanation | None:
    """Explain a live, deleted or withheld row. Return None if the key is unknown."""
    table = queries.Table(tx, schema, name)
    stored = table.find(key)
    if stored is None:
        return None
    state, row, horizon = stored.state, stored.row, table.entry.horizon
    # A row that is not in its table may still have its values in the log.
    values = row.columns if row is not None else table.recalled(state)
    return RowExplanation(
        table=table.entry.text,
        key=key,
        exists=row is not None,
        withheld=state.exists and stored.reason is not None,
        # A row that is live in its merge state, not withheld and yet missing was removed by plain SQL.
        reason=withholding.describe(stored.reason) or (_TAKEN_OUT if state.exists and row is None else ""),
        existence=_clock(state.upsert or state.tombstone),
        tombstone=_clock(state.tombstone),
        # The horizon is zero unless the table's history has been cut.
        horizon=(horizon.physical, horizon.logical) if any(horizon) else None,
        columns=[
            _cell(column, state.columns.get(column), state.tombstone, values) for column in table.destination.columns
        ],
    )


def _cell(name: str, rank: Rank | None, tombstone: Rank | None, values: Mapping[str, Any]) -> CellView:
    """Classify a cell as written, cleared by a delete, or unmaterialized (protocol §5)."""
    if rank is not None:
        return CellView(name=name, state="written", value=values.get(name, msgspec.UNSET), clock=_clock(rank))
    if tombstone is not None:
        return CellView(name=name, state="cleared", value=None, clock=_clock(tombstone))
    return CellView(name=name, state="unmaterialized")


def _clock(rank: Rank | None) -> ClockView | None:
    if rank is None:
        return None
    return ClockView(site=site_text(rank[SITE_OF_RANK]), hlc=hlc_of_rank(rank)[:], event=rank[_EVENT].hex())
