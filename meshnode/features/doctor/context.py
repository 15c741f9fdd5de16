"""The home, store and node that the checks inspect."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Protocol, TypeVar, cast

from meshnode.api.views.common import Status, TableView
from meshnode.api.views.discovery import DiscoverView
from meshnode.api.views.members import MemberView
from meshnode.api.views.replication import SyncStateView
from meshnode.errors import ConfigError, StoreError
from meshnode.home.config import Config
from meshnode.home.database_file import DatabaseFile, database_of
from meshnode.home.directory import Home

T = TypeVar("T")


class NodeQueries(Protocol):
    """The queries that checks make of a running node, or of its store if the node is stopped."""

    async def status(self) -> Status:
        """Return the node's status."""
        ...

    async def sync_state(self, peer: str | None = None) -> list[SyncStateView]:
        """Return the delivery state for each peer."""
        ...

    async def members(self) -> list[MemberView]:
        """Return the members."""
        ...

    async def tables(self) -> list[TableView]:
        """Return the registered tables."""
        ...

    async def discover(self, *, seconds: float) -> DiscoverView:
        """Return discovered devices and their dial state."""
        ...


@dataclass(frozen=True, slots=True)
class DiagnosticContext:
    """The input of every probe. `config` is the effective configuration, or the defaults if it is unreadable."""

    home: Home
    now_ms: int
    config: Config = field(default_factory=Config)
    node: NodeQueries | None = None  # None if the store cannot be opened
    file: DatabaseFile | None = None  # the file that the node has open
    settings_readable: bool = True
    running: bool = False  # `node` has a network
    unanswered: str = ""  # why the node that locks the home does not respond

    @property
    def founded(self) -> bool:
        """Whether the home contains a node that this user can see."""
        try:
            return self.home.founded
        except ConfigError:
            return False

    @property
    def require_node(self) -> NodeQueries:
        """The node to query. Raises CheckSkippedError if the store cannot be opened."""
        if self.node is None:
            raise CheckSkippedError("the database cannot be opened (see the `database` and `key` checks)")
        return self.node

    def database(self) -> DatabaseFile:
        """Return the database file. Raises IdentityError or StoreError if the key or file is unusable."""
        return database_of(self.home) if self.file is None else self.file


class CheckSkippedError(StoreError):
    """A check cannot run because of a problem that another check reports."""


class CachedQueries:
    """Runs each query once and shares its result or error among all checks."""

    def __init__(self, node: NodeQueries) -> None:
        self._node = node
        self._answers: dict[str, Any] = {}

    async def status(self) -> Status:
        """Return the node's status."""
        return await self._once("status", self._node.status)

    async def sync_state(self, peer: str | None = None) -> list[SyncStateView]:
        """Return the delivery state for each peer."""
        return await self._once("sync-state", lambda: self._node.sync_state(peer))

    async def members(self) -> list[MemberView]:
        """Return the members."""
        return await self._once("members", self._node.members)

    async def tables(self) -> list[TableView]:
        """Return the registered tables."""
        return await self._once("tables", self._node.tables)

    async def discover(self, *, seconds: float) -> DiscoverView:
        """Return discovered devices and their dial state."""
        return await self._once("discover", lambda: self._node.discover(seconds=seconds))

    async def _once(self, name: str, ask: Callable[[], Awaitable[T]]) -> T:
        if name not in self._answers:
            try:
                self._answers[name] = await ask()
            except Exception as error:
                self._answers[name] = error
        answer = self._answers[name]
        if isinstance(answer, Exception):
            raise answer
        return cast(T, answer)
