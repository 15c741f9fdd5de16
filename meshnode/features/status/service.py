"""What a node tells from its store: itself, its mesh, its rows and what changes, how far delivery is."""

from __future__ import annotations

from collections.abc import Mapping

from meshnode.api.interface import ROWS_PER_PAGE
from meshnode.api.json_values import validate_values
from meshnode.api.views.common import (
    CheckReport,
    PeerView,
    RowExplanation,
    RowView,
    Status,
    TableDigest,
    TableView,
    Values,
    parse_table,
)
from meshnode.api.views.metrics import MetricView
from meshnode.api.views.replication import FrontierView, SyncStateView
from meshnode.errors import UsageError
from meshnode.features.replication import sync_status
from meshnode.features.replication.peer_status import PeerState, peer_views
from meshnode.features.status.metrics import collect_metrics, read_stored_metrics
from meshnode.features.status.overview import read_status
from meshnode.features.tables.change_feed import ChangeFeed
from meshnode.features.tables.explain import explain_row
from meshnode.runtime import row_queries
from meshnode.runtime.base import NodeBase
from meshnode.runtime.storage import wall_ms
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx


class StatusQueries(NodeBase, ChangeFeed):
    """The operations that only read; nothing of them waits for the writer."""

    async def status(self) -> Status:
        """How the node is; `running` is false here."""
        heard = self._heard()  # of the event loop: what is read runs on another thread
        return await self.storage.read(lambda tx: self._status(tx, heard))

    async def metrics(self) -> list[MetricView]:
        """What the store says; a node that runs has more."""
        heard = self._heard()  # of the event loop
        return collect_metrics(
            await self.storage.read(lambda tx: read_stored_metrics(self._mesh(tx, heard))), self.home.database_path
        )

    async def peers(self) -> list[PeerView]:
        """The other members."""
        heard = self._heard()
        return await self.storage.read(lambda tx: peer_views(self._mesh(tx, heard)))

    async def tables(self) -> list[TableView]:
        """The registered tables, by name."""
        return await self.storage.read(row_queries.table_views)

    async def get(self, table: str, key: Values) -> RowView | None:
        """One live row."""
        schema, name = parse_table(table)
        return await self.storage.read(lambda tx: row_queries.one_row(tx, schema, name, validate_values(key)))

    async def explain(self, table: str, key: Values) -> RowExplanation | None:
        """Why one row is as it is."""
        schema, name = parse_table(table)
        return await self.storage.read(lambda tx: explain_row(tx, schema, name, validate_values(key)))

    async def rows(
        self,
        table: str,
        *,
        limit: int = ROWS_PER_PAGE,
        after: Values | None = None,
        before: Values | None = None,
    ) -> list[RowView]:
        """Live rows in key-bytes order."""
        schema, name = parse_table(table)
        if before is not None:
            if after is not None:
                raise UsageError("rows are read beyond a key or below one, not both")
            below = validate_values(before)
            return await self.storage.read(lambda tx: row_queries.row_page_back(tx, schema, name, limit, below))
        beyond = None if after is None else validate_values(after)
        return await self.storage.read(lambda tx: row_queries.row_page(tx, schema, name, limit, beyond))

    async def digest(self, table: str | None = None) -> list[TableDigest]:
        """The digest of one table, or of every one."""

        def read(tx: Tx) -> list[TableDigest]:
            names = row_queries.table_names(tx) if table is None else [parse_table(table)]
            return [row_queries.table_digest(tx, schema, name) for schema, name in names]

        return await self.storage.read(read)

    async def check(self, *, repair: bool = False) -> CheckReport:
        """Everything recomputed from the log, on a connection of its own: other reads go on meanwhile."""
        if repair:
            raise UsageError("the node was opened for reading only")
        from meshnode.features.integrity.service import check_report  # of no use to most verbs

        return await self.storage.read_isolated(
            lambda tx: check_report(tx, self.storage.file.sqlite, self._membership(tx))
        )

    async def sync_state(self, peer: str | None = None) -> list[SyncStateView]:
        """Both streams to each other member, or to one."""
        heard = self._heard()  # of the event loop
        return await self.storage.read(lambda tx: sync_status.sync_states(tx, self._others(tx, peer), heard, wall_ms()))

    async def frontier(self, peer: str | None = None) -> list[FrontierView]:
        """The causal frontier, or one member's slot."""

        def read(tx: Tx) -> list[FrontierView]:
            own, wanted = meta.read_bytes(tx, meta.SITE), None if peer is None else self._others(tx, peer)
            return sync_status.frontier_views(tx, self._membership(tx), own, wanted)

        return await self.storage.read(read)

    # --- the rest

    def _status(self, tx: Tx, heard: Mapping[bytes, PeerState]) -> Status:
        return read_status(
            self._mesh(tx, heard), self.home, self._incarnation(), encrypted=self.storage.file.key is not None
        )
