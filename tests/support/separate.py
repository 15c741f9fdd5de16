"""Nodes that each start in a mesh of their own, for tests that pair them later."""

from pathlib import Path
from typing import Any

from meshnode import Node
from meshnode.api.interface import Operations
from meshnode.home.directory import Home
from support.blobs import later_than
from support.nodes import PATIENCE_S, TABLE, free_port


def separate(home: Path | Home, **options: Any) -> Node:
    """Return a node on loopback that is named after its folder."""
    name = (home.path if isinstance(home, Home) else home).name
    return Node.open(home, name=name, listen="127.0.0.1", port=free_port(), mdns_enabled=False, **options)


async def write(node: Operations, **titles: str) -> None:
    """Write one note per keyword, creating the table if necessary."""
    await node.add_table(TABLE, {"id": "TEXT"}, {"title": "TEXT", "body": "TEXT"})
    for key, title in titles.items():
        # Writes within one millisecond would pass for one transaction, and their conflicts would share a card.
        await later_than(await node.put(TABLE, {"id": key}, {"title": title}))


async def titles(node: Operations, table: str = TABLE) -> dict[Any, Any]:
    """Return the title of each row by id."""
    return {row.key["id"]: row.columns.get("title") for row in await node.rows(table)}


async def invite(node: Node) -> str:
    """Return the text of a new invite."""
    return (await node.invite()).invite


async def synced(*nodes: Node) -> None:
    """Wait until the nodes are in sync, and check their databases."""
    for node in nodes:
        await node.wait_synced(timeout_s=PATIENCE_S)
    for node in nodes:
        assert (await node.check()).differences == []
