"""`BlockingDatabase`: the handle to an application's own file, for `BlockingNode`."""

from __future__ import annotations  # `inspect.signature` cannot resolve names imported only for type checking

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from meshnode.api.views.history import RevertReport
from meshnode.node.callbacks import ErrorCallback, Subscription
from meshnode.node.threaded import BlockingIterator, Threaded
from meshnode.tables.typed.live_query import Params
from meshnode.tables.typed.row_types import DICT, RowT
from meshnode.util.public_errors import public

if TYPE_CHECKING:  # it loads adoption
    from meshnode.node.database.database import Database


class BlockingDatabase:
    """An application's own SQLite file, for code without asyncio. See `Database` for details and errors."""

    def __init__(self, node: Threaded[Any], database: Database) -> None:
        self._node = node
        self._database = database

    @property
    def path(self) -> Path:
        """The file's absolute path."""
        return self._database.path

    @property
    def connection_class(self) -> type[sqlite3.Connection]:
        """The class of `connect`'s connections. Pass it as `factory` to an ORM that opens `path` itself."""
        return self._database.connection_class

    def connect(self) -> sqlite3.Connection:
        """Open a connection with foreign keys on and a busy timeout. Any thread may use it."""
        return self._database.connect()

    @contextmanager
    def migration(self, version: int | None = None, *, accepts: int | None = None) -> Iterator[None]:
        """Declare that the writes in a `with` block are the application's migration. Use it at every start."""
        block = self._database._migration_block(version, accepts)
        try:
            self._node.run(lambda _: block.begin())
            with block.running():
                yield
        finally:
            self._node.run(lambda _: block.end())
        block.warn()

    def changes(self) -> BlockingIterator[frozenset[str]]:
        """Iterate over the names of the tables that change from now on, once the file has the rows."""
        return self._node.follow(lambda _: self._database.changes(), endless=True)

    def on_changes(
        self, callback: Callable[[frozenset[str]], object], *, failed: ErrorCallback | None = None
    ) -> Subscription[frozenset[str]]:
        """Call `callback` with the names of the tables that have changed, once the file has the rows."""
        changes = self._database.changes()  # now, so that no write is missed while the subscription starts
        return self._node.subscribe(lambda _: changes, callback, failed)

    def moved_ids(self) -> BlockingIterator[dict[str, dict[Any, Any]]]:
        """Iterate over the ids that sync takes from rows from now on, as `{table: {old: new}}`."""
        return self._node.follow(lambda _: self._database.moved_ids(), endless=True)

    def on_moved_ids(
        self, callback: Callable[[dict[str, dict[Any, Any]]], object], *, failed: ErrorCallback | None = None
    ) -> Subscription[dict[str, dict[Any, Any]]]:
        """Call `callback` with the ids that sync has taken from rows, as `{table: {old: new}}`."""
        moved = self._database.moved_ids()  # now, so that none is missed while the subscription starts
        return self._node.subscribe(lambda _: moved, callback, failed)

    @public
    def query(self, sql: str, params: Params = (), *, row: type[RowT] = DICT) -> list[RowT]:
        """Run a SELECT on the file and return its rows."""
        return self._database._file.readers.query(sql, params, row)

    def live(self, sql: str, params: Params = (), *, row: type[RowT] = DICT) -> BlockingIterator[list[RowT]]:
        """Iterate over the results of a SELECT on the file: the current one, then a new one whenever it changes."""
        return self._node.follow(lambda _: self._database.live(sql, params, row=row), endless=True)

    def on_live(
        self,
        callback: Callable[[list[RowT]], object],
        sql: str,
        params: Params = (),
        *,
        row: type[RowT] = DICT,
        failed: ErrorCallback | None = None,
    ) -> Subscription[list[RowT]]:
        """Call `callback` with the result of a SELECT on the file, now and whenever it changes."""
        return self._node.subscribe(lambda _: self._database.live(sql, params, row=row), callback, failed)

    def save(self, table: str, row: object, *, base: object) -> None:
        """Save an editor's row in one commit, without overwriting what has changed since it read the row as `base`."""
        self._node.run(lambda _: self._database.save(table, row, base=base))

    @property
    def can_undo(self) -> bool:
        """Whether `undo` has a commit to try."""
        return self._database.can_undo

    @property
    def can_redo(self) -> bool:
        """Whether `redo` has a commit to try."""
        return self._database.can_redo

    @property
    def undo_name(self) -> str:
        """The name of the step that `undo` would try, or an empty string."""
        return self._database.undo_name

    @property
    def redo_name(self) -> str:
        """The name of the step that `redo` would try, or an empty string."""
        return self._database.redo_name

    def step(self, name: str) -> AbstractContextManager[None]:
        """Make the commits in a `with` block one named step of `undo`, on whichever connection they are made."""
        return self._database.step(name)

    def begin_step(self, name: str) -> None:
        """Make the following commits one named step, as for autosaves, until `end_step` or the next step begins."""
        self._database.begin_step(name)

    def end_step(self) -> None:
        """Let each commit be a step of its own again."""
        self._database.end_step()

    def undo(self) -> RevertReport:
        """Revert the last commit or step that is not undone yet."""
        return self._node.run(lambda _: self._database.undo())

    def redo(self) -> RevertReport:
        """Repeat the commit that was undone last."""
        return self._node.run(lambda _: self._database.redo())
