"""The `@operation` decorator, which turns a signature and a docstring into a dispatching method."""

import inspect
from collections.abc import Callable
from functools import wraps
from typing import Any, cast

import msgspec

from meshnode.errors import MeshError
from meshnode.util.public_errors import BOUNDARY, public_result, with_own_callbacks


class Operation(msgspec.Struct, frozen=True):
    declaration: Callable[..., Any]
    service: str  # the attribute of `Services` that has a method of the same name and signature
    raises: tuple[type[MeshError], ...]  # in addition to UsageError and internal faults
    reads: bool  # changes nothing and its arguments fit a query string, so it is also served by GET
    waits: bool  # may block for long, so the control API cancels it at shutdown
    endless: bool  # a subscription, which ends with the node; any other stream fails if the node closes first

    @property
    def name(self) -> str:
        return self.declaration.__name__

    @property
    def streams(self) -> bool:
        """Whether the operation returns an async iterator."""
        return not inspect.iscoroutinefunction(self.declaration)


def operation[F: Callable[..., Any]](
    service: str,
    *,
    raises: tuple[type[MeshError], ...] = (),
    reads: bool = False,
    waits: bool = False,
    endless: bool = False,
) -> Callable[[F], F]:
    """Declare a method whose calls go to `self._handler(operation)`. `Operation` describes the arguments."""

    def decorate(declaration: F) -> F:
        declared = Operation(declaration, service, raises, reads, waits, endless)

        def stream(self: Any, *args: Any, **kwargs: Any) -> Any:
            with BOUNDARY:
                return public_result(self._handler(declared)(*args, **kwargs))

        async def call(self: Any, *args: Any, **kwargs: Any) -> Any:
            with BOUNDARY:
                return await self._handler(declared)(*args, **with_own_callbacks(kwargs))

        method = wraps(declaration)(stream if declared.streams else call)
        vars(method)["operation"] = declared
        return cast(F, method)

    return decorate


def declared_in(cls: type) -> list[Operation]:
    """Return the operations that a class declares, in source order."""
    return [member.operation for member in vars(cls).values() if hasattr(member, "operation")]
