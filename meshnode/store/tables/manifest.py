"""The manifest: the state that a device needs to rejoin its mesh after losing the database. It holds no row values."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import msgspec

from meshnode.codec.digest import blake3_256
from meshnode.store.log import records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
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
    pragmas: dict[str, int | str] = {}
    schema: list[SchemaObject] = []
    rows: dict[str, list[dict[str, Any]]] = {}  # by internal table
    former_shapes: dict[int, bytes] = {}  # by number, of the tables that replicated once and no longer do
    whole_files: list[WholeFile] = []


def is_schema_object(values: Any) -> bool:
    """Return whether these values have the shape of a `sqlite_master` row."""
    shape = [type(value) for value in values]
    typed = shape in ([str, str, str, int, str], [str, str, str, int, type(None)])
    return typed and values[0] in ("table", "index", "view", "trigger")


def read_manifest(tx: Tx) -> Manifest:
    """Collect the manifest from a database, leaving out damaged records and schema rows."""
    objects = tx.execute("SELECT type, name, tbl_name, rootpage, sql FROM main.sqlite_master ORDER BY rowid").fetchall()
    files = [
        {"no": file.no, "path": file.path, "options": msgspec.msgpack.encode(file.options)}
        for file in adopted_files.read_all(tx)  # without the released ones, which a rebuild must not adopt again
    ]
    return Manifest(
        mesh_id=meta.read_bytes(tx, meta.MESH_ID),
        founder=meta.read_bytes(tx, meta.FOUNDER),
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
