"""One run of `Database.migration`: hand the file to the application, and take it back."""

import sqlite3
import warnings
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from typing import Final

from meshnode.api.views.table_warnings import SyncWarning, TableWarning
from meshnode.app_files.adoption.embedding import Follower, blocks, empty_file, findings
from meshnode.app_files.sqlite import app_file
from meshnode.errors import MeshError, UsageError
from meshnode.model.collations import define_collations
from meshnode.model.schema_records import MAX_REVISION
from meshnode.node.database.own_file import OwnFile
from meshnode.store.sqlite.database import BUSY_MS
from meshnode.store.tables.adopted_files import FileOptions
from meshnode.util.public_errors import public

DANGLING: Final = "dangling-references"
"""The notice kind for rows that a migration has left without their parent."""

_CALLER: Final = 4  # the stack level of the application's `with` statement


class MigrationBlock:
    """The coroutines run on the node's loop, and the rest on the application's thread, which owns the connections."""

    def __init__(self, file: OwnFile, version: int | None, accepts: int | None) -> None:
        if version is not None and (type(version) is not int or not 0 <= version <= MAX_REVISION):
            raise UsageError(f"`version` must be an integer from 0 to {MAX_REVISION}, got {version!r}")
        if accepts is not None and (version is None or type(accepts) is not int or not 0 <= accepts <= version):
            raise UsageError(f"`accepts` needs a `version`, and must be an integer from 0 to that, got {accepts!r}")
        if file.connections_in_transaction():
            raise UsageError("a migration cannot start while a transaction is open: commit it or roll it back first")
        self._file = file
        self._version, self._accepts = version, accepts
        self._completed = False
        self._dangling: list[blocks.Dangling] = []
        self._misspelled: list[TableWarning] = []
        self._profile_mistake = ""

    @public
    async def begin(self) -> None:
        """Sign the earlier edits, and stop the file's rounds. Call `end` even if this raises."""
        file = self._file
        file.refuse_ended()
        with self._postpone_bulk_work_if_current():
            if follower := file.follower:  # a released file has none
                await follower.sign_writes()
            if file.shared.block is not None:
                raise UsageError(f"{file.path} is being migrated already: migrations cannot be nested")
            file.shared.block = self
            if follower := file.follower:
                file.begun = await _in_file(follower, partial(blocks.begin, version=self._version))

    def _postpone_bulk_work_if_current(self) -> AbstractContextManager[None]:
        """Leave bulk work for later if the file has this version already, as at nearly every start."""
        follower = self._file.follower
        record = follower.copy.session.record if follower else None
        is_current = self._version is not None and record is not None and record.version == self._version
        return follower.postpone_bulk_work() if follower and is_current else nullcontext()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the application's migration. What it leaves uncommitted is rolled back, or it would pass for an edit."""
        try:
            yield
            if self._file.connections_in_transaction():
                raise UsageError("the migration left a transaction open, which was rolled back: commit in the block")
            self._completed = True
        finally:
            for connection in self._file.connections_in_transaction():
                with suppress(sqlite3.Error):  # it belongs to another thread
                    connection.rollback()

    @public
    async def end(self) -> None:
        """Resume the rounds, which sign a completed migration, and pause the file after a failed one."""
        if self._file.shared.block is not self:  # it has not begun
            return
        try:
            await self._end()
        except MeshError:
            if self._completed:  # otherwise the application's own error matters, and the next round ends the block
                raise

    def warn(self) -> None:
        """Tell the application about the references that its migration has broken, and about misspelled names."""
        for each in self._dangling:
            warnings.warn(each.text, SyncWarning, stacklevel=_CALLER)
        for name in self._misspelled:
            warnings.warn(name.text, SyncWarning, stacklevel=_CALLER)
        if self._profile_mistake:
            warnings.warn(self._profile_mistake, SyncWarning, stacklevel=_CALLER)

    async def _end(self) -> None:
        file = self._file
        try:
            file.refuse_ended()
            if (follower := file.follower) is None or file.begun is None:
                return
            end = partial(blocks.end, completed=self._completed, begun=file.begun, accepts=self._accepts)
            self._dangling = await _in_file(follower, end)
        finally:
            file.begun = None
            file.shared.block = None
        with self._postpone_bulk_work_if_current():
            await follower.sign_writes()
        if follower.copy.session.finished_migration:  # the block has changed the file after all
            await follower.sign_writes()
        with follower.postpone_bulk_work():
            self._misspelled = findings.table_warnings(file.path, await _in_file(follower, findings.misspellings))
            self._profile_mistake = await _in_file(follower, findings.profile_mistake)
        for each in self._dangling:
            await self._record_notice(each)

    async def _record_notice(self, dangling: blocks.Dangling) -> None:
        await self._file.storage.transact(
            lambda context, tx: context.record_notice(tx, DANGLING, None, dangling.text, table=dangling.table)
        )


async def _in_file[T](follower: Follower, work: Callable[[sqlite3.Connection, FileOptions], T]) -> T:
    """Run blocking work on the file, once its current round is over."""

    def run() -> T:
        session = follower.copy.session
        with app_file.open_file(follower.path, BUSY_MS / 1000) as file, empty_file.or_substitute(session, file) as db:
            empty_file.end(session, db)
            define_collations(db, session.options.profile.collations)
            return work(db, session.options)

    return await follower.run_between_rounds(run)
