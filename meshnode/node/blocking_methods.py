"""Derives a `BlockingNode` method from a `Node` method, keeping its signature, types and docstring."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from functools import wraps
from typing import Any, Concatenate, Final, ParamSpec, TypeVar

from meshnode.node.threaded import BlockingIterator, Threaded

P = ParamSpec("P")
T = TypeVar("T")

# These would bypass the calling thread's transaction, which the node's own check, by task, cannot see.
_ROW_WRITES: Final = frozenset({"put", "remove", "import_rows", "import_table", "write_rows", "revert"})


def blocking(method: Callable[Concatenate[Any, P], Awaitable[T]]) -> Callable[Concatenate[Threaded[Any], P], T]:
    """Return a method that runs a coroutine method on the node's thread and waits for its result."""

    @wraps(method)
    def call(self: Threaded[Any], /, *args: P.args, **kwargs: P.kwargs) -> T:
        if method.__name__ in _ROW_WRITES:
            self._check_no_transaction()
        return self.run(lambda node: method(node, *args, **kwargs))

    return call


def blocking_stream(
    method: Callable[Concatenate[Any, P], AsyncIterator[T]],
) -> Callable[Concatenate[Threaded[Any], P], BlockingIterator[T]]:
    """Return a method that gives a `BlockingIterator` in place of an async iterator."""

    @wraps(method)
    def stream(self: Threaded[Any], /, *args: P.args, **kwargs: P.kwargs) -> BlockingIterator[T]:
        if method.__name__ in _ROW_WRITES:
            self._check_no_transaction()
        return self.follow(lambda node: method(node, *args, **kwargs))

    return stream
