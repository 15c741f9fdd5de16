"""The node's own SQLite connections, which the process-wide settings of `sqlite3` do not affect.

A program can register an adapter for any type, even `bool` or `bytes`, and the module applies it on every connection.
It does not adapt an adapter's result, so the node wraps the values concerned, and has its own adapter unwrap them.
"""

from collections.abc import Iterable
from functools import cache
from operator import attrgetter
from pathlib import Path
from types import ModuleType, NoneType
from typing import Any, Final

from meshnode.util.sqlite_uri import sqlite_uri

STORABLE: Final = (NoneType, int, float, str, bytes, bytearray, memoryview)
"""The types that SQLite stores without an adapter, as it does their subclasses."""


class _Wrapped:
    __slots__ = ("value",)

    def __init__(self, value: object) -> None:
        self.value = value


class Binder:
    """Runs the statements of one DB-API module so that it binds each storable value as it is."""

    def __init__(self, sqlite: ModuleType) -> None:
        self._sqlite = sqlite
        self._registry: dict[tuple[type, type], object] = sqlite.adapters
        # A copy of the registry, and the storable types in it. One tuple, because all threads share it.
        self._seen: tuple[object, frozenset[type]] = None, frozenset()

    def execute(self, run: Any, sql: str, parameters: Any, *, many: bool = False) -> Any:
        """Call `run`, which is the `execute` or with `many` the `executemany` of a connection or a cursor."""
        seen, adapted = self._seen
        if seen != self._registry:
            seen, adapted = self._read_registry()
        if adapted:
            parameters = (_wrapped(each, adapted) for each in parameters) if many else _wrapped(parameters, adapted)
        cursor = run(sql, parameters)
        if seen != self._registry and not self.adapted_types() <= adapted:
            raise self._sqlite.OperationalError("another thread registered an adapter during the statement: try again")
        return cursor

    def adapted_types(self) -> frozenset[type]:
        """Return the storable types that have an adapter."""
        seen, adapted = self._seen
        return adapted if seen == self._registry else self._read_registry()[1]

    def unadapted(self, values: Iterable[Any]) -> list[Any]:
        """Return parameters that keep their values on any connection of the module."""
        return [*_wrapped(values, self.adapted_types())]

    def _read_registry(self) -> tuple[object, frozenset[type]]:
        self._sqlite.register_adapter(_Wrapped, attrgetter("value"))
        registered = self._registry.copy()
        self._seen = seen = registered, frozenset(kind for kind, _ in registered if issubclass(kind, STORABLE))
        return seen


def _wrapped(parameters: Any, adapted: frozenset[type]) -> Any:
    if isinstance(parameters, dict):
        return {name: _Wrapped(each) if type(each) in adapted else each for name, each in parameters.items()}
    return [_Wrapped(each) if type(each) in adapted else each for each in parameters]


binder_of: Final = cache(Binder)


@cache
def connection_class(sqlite: ModuleType) -> type[Any]:
    """Return a module's connection class for the node's own statements."""
    bound = binder_of(sqlite).execute

    class Connection(sqlite.Connection):  # type: ignore[misc, name-defined]
        def execute(self, sql: str, parameters: Any = (), /) -> Any:
            return bound(super().execute, sql, parameters) if parameters else super().execute(sql)

        def executemany(self, sql: str, parameters: Iterable[Any], /) -> Any:
            return bound(super().executemany, sql, parameters, many=True)

    return Connection


def connect(target: str | Path, sqlite: ModuleType, **options: Any) -> Any:
    """Open a connection as the module does. A `factory` must be derived from `connection_class`."""
    if not options.get("uri") and target not in ("", ":memory:"):  # only a URI can opt out of a shared cache
        target, options["uri"] = sqlite_uri(Path(target), "rwc"), True
    options.setdefault("factory", connection_class(sqlite))
    return sqlite.connect(target, **options)
