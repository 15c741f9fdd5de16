"""Runs a user's SQL in a child process, where a limit on SQLite's heap cannot fail one of the node's writes."""

from __future__ import annotations

import importlib
import io
import pickle
import sys
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import closing, suppress
from subprocess import DEVNULL, PIPE, Popen
from types import ModuleType
from typing import Any, Final, NamedTuple

from meshnode.errors import MeshError, StoreError, UsageError, reason_of
from meshnode.features.tables.sql_query import short_sql
from meshnode.limits import MIB
from meshnode.runtime import verifier_pool
from meshnode.util.child_processes import NO_WINDOW, start_process

HEAP_BYTES: Final = 256 * MIB
_START: Final = f"import sys; sys.path[:] = sys.argv[1:]; from {__name__} import main; main()"


class Job(NamedTuple):
    """Work for the child. It is pickled, and sent through a pipe because it may contain a database key."""

    sql: str  # for error messages
    modules: Sequence[ModuleType]  # the SQLite libraries that it uses
    results: Callable[[], Iterable[Any]]


def command() -> list[str] | None:
    """Return the child's command line, or None in a frozen program."""
    return verifier_pool.command(_START)


async def run(command: list[str], job: Job) -> Any:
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


def stream(command: list[str], job: Job) -> Generator[Any]:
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
        with closing(sqlite.connect(":memory:")) as connection:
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
