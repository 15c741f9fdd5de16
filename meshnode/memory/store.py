"""`MemoryStore`: reading and writing snapshots through a node."""

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any, Final, Self

from meshnode import ForgetReport, Node, NotFoundError, UsageError
from meshnode.memory import local_tables
from meshnode.memory.rows import (
    GROUND_TRUTHS,
    KEY,
    MEMORIES,
    ORIGIN,
    TABLES,
    SnapshotTable,
    table_of,
    with_namespaced_sources,
)
from meshnode.memory.snapshots import GroundTruth, Memory, Snapshot, Tier

_PAGE_ROWS: Final = 256


@dataclass(frozen=True)
class Stored[S: Snapshot]:
    """One origin's version of some content, as this device stores it."""

    local_id: int  # meaningful only on this device, where it never changes
    origin: str  # the id of the site that signed it
    snapshot: S


@dataclass(frozen=True)
class Evidence:
    """A memory that a ground truth cites."""

    content_id: str
    memory: Stored[Memory] | None  # None while it is unresolved


@dataclass(frozen=True)
class Rejected:
    """A row that is not a valid snapshot, and that reads therefore omit."""

    content_id: str
    origin: str
    reason: str


class MemoryStore:
    """The memories and ground truths of a mesh: `store = await MemoryStore.open(node)`.

    A device writes only its own version of each content, and reads the versions of all origins. Methods raise
    UsageError for a malformed content ID.
    """

    def __init__(self, node: Node, origin: str) -> None:
        self.node = node
        self.origin = origin
        self._writing = asyncio.Lock()

    @classmethod
    async def open(cls, node: Node, *, table_class: str | None = None) -> Self:
        """Create the tables if necessary. With `table_class` `raw` or `private`, the node's policy limits them."""
        for table in TABLES:
            await node.add_table(table.name, KEY, table.columns, table_class=table_class)
        await asyncio.to_thread(local_tables.install, node.home)  # the unsynced tables that assign local IDs
        return cls(node, (await node.status()).site)

    async def put(self, *snapshots: Snapshot) -> None:
        """Publish these snapshots atomically as this device's versions. Raises RowError for an invalid field."""
        async with self._writing:
            await self._put(snapshots)

    async def move(self, content_id: str, tier: Tier | str) -> Memory:
        """Move this device's version of a memory to a tier, on every device. Raises NotFoundError if it has none."""
        async with self._writing:
            memory = replace(await self._own_memory(content_id), tier=_tier(tier))
            await self._put([memory])
            return memory

    async def touch(self, content_id: str) -> Memory:
        """Count an access to this device's version of a memory. Raises NotFoundError if it has none."""
        async with self._writing:
            memory = await self._own_memory(content_id)
            memory = replace(memory, last_access_timestamp=datetime.now(UTC), access_count=memory.access_count + 1)
            await self._put([memory])
            return memory

    async def delete(self, content_id: str) -> None:
        """Delete this device's version on every device. Raises NotFoundError if it has none."""
        async with self._writing:
            await self.node.remove(table_of(content_id).name, self._own_key(content_id))

    async def forget(self, content_id: str, *, undo: bool = False) -> ForgetReport:
        """Erase every origin's version from this device's files, and discard any that arrive, as `Node.forget` does."""
        return await self.node.forget(table_of(content_id).name, {"content_id": content_id}, undo=undo)

    async def versions(self, content_id: str) -> list[Stored[Any]]:
        """Return each origin's version of a memory or ground truth, in order of local ID."""
        return [each async for each in self._read(table_of(content_id), content_id=content_id)]

    async def get(self, content_id: str, origin: str | None = None) -> Stored[Any] | None:
        """Return the version of the site `origin`, or else the one that all origins agree on or the operator chose.

        Return None if there is no such version, which includes content with an unresolved conflict.
        """
        found = await self.versions(content_id)
        if origin is not None or len(found) < 2:
            return next((each for each in found if origin in (None, each.origin)), None)
        views = await self.node.versions(table_of(content_id).name, {"content_id": content_id})
        preferred = {view.origin for view in views if view.preferred}
        return next((each for each in found if each.origin in preferred), None)

    def memories(self, tier: Tier | str | None = None) -> AsyncIterator[Stored[Memory]]:
        """Yield every origin's memories, or those in one tier, in order of local ID."""
        return self._read(MEMORIES, tiers=list(Tier) if tier is None else [_tier(tier)])

    def ground_truths(self) -> AsyncIterator[Stored[GroundTruth]]:
        """Yield every origin's ground truths, in order of local ID."""
        return self._read(GROUND_TRUTHS)

    async def evidence(self, truth: Stored[GroundTruth]) -> list[Evidence]:
        """Resolve the memories that a ground truth cites, in its order, as far as they have arrived.

        Each is the version of the ground truth's own origin if there is one, and otherwise the result of `get`.
        """
        return [
            Evidence(each, await self.get(each, truth.origin) or await self.get(each))
            for each in truth.snapshot.evidence
        ]

    async def rejected(self) -> list[Rejected]:
        """Return the rows that reads omit, such as one whose text does not match its content ID. Reads every row."""
        found = []
        for table in TABLES:
            async for row in self.node.table(table.name).rows():
                try:
                    table.decode(row["content_id"], row)
                except ValueError as error:
                    found.append(Rejected(row["content_id"], row[ORIGIN], str(error)))
        return found

    async def _put(self, snapshots: Sequence[Snapshot]) -> None:
        async with self.node.transaction() as rows:
            for snapshot in snapshots:
                if not isinstance(snapshot, Snapshot):
                    raise UsageError(f"put() takes Memory and GroundTruth objects, not {type(snapshot).__name__}")
                table = table_of(snapshot.content_id)
                # Every event carries all columns, so no order of arrival can mix two snapshots.
                rows.put(table.name, self._own_key(snapshot.content_id), table.encode(snapshot))

    def _own_key(self, content_id: str) -> dict[str, str]:
        return {"content_id": content_id, ORIGIN: self.origin}

    async def _own_memory(self, content_id: str) -> Memory:
        found = await self.get(content_id, self.origin)
        if found is None or not isinstance(found.snapshot, Memory):
            raise NotFoundError(f"this device has no memory {content_id:.80}: put() a version of its own first")
        return found.snapshot

    async def _read[S: Snapshot](
        self, table: SnapshotTable[S], *, tiers: Sequence[Tier] = tuple(Tier), content_id: str | None = None
    ) -> AsyncIterator[Stored[S]]:
        """Yield the valid snapshots in order of local ID, reading them in pages. `tiers` applies only to memories."""
        source = local_tables.select_memories(*tiers) if table is MEMORIES else local_tables.select_ground_truths()
        # The unary + makes SQLite search by content ID rather than by the range of local IDs.
        condition = "id > :after" if content_id is None else "+id > :after AND content_id = :content_id"
        sql = f"SELECT * FROM ({source}) WHERE {condition} ORDER BY id LIMIT {_PAGE_ROWS}"  # noqa: S608
        params: dict[str, Any] = {"after": 0, "content_id": content_id}
        while True:
            rows = await self.node.query(sql, params)
            for stored in filter(None, (self._stored(table, row) for row in rows)):
                yield stored
            if len(rows) < _PAGE_ROWS:
                return
            params["after"] = rows[-1]["id"]

    def _stored[S: Snapshot](self, table: SnapshotTable[S], row: Mapping[str, Any]) -> Stored[S] | None:
        try:
            snapshot: Any = table.decode(row["content_id"], row)
        except ValueError:
            return None  # `rejected` lists it
        if isinstance(snapshot, GroundTruth) and row["origin"] != self.origin:
            snapshot = with_namespaced_sources(snapshot, row["origin"])
        return Stored(row["id"], row["origin"], snapshot)


def _tier(name: Tier | str) -> Tier:
    try:
        return Tier(name)
    except ValueError:
        raise UsageError(f"unknown tier {name!r:.40}: choose from {', '.join(Tier)}") from None
