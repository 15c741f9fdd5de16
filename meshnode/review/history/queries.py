"""Operations that read history and run queries. They do not load the engine or wait for the writer."""

import asyncio
import math
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Final

from meshnode.api.interface import ACTIVITY_PER_PAGE, HISTORY_PER_PAGE, QUERY_S
from meshnode.api.json_values import validate_value
from meshnode.api.views.common import Key, Value
from meshnode.api.views.history import ActivityPage, FileChanges, QueryResult, RevertReport, RowHistory, RowPage
from meshnode.app_files.whole_files.history import save, with_previews, with_reverts
from meshnode.app_files.whole_files.timeline import Timeline
from meshnode.errors import UsageError
from meshnode.home.database_file import DatabaseFile, application_database
from meshnode.limits import MIB
from meshnode.review.history.bounded_query import find_pages, run_bounded
from meshnode.review.history.listings import activity, row_history
from meshnode.review.history.revert_scope import Orphans, RevertRequest, RevertScope, Tally
from meshnode.review.history.row_search import Search
from meshnode.review.history.table_history import TableHistory
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files
from meshnode.tables.typed.row_types import RowType
from meshnode.tables.typed.sql_query import QueryLimits
from meshnode.tables.typed.where import Where, condition_of
from meshnode.util.paths import path_of
from meshnode.util.workers import Workers

_RESULT_BYTES: Final = 64 * MIB
_LONGEST_S: Final = 3600.0


class HistoryQueries:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    async def history(
        self, table: str, key: Key, *, before: str | None = None, limit: int = HISTORY_PER_PAGE
    ) -> RowHistory:
        runtime = self._runtime
        limit = _page_size(limit)
        await runtime.files.flush()  # include recent SQL writes to adopted files
        return await runtime.storage.read(
            lambda tx: row_history(TableHistory(tx, table, runtime.membership(tx)), key, before, limit)
        )

    async def activity(
        self, table: str | None = None, *, before: str | None = None, limit: int = ACTIVITY_PER_PAGE
    ) -> ActivityPage:
        runtime, limit = self._runtime, _page_size(limit)
        await runtime.files.flush()  # include recent SQL writes to adopted files
        return await runtime.storage.read_isolated(
            lambda tx: activity(tx, runtime.membership(tx), table, before, limit)
        )

    def find_rows(
        self,
        table: str,
        *,
        where: str = "",
        params: Sequence[Value] = (),
        order_by: Sequence[str] = (),
        at_ms: int | None = None,
        limit: int | None = None,
        offset: int = 0,
        hidden: bool = True,
        count: bool = False,
        timeout_s: float = QUERY_S,
    ) -> AsyncIterator[RowPage]:
        async def stream() -> AsyncIterator[RowPage]:
            runtime = self._runtime
            runtime.check_open()
            search = search_of(table, where, params, order_by)
            search = search._replace(
                limit=limit, offset=offset, timeout_s=_time_limit(timeout_s), hidden=hidden, counts=count
            )
            await runtime.files.flush()  # include recent SQL writes to adopted files
            pages = find_pages(runtime, search, at_ms)
            # The pages share a SQLite connection, so they must all be read and closed on one thread.
            thread = Workers("meshnode-rows", 1)
            try:
                while page := await asyncio.wrap_future(thread.submit(next, pages, None)):
                    yield page
            finally:
                thread.submit(pages.close)
                thread.shutdown(wait=False)

        return stream()

    async def run_query(self, sql: str, params: Sequence[Value] = (), *, timeout_s: float = QUERY_S) -> QueryResult:
        """Run a SELECT in the first adopted file that has its tables, or else in the node's own database."""
        runtime = self._runtime
        runtime.check_open()
        await runtime.files.flush()  # let the adopted files show the latest changes from peers
        paths = await runtime.storage.read(_query_paths)
        files = [application_database(path) for each in paths if (path := runtime.home.path / each).exists()]
        return await limited_query([*files, runtime.storage.file], sql, params, timeout_s)

    async def explain_version(self, version: str, *, since: str | None = None) -> FileChanges:
        runtime = self._runtime
        folder = runtime.home.path if runtime.storage.file.key is None else None  # if encrypted, no plain copies
        return await runtime.storage.read_isolated(
            lambda tx: Timeline(tx, runtime.membership(tx)).explain(version, since, folder)
        )

    async def save_version(self, version: str, file: str | Path) -> list[str]:
        home, path = self._runtime.home, path_of(file, "file").absolute()
        return list(map(str, await self._runtime.storage.read_isolated(lambda tx: save(tx, home, version, path))))

    async def preview_revert(
        self,
        table: str | None = None,
        key: Key = None,
        *,
        to_ms: int | None = None,
        by: str | None = None,
        file: str | Path | None = None,
        transaction: str | None = None,
    ) -> RevertReport:
        def preview(tx: Tx) -> RevertReport:
            scope = RevertScope(tx, self._runtime, RevertRequest(table, key, to_ms, by, file, transaction))
            tally, orphans = Tally(scope), Orphans(tx)
            for steps in scope.steps():
                for step in steps:
                    tally.add(step.view)
                    orphans.add(step)
            tally.add_warnings(scope.warnings())
            files = with_previews(tx, self._runtime.membership(tx), scope.whole_files)
            return with_reverts(tally.report(orphans.warnings()), files)

        await self._runtime.files.flush()  # include recent SQL writes to adopted files
        await self._runtime.sync_whole_files(math.inf)
        return await self._runtime.storage.read_isolated(preview)


def search_of(table: str, where: str, params: Sequence[Value], order_by: Sequence[str]) -> Search:
    """Check the arguments that select rows."""
    if params and not where:
        raise UsageError("`params` needs a condition in `where`")
    condition = condition_of(Where(where, *_parameters(params)), RowType.of(table, dict))
    return Search(table, condition, order_by, None, 0, _LONGEST_S)


async def limited_query(
    files: Sequence[DatabaseFile], sql: str, params: Sequence[Value], timeout_s: float
) -> QueryResult:
    """Run a SELECT in the first of `files` that has its tables."""
    limits = QueryLimits(_time_limit(timeout_s), _RESULT_BYTES)
    values = _parameters(params)
    columns, rows = await run_bounded(files, sql, values, limits)
    return QueryResult(columns=columns, rows=rows)


def _query_paths(tx: Tx) -> list[str]:
    """Return the adopted files that a query may run in, the primary one first.

    Files adopted under another schema name are left out, since their tables' names differ from the replicated ones.
    """
    files = sorted(adopted_files.read_all(tx), key=lambda file: not file.options.primary)
    return [file.path for file in files if file.options.schema == "main"]


def _parameters(params: Sequence[Value]) -> list[Value]:
    if isinstance(params, str | bytes) or not isinstance(params, Sequence):
        raise UsageError(f"`params` must be a list of values, not {type(params).__name__}")
    return [validate_value(each) for each in params]


def _page_size(limit: int) -> int:
    if type(limit) is not int or limit < 1:
        raise UsageError(f"`limit` must be a positive integer, not {limit!r}")
    return min(limit, HISTORY_PER_PAGE)


def _time_limit(seconds: float) -> float:
    if not isinstance(seconds, int | float) or not 0 < seconds <= _LONGEST_S:
        raise UsageError(f"the time limit must be above 0 and at most {_LONGEST_S:.0f} seconds, not {seconds!r}")
    return seconds
