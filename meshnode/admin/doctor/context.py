"""What every check uses: the home, store and node that it inspects, and constructors of its findings."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, cast

from meshnode.api.interface import Operations
from meshnode.api.views.common import Status, TableView
from meshnode.api.views.discovery import DiscoverView
from meshnode.api.views.doctor import FAIL, PASS, WARN, FindingView
from meshnode.errors import ConfigError, StoreError
from meshnode.home.config import Config
from meshnode.home.database_file import DatabaseFile, database_of
from meshnode.home.directory import Home
from meshnode.model.problems import Remedy


@dataclass(frozen=True, slots=True)
class DiagnosticContext:
    """The input of every check. `config` is the effective configuration, or the defaults if it is unreadable."""

    home: Home
    now_ms: int
    config: Config = field(default_factory=Config)
    node: Operations | None = None  # None if the store cannot be opened
    file: DatabaseFile | None = None  # the file that the node has open
    settings_readable: bool = True
    running: bool = False  # `node` has a network
    unanswered: str = ""  # why the node that locks the home does not respond
    _answers: dict[str, Any] = field(default_factory=dict, init=False)

    @property
    def founded(self) -> bool:
        """Whether the home contains a node that this user can see."""
        try:
            return self.home.founded
        except ConfigError:
            return False

    @property
    def require_node(self) -> Operations:
        """The node to query. Raises CheckSkippedError if the store cannot be opened."""
        if self.node is None:
            raise CheckSkippedError("the database cannot be opened (see the database and key checks)")
        return self.node

    def database(self) -> DatabaseFile:
        """Return the database file. Raises IdentityError or StoreError if the key or file is unusable."""
        return database_of(self.home) if self.file is None else self.file

    async def status(self) -> Status:
        return await self._once("status", self.require_node.status)

    async def tables(self) -> list[TableView]:
        return await self._once("tables", self.require_node.tables)

    async def discovery(self) -> DiscoverView:
        return await self._once("discovery", partial(self.require_node.discover, seconds=0))

    async def _once[T](self, name: str, query: Callable[[], Awaitable[T]]) -> T:
        """Run a query once, and share its result or error among all checks."""
        if name not in self._answers:
            try:
                self._answers[name] = await query()
            except Exception as error:
                self._answers[name] = error
        answer = self._answers[name]
        if isinstance(answer, Exception):
            raise answer
        return cast(T, answer)


class CheckSkippedError(StoreError):
    """A check cannot run because of a problem that another check reports."""


def passed(check: str, found: str) -> list[FindingView]:
    return [FindingView(check=check, verdict=PASS, found=_line(found))]


def _finding(verdict: str, check: str, found: str, advice: str, remedy: Remedy | None = None) -> FindingView:
    todo = _line(": ".join(str(part) for part in (advice, remedy) if part))
    return FindingView(check=check, verdict=verdict, found=_line(found), todo=todo, advice=_line(advice), remedy=remedy)


warned, failed = partial(_finding, WARN), partial(_finding, FAIL)


def or_passed(check: str, findings: Iterable[FindingView], summary: str) -> list[FindingView]:
    return list(findings) or passed(check, summary)


def _line(text: str) -> str:
    return " ".join(text.split())
