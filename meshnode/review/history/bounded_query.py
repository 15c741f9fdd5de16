"""Runs a user's SELECT or row condition in bounded memory.

SQLite can limit the size of one value, or the heap of a whole process, but not a statement. So a query is first tried
here with small values only. One that needs more runs in a child process, where a limit on the heap cannot fail one of
the node's writes. Rows are streamed and cannot be tried twice, so a condition's text decides where it runs.
"""

import importlib
import io
import pickle
import re
import sys
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from subprocess import DEVNULL, PIPE, Popen
from types import ModuleType
from typing import Any, Final, NamedTuple

from meshnode.api.times import checked_time
from meshnode.api.views.history import RowPage
from meshnode.engine.members.membership import stored_membership
from meshnode.errors import MeshError, StoreError, UsageError, reason_of
from meshnode.home.database_file import DatabaseFile
from meshnode.limits import KIB, MIB
from meshnode.review.history.row_search import RowSource, Search, matching_pages
from meshnode.runtime import verifier_pool
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.sqlcipher import sqlcipher
from meshnode.tables.typed.live_query import LiveQuery, run_once
from meshnode.tables.typed.sql_query import Params, QueryLimits, short_sql
from meshnode.util import own_connections
from meshnode.util.child_processes import NO_WINDOW, start_process

_SMALL_VALUE_BYTES: Final = 64 * KIB  # a row has at most 2,000 columns
_TRUNCATING: Final = frozenset({"printf", "format"})  # past the limit, these return NULL instead of failing
_GROWING: Final = re.compile(r"\|\||->|--|\bselect\b")  # a comment could hide a function's name
_BEFORE_PARENTHESIS: Final = re.compile(r"(\b\w++|[^\w\s(,<=>])\s*+\(")
# Keywords, and functions whose result is no larger than an argument.
_NOT_GROWING: Final = frozenset(
    {"and", "or", "not", "in", "cast"}
    | {"abs", "coalesce", "ifnull", "instr", "length", "lower", "upper", "substr", "typeof"}
)

Result = tuple[list[str], list[Any]]
"""Column names and rows."""

HEAP_BYTES: Final = 256 * MIB
_START: Final = f"import sys; sys.path[:] = sys.argv[1:]; from {__name__} import main; main()"


async def run_bounded(files: Sequence[DatabaseFile], sql: str, params: Params, limits: QueryLimits) -> Result:
    """Run a SELECT in the first of `files` that has its tables. Raises UsageError beyond a limit."""
    command = verifier_pool.command(_START)
    if command is None:  # a frozen program cannot start another Python
        return await _run_here(files, sql, params, limits)
    if all(file.key is None for file in files):  # SQLCipher's module has no `setlimit`
        small = limits._replace(value_bytes=_SMALL_VALUE_BYTES, denied_functions=_TRUNCATING)
        try:
            return await _run_here(files, sql, params, small)
        except UsageError as error:
            cause = str(error.__cause__)
            needs_child = "too big" in cause or "not authorized to use function" in cause
            if not needs_child:
                raise
    job = Job(
        sql,
        [sqlcipher() if file.key else file.sqlite for file in files],
        partial(_run_in_child, files, sql, params, limits),
    )
    result: Result = await _ask_child(command, job)
    return result


def find_pages(runtime: Runtime, search: Search, at_ms: int | None) -> Generator[RowPage]:
    """Return the pages of the current or past rows. Read and close them on one thread, off the event loop."""
    at_ms = None if at_ms is None else checked_time("at_ms", at_ms)
    file, sql = runtime.storage.file, search.condition.sql
    if not _may_grow(sql.lower()) or (command := verifier_pool.command(_START)) is None:
        return matching_pages(RowSource(file, runtime.storage.open_reader, runtime.membership), search, at_ms)
    # A stopped node's database may be in a read-only folder, where SQLite must open it as immutable.
    open_reader = partial(file.reader, immutable=not runtime.running and file.is_immutable)
    # The child process has no runtime to ask for the membership.
    pages = partial(matching_pages, RowSource(file, open_reader, stored_membership), search, at_ms)
    return _stream_from_child(command, Job(sql, [file.sqlite], pages))


