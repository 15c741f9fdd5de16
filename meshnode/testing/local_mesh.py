"""`LocalMesh`: paired nodes on the test's event loop."""

from collections.abc import Awaitable, Callable, Iterator
from typing import Self, Unpack

from meshnode.node.node import Node
from meshnode.node.open_options import Settings
from meshnode.testing.cluster import TIMEOUT_S, Cluster


class LocalMesh:
    """Paired nodes in temporary homes: `async with LocalMesh("desk", "lap") as mesh: desk, lap = mesh`.

    There is one node per name, or two without names. The first is the authority. They use real SQLite and QUIC, on
    loopback and without mDNS. `settings` apply to all nodes. Leaving the block closes them and deletes their homes.
    """

    def __init__(self, *names: str, **settings: Unpack[Settings]) -> None:
        self._cluster = Cluster(_CurrentLoop(), names, settings)

    async def __aenter__(self) -> Self:
        await self._cluster.open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._cluster.close()

    def __iter__(self) -> Iterator[Node]:
        return iter(self._cluster.nodes)

    async def add(self, name: str, *, paired: bool = True) -> Node:
        """Start another node, which the first one invites. With `paired=False`, it creates its own mesh instead."""
        return await self._cluster.add(name, paired=paired)

    async def restart(self, node: Node) -> Node:
        """Close a node and return a new one on the same home and the same side of any partition."""
        return await self._cluster.restart(node)

    async def partition(self, *nodes: Node) -> None:
        """Cut these nodes off from all others; they still reach each other. Without arguments, isolate every node."""
        await self._cluster.partition(nodes)

    async def heal(self) -> None:
        """End all partitions. Use `wait_synced` to wait for the nodes to catch up."""
        await self._cluster.heal()

    async def wait_synced(self, *, timeout_s: float = TIMEOUT_S) -> None:
        """Wait until all paired nodes that no partition separates are in sync. Raises BehindError on timeout."""
        await self._cluster.wait_synced(timeout_s)


class _CurrentLoop:
    async def start(self, node: Node) -> Node:
        return await node.__aenter__()

    async def call[T](self, node: Node, operation: Callable[[Node], Awaitable[T]]) -> T:
        return await operation(node)

    async def stop(self, node: Node) -> None:
        await node.close()
