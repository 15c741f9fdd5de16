"""Store the members' table definitions, version changes and history cuts (protocol §21).

They share their positions with the membership records, so one cursor per peer delivers both in order.
"""

import struct
from functools import lru_cache
from typing import Any, Final, NamedTuple

from meshnode.errors import REPAIR_ADVICE, CorruptStateError, EnvelopeError
from meshnode.model.ancestry import NODE_FILE
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.schema_records import (
    PSEUDO_SCHEMA,
    HistoryCut,
    Published,
    SchemaRecord,
    TableDefinition,
    VersionChange,
    parse_schema_record_untrusted,
    split_schema_record_untrusted,
)
from meshnode.store.log import records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Queryable, Tx

_GENERATION: Final = "schema_generation"
_VERSIONS: Final = "name IS NULL ORDER BY signer, issued, record_id"
_CLOCK: Final = struct.Struct(">QQ")
_CACHED_BYTES: Final = 4096  # larger records are parsed each time, which bounds the cache's memory


class Usage(NamedTuple):
    records: int
    size: int


def definitions(tx: Queryable) -> list[Published[TableDefinition]]:
    """Return each signer's latest definition of each table, including this site's and those of removed tables."""
    return _read(tx, "name IS NOT NULL AND NOT cut ORDER BY schema, name, signer")


def version_changes(tx: Queryable) -> list[Published[VersionChange]]:
    """Return the version changes of adopted files, each signer's in the order in which it issued them."""
    return [each for each in _read(tx, _VERSIONS) if each.body.file != NODE_FILE]


def announcements(tx: Queryable) -> list[Published[VersionChange]]:
    """Return the records by which members announce the periods in which their events carry ancestry (protocol §27).

    They are stored as version changes of the pseudo file NODE_FILE. Each signer's come in the order of issue.
    """
    return [each for each in _read(tx, _VERSIONS) if each.body.file == NODE_FILE]


def definition_by(tx: Queryable, signer: bytes, schema: str, table: str) -> TableDefinition | None:
    """Return a signer's latest definition of a table, or None if it has published none."""
    found = _read(tx, "signer = ? AND schema = ? AND name = ? AND NOT cut", signer, schema, table)
    return found[0].body if found else None


def cut_by(tx: Queryable, signer: bytes, schema: str, table: str) -> HistoryCut | None:
    """Return a signer's latest history cut of a table, or None if it has published none."""
    found = _read(tx, "signer = ? AND schema = ? AND name = ? AND cut", signer, schema, table)
    return found[0].body if found else None


def raw_cut_by(tx: Queryable, signer: bytes, schema: str, table: str) -> list[bytes]:
    """Return the signed bytes of that cut, if there is one."""
    query = "SELECT record FROM meshnode_schema_records WHERE signer = ? AND schema = ? AND name = ? AND cut"
    return [record for (record,) in tx.execute(query, (signer, schema, table))]


def cuts_of(tx: Queryable, schema: str, table: str) -> list[Published[HistoryCut]]:
    """Return each signer's latest history cut of a table."""
    return _read(tx, "schema = ? AND name = ? AND cut ORDER BY signer", schema, table)


def definitions_of(tx: Queryable, schema: str, table: str) -> list[TableDefinition]:
    """Return each signer's latest definition of a table, oldest first."""
    return [each.body for each in signed_definitions_of(tx, schema, table)]


def signed_definitions_of(tx: Queryable, schema: str, table: str) -> list[Published[TableDefinition]]:
    """Return those definitions with their signers."""
    return _read(tx, "schema = ? AND name = ? AND NOT cut ORDER BY issued, signer", schema, table)


def generation(tx: Queryable) -> int:
    """Return a number that changes whenever a record about tables is stored."""
    return int(meta.read(tx, _GENERATION) or 0)


def raw_records(tx: Queryable) -> list[bytes]:
    """Return the signed bytes of all records, in the order in which they were stored."""
    return [row[0] for row in tx.execute("SELECT record FROM meshnode_schema_records ORDER BY position")]


