"""The injected dependencies of the engine and the store: clock, randomness and the SQLite module."""

from collections.abc import Callable
from types import ModuleType
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from meshnode.store.tables.manifest import ManifestStore


class Environment(msgspec.Struct, frozen=True):
    """The engine's view of the outside world. Tests supply their own to make runs reproducible."""

    wall_ms: Callable[[], int]
    """The wall clock in milliseconds since the Unix epoch."""
    random_bytes: Callable[[int], bytes]
    """Returns the given number of unpredictable bytes."""
    sqlite: ModuleType
    """The DB-API module: sqlite3, or one that encrypts."""
    manifests: ManifestStore | None = None
    """Where the state needed to rebuild a lost database is kept."""
    writes_paused: Callable[[], bool] = lambda: False
    """Returns whether signing captured writes must wait, as it must while a restored node fetches its history."""
    is_embedded: bool = False
    """Whether the node is part of an application, whose user goes on working after the device is retired."""
