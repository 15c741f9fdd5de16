"""The boundary at which every exception of a public call becomes one of `meshnode.errors`.

Exceptions that belong to the application pass unchanged: those of its callbacks, the warnings that it has made errors,
and the TypeError of a call that does not fit the signature.
"""

import inspect
from collections.abc import AsyncGenerator, Callable
from functools import wraps
from types import AsyncGeneratorType, TracebackType
from typing import Any, Final, cast

from meshnode.errors import InternalError, MeshError, UsageError
from meshnode.util.supervisor import describe, log_failure

_CALLBACKS: Final = frozenset({"misfit", "progress", "setup", "tell", "when"})  # the keyword arguments that are one
_OWN: Final = "_is_applications_own"  # an attribute of exceptions
_NOT_ERRORS: Final = (StopIteration, StopAsyncIteration, Warning)
_NO_MEMORY: Final = "There is not enough memory. Close other applications, and try again."


def mark_own(error: BaseException) -> None:
    """Let an exception of the application's pass the boundary."""
    vars(error)[_OWN] = True  # its class may be frozen


class _Boundary:
    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, at: TracebackType | None) -> None:
        if error is None or isinstance(error, MeshError) or not _is_fault(error):
            return
        if isinstance(error, TypeError) and at is not None and at.tb_next is None:  # the function was never entered
            mark_own(error)
            return
        if (
            isinstance(error, UnicodeEncodeError) and error.encoding == "utf-8"
        ):  # the caller's text has a lone surrogate
            raise UsageError("an argument is not UTF-8; names and text must be valid UTF-8") from error
        log_failure("a call", error)
        if isinstance(error, MemoryError):
            raise InternalError(describe(error), text=_NO_MEMORY) from error
        raise InternalError(f"internal error: {describe(error)}") from error


def _is_fault(error: BaseException) -> bool:
    is_panic = type(error).__name__ == "PanicException"  # each library written in Rust has its own, a BaseException
    return is_panic or (isinstance(error, Exception) and not isinstance(error, _NOT_ERRORS) and _OWN not in vars(error))


BOUNDARY: Final = _Boundary()
"""A context in which an unexpected exception is logged, and replaced by InternalError."""


def public[F: Callable[..., Any]](function: F) -> F:
    """Put a function behind the boundary, with the coroutine or asynchronous iterator that it returns."""

    async def awaiting(*args: Any, **kwargs: Any) -> Any:
        with BOUNDARY:
            return await function(*args, **with_own_callbacks(kwargs))

    def calling(*args: Any, **kwargs: Any) -> Any:
        with BOUNDARY:
            result = function(*args, **with_own_callbacks(kwargs))
        return public_result(result)

    return cast(F, wraps(function)(awaiting if inspect.iscoroutinefunction(function) else calling))


def public_methods[T](cls: type[T]) -> type[T]:
    """Apply `public` to the public methods that a class defines, and to those of `async with`."""
    for name, method in list(vars(cls).items()):
        if inspect.isfunction(method) and (not name.startswith("_") or name in ("__aenter__", "__aexit__")):
            setattr(cls, name, public(method))
    return cls


def public_result(result: Any) -> Any:
    return _items(result) if type(result) is AsyncGeneratorType else result


async def _items[T](source: AsyncGenerator[T]) -> AsyncGenerator[T]:
    with BOUNDARY:
        try:
            async for item in source:
                yield item
        finally:
            await source.aclose()


def with_own_callbacks(kwargs: dict[str, Any]) -> dict[str, Any]:
    for name in _CALLBACKS.intersection(kwargs):
        if callable(kwargs[name]) and not inspect.iscoroutinefunction(kwargs[name]):  # others are refused
            kwargs[name] = _own(kwargs[name])
    return kwargs


def _own[T](callback: Callable[..., T]) -> Callable[..., T]:
    def call(*args: Any) -> T:
        try:
            return callback(*args)
        except Exception as error:
            mark_own(error)
            raise

    return call
