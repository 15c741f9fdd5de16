"""Runs a user's SELECT or row condition in bounded memory.

SQLite can limit the size of one value, or the heap of a whole process, but not a statement. So a query is first tried
here with small values only. One that needs more runs in a child process. Rows are streamed and cannot be
tried twice, so a condition's text decides where it runs.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from functools import partial
from typing import Any, Final

from meshnode.api.views.history import RowPage
from meshnode.engine.members.membership import load_membership
from meshnode.errors import UsageError
from meshnode.features.history import query_process
from meshnode.features.history.query_process import Job
from meshnode.features.history.row_search import RowSource, Search, matching_pages
from meshnode.features.history.table_history import checked_time
from meshnode.features.tables.live_query import LiveQuery, run_once
from meshnode.features.tables.sql_query import Params, QueryLimits
from meshnode.home.database_file import DatabaseFile
from meshnode.limits import KIB
from meshnode.model.membership import Membership
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

_SMALL_VALUE_BYTES: Final = 64 * KIB  # a row has at most 2,000 columns
_TRUNCATING: Final = frozenset({"printf", "format"})  # past the limit, these return NULL instead of failing
_GROWING: Final = re.compile(r"\|\||->|--|\bselect\b")  # a comment could hide a function's name
_BEFORE_PARENTHESIS: Final = re.compile(r"(\b\w++|[^\w\s(,<=>])\s*+\(")
# Keywords, and functions whose result is no larger than an argument.
_NOT_GROWING: Final = frozenset(
    {"and", "or", "not", "in", "abs", "coalesce", "ifnull", "instr", "length", "lower", "upper", "substr", "typeof"}
)

Result = tuple[list[str], list[Any]]
"""Column names and rows."""


async def run_bounded(files: Sequence[DatabaseFile], sql: str, params: Params, limits: QueryLimits) -> Result:
    """Run a SELECT in the first of `files` that has its tables. Raises UsageError beyond a limit."""
    command = query_process.command()
    if command is None:  # a frozen program cannot start another Python
        return await _run_here(files, sql, params, limits)
    if all(hasattr(file.sqlite.Connection, "setlimit") for file in files):  # SQLCipher's module has none
        small = limits._replace(value_bytes=_SMALL_VALUE_BYTES, denied_functions=_TRUNCATING)
        try:
            return await _run_here(files, sql, params, small)
        except UsageError as error:
            cause = str(error.__cause__)
            needs_child = "too big" in cause or "not authorized to use function" in cause
            if not needs_child:
                raise
    job = Job(sql, [file.sqlite for file in files], partial(_run_in_child, files, sql, params, limits))
    result: Result = await query_process.run(command, job)
    return result


def find_pages(runtime: Runtime, search: Search, at_ms: int | None) -> Generator[RowPage]:
    """Return the pages of the current or past rows. Read and close them on one thread, off the event loop."""
    at_ms = None if at_ms is None else checked_time("at_ms", at_ms)
    file, sql = runtime.storage.file, search.condition.sql
    if not _may_grow(sql.lower()) or (command := query_process.command()) is None:
        return matching_pages(RowSource(file, runtime.storage.open_reader, runtime.membership), search, at_ms)
    # A stopped node's database may be in a read-only folder, where SQLite must open it as immutable.
    open_reader = partial(file.reader, immutable=not runtime.running and file.is_immutable)
    pages = partial(matching_pages, RowSource(file, open_reader, _stored_membership), search, at_ms)
    return query_process.stream(command, Job(sql, [file.sqlite], pages))


def _may_grow(condition: str) -> bool:
    """Return whether a lower-case SQL condition could build a huge value, as `zeroblob(1e9)` or `a || a` can."""
    return bool(_GROWING.search(condition)) or not _NOT_GROWING.issuperset(_BEFORE_PARENTHESIS.findall(condition))


def _stored_membership(tx: Tx) -> Membership:
    """Load the membership from the database, because the child process has no runtime to ask."""
    return load_membership(tx, meta.read_bytes(tx, meta.FOUNDER))


async def _run_here(files: Sequence[DatabaseFile], sql: str, params: Params, limits: QueryLimits) -> Result:
    query, rows = await run_once(lambda: LiveQuery(files, sql, params, dict, None, limits))
    return query.columns, rows


def _run_in_child(files: Sequence[DatabaseFile], sql: str, params: Params, limits: QueryLimits) -> Iterator[Result]:
    """Yield the whole result as one item, because a `Job` must produce an iterable."""
    with closing(LiveQuery(files, sql, params, dict, None, limits)) as query:
        rows = query.poll() or []
    yield query.columns, rows