def _may_grow(condition: str) -> bool:
    """Return whether a lower-case SQL condition could build a huge value, as `zeroblob(1e9)` or `a || a` can."""
    return bool(_GROWING.search(condition)) or not _NOT_GROWING.issuperset(_BEFORE_PARENTHESIS.findall(condition))


async def _run_here(files: Sequence[DatabaseFile], sql: str, params: Params, limits: QueryLimits) -> Result:
    query, rows = await run_once(lambda: LiveQuery(files, sql, params, dict, None, limits))
    return query.columns, rows


def _run_in_child(files: Sequence[DatabaseFile], sql: str, params: Params, limits: QueryLimits) -> Iterator[Result]:
    """Yield the whole result as one item, because a `Job` must produce an iterable."""
    with closing(LiveQuery(files, sql, params, dict, None, limits)) as query:
        rows = query.poll() or []
    yield query.columns, rows


class Job(NamedTuple):
    """Work for the child. It is pickled, and sent through a pipe because it may contain a database key."""

    sql: str  # for error messages
    modules: Sequence[ModuleType]  # the SQLite libraries that it uses
    results: Callable[[], Iterable[Any]]


async def _ask_child(command: list[str], job: Job) -> Any:
    """Return a job's only result. Cancelling ends the child."""
    try:
        child = await start_process(*command, stdin=PIPE, stdout=PIPE, stderr=DEVNULL)
    except OSError as error:
        raise _cannot_start(error) from error
    try:
        output, _ = await child.communicate(_pickled(job))
    except BaseException:
        with suppress(ProcessLookupError):
            child.kill()
        await child.communicate()
        raise
    _check_exit(child.returncode)
    return _result(pickle.loads(output))  # noqa: S301 - written by `main`


def _stream_from_child(command: list[str], job: Job) -> Generator[Any]:
    """Yield a job's results, blocking for each. Closing the generator ends the child."""
    try:
        child = Popen(command, stdin=PIPE, stdout=PIPE, stderr=DEVNULL, creationflags=NO_WINDOW)  # noqa: S603
    except OSError as error:
        raise _cannot_start(error) from error
    assert child.stdin
    assert child.stdout
    with child:
        try:
            with suppress(OSError), child.stdin:  # the exit code reports an early end
                child.stdin.write(_pickled(job))
            while True:
                yield _result(pickle.load(child.stdout))  # noqa: S301 - written by `main`
        except EOFError:
            _check_exit(child.wait())
        except pickle.UnpicklingError as error:
            raise StoreError("the query's process ended in the middle of its answer") from error
        finally:
            child.kill()


def main() -> None:
    job: Job = pickle.load(sys.stdin.buffer)  # noqa: S301 - written by the parent
    for sqlite in job.modules:  # the limit applies to the whole library, so any connection can set it
        with closing(own_connections.connect(":memory:", sqlite)) as connection:
            connection.execute(f"PRAGMA hard_heap_limit = {HEAP_BYTES}")
    try:
        for result in job.results():
            _send(result)
    except MemoryError:
        _send(UsageError(f"{short_sql(job.sql)} needs more than {HEAP_BYTES // MIB} MiB of memory"))
    except MeshError as error:
        _send(error)


def _send(answer: object) -> None:
    pickle.dump(answer, sys.stdout.buffer)
    sys.stdout.buffer.flush()


def _pickled(job: Job) -> bytes:
    """Serialize a job. Modules cannot be pickled, so the child imports them by name."""
    pickler = pickle.Pickler(data := io.BytesIO())
    pickler.dispatch_table = {ModuleType: lambda module: (importlib.import_module, (module.__name__,))}
    pickler.dump(job)
    return data.getvalue()


def _result(answer: Any) -> Any:
    if isinstance(answer, MeshError):
        raise answer
    return answer


def _check_exit(code: int | None) -> None:
    if code:
        raise StoreError(f"the query's process ended with exit code {code}")


def _cannot_start(error: OSError) -> StoreError:
    return StoreError(f"cannot start a process for the query: {reason_of(error)}")
