"""A real node on loopback, and independent peers that join its mesh."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from meshnode import Config, Node
from support.foreign_bytes import Site
from support.foreign_pairing import pair
from support.foreign_peer import Foreigner
from support.ports import free_port
from support.seeded import random_bytes

INVITE_MS = 600_000


@dataclass
class Here:
    """The node under test."""

    node: Node
    home: Path
    port: int

    def recovery(self) -> Site:
        """Load the recovery key from the node's home."""
        return Site.from_cose_key((self.home / "recovery.key").read_bytes())

    async def member(self, name: str = "foreigner", site: Site | None = None) -> Foreigner:
        """Pair an independent peer with the node and return it."""
        peer = Foreigner(site or Site(random_bytes(32)), name)
        await pair(peer, self.port, (await self.node.invite(INVITE_MS)).invite)
        return peer

    async def put(self, key: str, title: str = "text", table: str = "notes") -> None:
        """Write a row on the node."""
        await self.node.put(table, {"id": key}, {"title": title})

    async def title(self, key: str, table: str = "notes") -> Any:
        """Return the row's title on the node, or None if the row does not exist."""
        row = await self.node.get(table, {"id": key})
        return None if row is None else row.columns.get("title")

    async def noticed(self, kind: str) -> int:
        """Return how many times the node recorded a notice of this kind."""
        return sum(notice.count for notice in (await self.node.status()).notices if notice.kind == kind)


@asynccontextmanager
async def running(home: Path, *tables: str, **config: Any) -> AsyncIterator[Here]:
    """Run a node with `notes` and the given tables, each with the columns `id` and `title`."""
    port = free_port()
    settings = Config(name="node", listen="127.0.0.1", port=port, mdns_enabled=False, **config)
    async with Node(home, config=settings) as node:
        for table in ("notes", *tables):
            await node.add_table(table, {"id": "TEXT"}, {"title": "TEXT"})
        yield Here(node, home, port)