def subjects(tx: Queryable, after: int = 0) -> list[tuple[int, bytes, str | None, str | None, int]]:
    """Return the position, signer, schema, table and raw flag of each record after a position."""
    query = "SELECT position, signer, schema, name, raw FROM meshnode_schema_records WHERE position > ? ORDER BY 1"
    return list(tx.execute(query, (after,)).fetchall())


def is_stored(tx: Queryable, record_id: bytes) -> bool:
    query = "SELECT 1 FROM meshnode_schema_records WHERE record_id = ?"
    return tx.execute(query, (record_id,)).fetchone() is not None


def last_issued(tx: Queryable, signer: bytes, *, of_pseudo_tables: bool) -> Hlc:
    """Return the highest `issued` among a signer's cuts of the pseudo tables, or else among its other records."""
    query = "SELECT max(issued) FROM meshnode_schema_records WHERE signer = ? AND (schema IS ?) = ?"
    (packed,) = tx.execute(query, (signer, PSEUDO_SCHEMA, of_pseudo_tables)).fetchone()
    return ZERO if packed is None else Hlc(*_CLOCK.unpack(packed))


def is_superseded(tx: Queryable, record: SchemaRecord) -> bool:
    """Return whether a later record of the same kind and table by the same signer is stored."""
    row = tx.execute(
        "SELECT 1 FROM meshnode_schema_records WHERE signer = ? AND schema = ? AND name = ? AND cut = ?"
        " AND (issued, record_id) > (?, ?)",
        (record.signer, *_table_of(record), _CLOCK.pack(*record.body.issued), record.record_id),
    ).fetchone()
    return row is not None


def usage_with(tx: Queryable, record: SchemaRecord) -> Usage:
    """Return the storage that the record's signer would use with this record, and without the one that it replaces.

    A version change has NULL for its table, so it neither replaces a record nor is replaced.
    """
    count, size = tx.execute(
        "SELECT count(*), total(length(record)) FROM meshnode_schema_records"
        " WHERE signer = ? AND (schema = ? AND name = ? AND cut = ?) IS NOT 1",
        (record.signer, *_table_of(record)),
    ).fetchone()
    return Usage(count + 1, int(size) + len(record.data))


def insert(tx: Tx, record: SchemaRecord) -> None:
    """Store a verified record at the next position, and delete the record that it replaces."""
    body = record.body
    tx.status_touched = True
    tx.execute(
        "INSERT OR REPLACE INTO meshnode_schema_records"
        " (position, record_id, signer, issued, schema, name, cut, raw, record) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
        (
            records.allocate_position(tx),
            record.record_id,
            record.signer,
            _CLOCK.pack(*body.issued),
            *_table_of(record),
            not isinstance(body, VersionChange) and body.raw,  # whether its table has the class `raw`
            record.data,
        ),
    )
    if record.is_about_tables:
        meta.write(tx, _GENERATION, generation(tx) + 1)


def _table_of(record: SchemaRecord) -> tuple[str | None, str | None, bool]:
    """Return the schema and table that a record is about, if any, and whether it is a history cut."""
    body = record.body
    if isinstance(body, VersionChange):
        return None, None, False
    return body.schema, body.table, isinstance(body, HistoryCut)


def _read(tx: Queryable, clause: str, *values: object) -> list[Published[Any]]:
    """Decode the records that match an SQL clause. Raises CorruptStateError if one is damaged."""
    query = f"SELECT record_id, record FROM meshnode_schema_records WHERE {clause}"  # noqa: S608  # constant SQL
    found = []
    for record_id, data in tx.execute(query, values).fetchall():
        record = None
        if type(data) is bytes:
            record = _parse(data) if len(data) > _CACHED_BYTES else _parse_cached(data)
        if record is None or record.record_id != record_id:
            raise CorruptStateError(f"a schema record in the database cannot be read; {REPAIR_ADVICE}")
        found.append(Published(record.signer, record.body))
    return found


def _parse(data: bytes) -> SchemaRecord | None:
    try:
        return parse_schema_record_untrusted(split_schema_record_untrusted(data), data)
    except EnvelopeError:
        return None


_parse_cached: Final = lru_cache(maxsize=2048)(_parse)
