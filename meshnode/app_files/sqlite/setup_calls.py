"""Keep the functions, collations and extensions that an application's `setup` defines, for use outside its file.

Constraints are evaluated in an empty copy of a table. `setup` itself cannot run there, since it may read the file.
"""

import sqlite3
from collections.abc import Callable
from operator import methodcaller
from typing import TYPE_CHECKING, Any

from meshnode.model.collations import Compare
from meshnode.util import own_connections

if TYPE_CHECKING:
    _OwnConnection = sqlite3.Connection
else:
    _OwnConnection = own_connections.connection_class(sqlite3)


class SetupCalls:
    """What `setup` has defined on one connection."""

    def __init__(self) -> None:
        self.calls: list[Callable[[sqlite3.Connection], object]] = []
        self.collations: dict[str, Compare] = {}  # by their names in upper case


class RecordingConnection(_OwnConnection):
    """A connection that adds its definitions to `recording`, while that is set."""

    recording: SetupCalls | None = None
    code: SetupCalls | None = None  # the finished recording

    def create_function(self, *args: Any, **options: Any) -> None:
        self._call("create_function", *args, **options)

    def create_collation(self, name: str, compare: Any, /) -> None:
        self._call("create_collation", name, compare)
        if self.recording:
            self.recording.collations[name.upper()] = compare

    if hasattr(sqlite3.Connection, "load_extension"):  # applications test for it

        def load_extension(self, *args: Any, **options: Any) -> None:
            if self.recording:
                self.recording.calls.append(methodcaller("enable_load_extension", True))
            self._call("load_extension", *args, **options)

    def _call(self, method: str, *args: Any, **options: Any) -> None:
        getattr(super(), method)(*args, **options)
        if self.recording:
            self.recording.calls.append(methodcaller(method, *args, **options))


def of_connection(db: sqlite3.Connection) -> SetupCalls | None:
    """Return a connection's definitions, or None if its file has no `setup`."""
    return db.code if isinstance(db, RecordingConnection) else None
