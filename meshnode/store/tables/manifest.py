"""The manifest: the state that a device needs to rejoin its mesh after losing the database. It holds no row values.

It includes an upper limit on the clock, so that a rebuilt node never reuses a reading.
"""

from types import ModuleType
from typing import Any, Final, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from meshnode.codec.digest import blake3_256
from meshnode.errors import MeshError
from meshnode.model.site import SiteKey
from meshnode.store.log import records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Database, Tx
from meshnode.store.tables import adopted_files, whole_files
from meshnode.store.tables.whole_files import WholeFile

_PRAGMAS: Final = ("encoding", "auto_vacuum", "user_version", "application_id")
_COLUMNS: Final = {
    "meshnode_tables": ("no", "schema", "name", "registered", "own_numbers", "class", "renames", "removed_class"),
    "meshnode_adopted": ("table_no",),
    "meshnode_forgotten": ("table_no", "key"),
    "meshnode_addresses": ("site", "address", "last_ok_ms"),
}
_FORMER_SHAPES: Final = "SELECT no, shape FROM meshnode_tables WHERE NOT registered AND typeof(shape) = 'blob'"

CLOCK_LEASE_MS: Final = 5000  # the manifest is rewritten once the clock has advanced this far


class SchemaObject(NamedTuple):
    """One row of `sqlite_master`."""

    type: str
    name: str
    table: str
    root: int
    sql: str | None


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """Stored as a MessagePack map, so a field with a default can be added later."""

    mesh_id: bytes = b""
    founder: bytes = b""
    records: list[bytes] = []
    clock_limit_ms: int = 0  # every HLC that this device issued is below it
    encrypted: bool = False
    file_key: bytes | None = None
    pragmas: dict[str, int | str] = {}
    schema: list[SchemaObject] = []
    rows: dict[str, list[dict[str, Any]]] = {}  # by internal table
    former_shapes: dict[int, bytes] = {}  # by number, of the tables that replicated once and no longer do
    whole_files: list[WholeFile] = []


def is_schema_object(values: Any) -> bool:
    shape = [type(value) for value in values]
    typed = shape in ([str, str, str, int, str], [str, str, str, int, type(None)])
    return typed and values[0] in ("table", "index", "view", "trigger")


def read_manifest(tx: Tx) -> Manifest:
    """Collect the manifest from a database, leaving out damaged records and schema rows."""
    objects = tx.fetch_all("SELECT type, name, tbl_name, rootpage, sql FROM main.sqlite_master ORDER BY rowid")
    files = [
        {"no": file.no, "path": file.path, "options": msgspec.msgpack.encode(file.options)}
        for file in adopted_files.read_all(tx)  # without the released ones, which a rebuild must not adopt again
    ]
    return Manifest(
        mesh_id=meta.read_bytes(tx, meta.MESH_ID),
        founder=meta.read_bytes(tx, meta.FOUNDER),
        file_key=meta.read(tx, meta.FILE_KEY),
        # A record's id is the hash of its bytes.
        records=[data for record_id, data in records.verified(tx) if blake3_256(data) == record_id],
        pragmas={name: tx.execute(f"PRAGMA {name}").fetchone()[0] for name in _PRAGMAS},
        schema=[SchemaObject(*row) for row in objects if is_schema_object(row)],
        rows={table: _rows(tx, table, names) for table, names in _COLUMNS.items()} | {"meshnode_files": files},
        former_shapes=dict(tx.execute(_FORMER_SHAPES).fetchall()),
        whole_files=whole_files.read_all(tx),
    )


def _rows(tx: Tx, table: str, names: tuple[str, ...]) -> list[dict[str, Any]]:
    found = tx.execute(f"SELECT {', '.join(names)} FROM {table}")  # noqa: S608  # constant SQL
    return [dict(zip(names, row, strict=True)) for row in found]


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
