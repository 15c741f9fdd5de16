"""Keep the manifest up to date: a file with what a device needs to rejoin its mesh if the database is lost.

It includes an upper limit on the clock, so that a rebuilt node never reuses a reading.
"""

from __future__ import annotations

from types import ModuleType
from typing import TYPE_CHECKING, Final, Protocol

from msgspec.structs import replace

from meshnode.errors import MeshError
from meshnode.store.sqlite.database import Database, Tx
from meshnode.store.tables.manifest import Manifest, read_manifest

if TYPE_CHECKING:
    from meshnode.model.site import SiteKey

CLOCK_LEASE_MS: Final = 5000  # the manifest is rewritten once the clock has advanced this far


class ManifestStore(Protocol):
    """Durable storage outside the database."""

    def load(self, key: SiteKey) -> Manifest | None:
        """Return the manifest, or None if it is missing or unreadable."""

    def save(self, key: SiteKey, manifest: Manifest) -> None:
        """Replace the manifest atomically."""

    def warn(self, error: Exception) -> None:
        """Report that the manifest could not be updated."""


class ManifestKeeper:
    """Runs after each commit, before its result reaches a caller or a peer."""

    def __init__(
        self, db: Database, sqlite: ModuleType, key: SiteKey, store: ManifestStore, empty: Manifest, clock_ms: int
    ) -> None:
        """Load the saved manifest, or start from `empty` if there is no usable one."""
        self._db = db
        self._sqlite = sqlite
        self._key = key
        self._store = store
        self._saved = store.load(key) or empty
        self._limit_ms = self._saved.clock_limit_ms
        self._clock_ms = clock_ms
        self._schema_version: int | None = None

    def committed(self, tx: Tx, clock_ms: int, schema_version: int) -> None:
        """Update the manifest if the transaction changed anything in it."""
        was_rewound = clock_ms < self._clock_ms  # a deliberate rewind lowers the limit too
        expired = was_rewound or clock_ms >= self._limit_ms
        self._clock_ms = clock_ms
        if expired:
            self._limit_ms = self._clock_ms + CLOCK_LEASE_MS
        # The manifest also copies the SQL schema, and some internal rows whose writers set `manifest_touched`.
        if expired or tx.manifest_touched or self._schema_version != schema_version:
            self._schema_version = schema_version
            try:
                self._update()
            except (MeshError, self._sqlite.Error, TypeError, OverflowError) as error:
                self._store.warn(error)  # the commit stands, so it must not be reported as failed

    def _update(self) -> None:
        """Save the manifest if it has changed. Membership records are only ever added to it."""
        with self._db.snapshot() as tx:
            current = read_manifest(tx)
        # A damaged database must not overwrite the state needed to repair it.
        manifest = replace(
            current,
            mesh_id=self._saved.mesh_id,
            founder=self._saved.founder,
            records=list(dict.fromkeys([*self._saved.records, *current.records])),
            clock_limit_ms=self._limit_ms,
            encrypted=self._saved.encrypted,
        )
        if manifest != self._saved:
            self._store.save(self._key, manifest)
            self._saved = manifest
