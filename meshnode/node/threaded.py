"""Calls, iterators and subscriptions that cross from application threads to a node's thread."""

import threading
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import wraps
from types import TracebackType
from typing import Any, Concatenate, Final, Self

from meshnode.api.views.common import Receipt
from meshnode.errors import ClosedError, MeshError, UsageError
from meshnode.node.callbacks import Deliver, Subscription, make_dispatcher
from meshnode.node.callbacks import ErrorCallback as ErrorCallback
from meshnode.store.tables import queries
from meshnode.tables.typed.row_writes import RequestedWrite
from meshnode.tables.typed.table_access import AccessHost
from meshnode.tables.typed.transaction import Transaction
from meshnode.util.loop_thread import LoopThread
from meshnode.util.public_errors import public
from meshnode.util.workers import Workers

# These would bypass the calling thread's transaction, which the node's own check, by task, cannot see.
_ROW_WRITES: Final = frozenset({"put", "remove", "import_rows", "import_table", "write_rows", "revert"})


class Threaded[N: AccessHost]:
    """A blocking interface to a node or attached app that runs on its own thread."""

    def __init__(self, node: N, loop: LoopThread, deliver: Deliver | None) -> None:
        self._callback_executor: Workers | None = None
        if deliver is None:
            deliver = self._callback_executor = Workers("meshnode-callbacks", 1)
        self._node = node
        self._loop = loop
        self._deliver = make_dispatcher(deliver)
        self._threads_in_transaction: set[int] = set()  # threads inside a transaction block

    def close(self) -> None:
        """Shut down, ending pending calls, iterators and subscriptions. Idempotent."""
        self._loop.close()
        if self._callback_executor is not None:
            self._callback_executor.shutdown(wait=False, cancel_futures=True)

    def __enter__(self) -> Self:
        self._loop.check_open()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()

    def run[T](self, operation: Callable[[N], Awaitable[T]]) -> T:
        """Run an async operation on the node's thread and return its result: `run(lambda node: node.status())`."""
        node = self._node

        async def work() -> T:
            return await operation(node)

        return self._loop.call(work)

    def follow[T](
        self, items: Callable[[N], AsyncIterator[T]], *, at_once: int = 1, endless: bool = False
    ) -> BlockingIterator[T]:
        """Wrap one of the node's async iterators in a blocking iterator.

        `at_once` items are fetched together; use more than 1 only if the iterator never waits for new items. Raises
        ClosedError if the node is closed, or closes before the iterator is exhausted. Pass `endless` for a
        subscription, which then ends with the node instead.
        """
        self._loop.check_open()
        return BlockingIterator(self._loop, items(self._node), at_once, endless=endless)

    @public
    def seq(self) -> int:
        """Return the current position in the change feed. `changes(since=…)` resumes from it without a gap."""
        return self.run(lambda node: node.storage.read(queries.last_change))

    def beginning(self, since: int | None) -> int | None:
        """Resolve `since=None` to the current position, so that no write is missed while a subscription starts.

        The node's own thread cannot block, so there None is returned and writes before the start are not reported.
        """
        return self.seq() if since is None and not self._loop.on_loop_thread else since

    def subscribe[T](
        self,
        items: Callable[[N], AsyncIterator[T]],
        callback: Callable[[T], object],
        failed: ErrorCallback | None = None,
    ) -> Subscription[T]:
        """Call `callback` for each item of one of the node's async iterators.

        An error that ends the iterator is passed to `failed`, or reported. Raises UsageError if `callback` is not
        callable.
        """
        node = self._node
        subscription = Subscription(self._deliver, callback, failed)

        async def work() -> None:
            await subscription.run(items(node))

        self._loop.begin(work)
        return subscription

    def write(self, writes: Sequence[RequestedWrite]) -> Receipt:
        """Apply prepared writes atomically."""
        self._check_no_transaction()
        return self.run(lambda node: node.write_rows(writes))

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """Collect writes in a `with` block and commit them atomically when it ends.

        Inside the block, this thread must write through the yielded `Transaction`.
        """
        self._check_no_transaction()
        here, transaction = threading.get_ident(), Transaction()
        self._threads_in_transaction.add(here)
        try:
            yield transaction
        finally:
            self._threads_in_transaction.discard(here)
            writes = transaction.end()  # rejects further writes, even if the block has raised
        transaction.wrote(self.run(lambda node: node.write_rows(writes)))  # stores the receipt

    def _check_no_transaction(self) -> None:
        if threading.get_ident() in self._threads_in_transaction:
            raise UsageError("cannot write directly inside a transaction; use the object returned by `transaction()`")


class BlockingIterator[T](Iterator[T]):
    """An iterator that blocks until the next item arrives.

    Iterate from one thread. To stop it, call `cancel` from any thread or use it in a `with` block. A subscription ends
    when the node closes or the main thread ends. Any other iterator raises ClosedError if the node closes.
    """

    def __init__(self, loop: LoopThread, source: AsyncIterator[T], at_once: int, *, endless: bool = False) -> None:
        self._loop = loop
        self._source = source
        self._at_once = at_once
        self._endless = endless
        self._ready: deque[T] = deque()
        self._pending: Future[list[T]] | None = None
        self._error: MeshError | None = None  # raised after the buffered items
        self._ended = self._cancelled = False

    def cancel(self) -> None:
        """End the iteration and wake a thread that is waiting for an item."""
        self._cancelled = True
        self._ended, self._error = True, None
        self._ready.clear()
        if self._pending is not None:
            self._pending.cancel()
        with suppress(ClosedError):
            self._loop.begin(self._close)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        if not self._ready:
            self._fetch()
        try:
            return self._ready.popleft()
        except IndexError:  # the source has ended, or another thread has cancelled
            raise StopIteration from None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.cancel()

    def _fetch(self) -> None:
        """Fetch the next items from the event loop, or raise the error that followed the previous ones."""
        if self._error is not None:
            error, self._error = self._error, None
            raise error
        if self._ended:
            return
        try:
            self._pending = self._loop.begin(self._next_items)
            if self._cancelled:  # just now, by another thread
                self._pending.cancel()
            found = self._loop.wait_for_result(self._pending, is_endless=self._endless)
            self._ready.extend(found)
        except ClosedError:
            ends_with_the_node = self._endless and self._loop.is_ending
            if not (self._cancelled or ends_with_the_node):
                raise  # part of a result must not look complete
            self._ended = True

    async def _next_items(self) -> list[T]:
        """Read the next `_at_once` items, or fewer if the source ends or fails. Runs on the event loop."""
        items: list[T] = []
        try:
            while len(items) < self._at_once:
                items.append(await anext(self._source))
        except StopAsyncIteration:
            self._ended = True
        except MeshError as error:
            self._ended = True
            if not items:
                raise
            self._error = error  # raised once the caller has had these items
        return items

    async def _close(self) -> None:
        source: Any = self._source
        with suppress(RuntimeError):  # the generator is still being cancelled
            await source.aclose()


def blocking[**P, T](method: Callable[Concatenate[Any, P], Awaitable[T]]) -> Callable[Concatenate[Threaded[Any], P], T]:
    """Return a method that runs a coroutine method on the node's thread and waits for its result."""

    @wraps(method)
    def call(self: Threaded[Any], /, *args: P.args, **kwargs: P.kwargs) -> T:
        if method.__name__ in _ROW_WRITES:
            self._check_no_transaction()
        return self.run(lambda node: method(node, *args, **kwargs))

    return call


def blocking_stream[**P, T](
    method: Callable[Concatenate[Any, P], AsyncIterator[T]],
) -> Callable[Concatenate[Threaded[Any], P], BlockingIterator[T]]:
    """Return a method that gives a `BlockingIterator` in place of an async iterator."""
    endless = hasattr(method, "operation") and method.operation.endless

    @wraps(method)
    def stream(self: Threaded[Any], /, *args: P.args, **kwargs: P.kwargs) -> BlockingIterator[T]:
        if method.__name__ in _ROW_WRITES:
            self._check_no_transaction()
        return self.follow(lambda node: method(node, *args, **kwargs), endless=endless)

    return stream
