"""Sign, parse and validate schema records (profile §21)."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise
from typing import Any, Final

import msgspec

from meshnode import limits
from meshnode.codec import cbor, cose
from meshnode.codec.digest import DIGEST_BYTES, blake3_256
from meshnode.errors import CodecError, MalformedError
from meshnode.model.event import is_reserved
from meshnode.model.hlc import U64_MAX, Hlc
from meshnode.model.schema_records import (
    CHECKSUM_MASK,
    MAX_ORIGINS,
    MAX_REVISION,
    MAX_SQL_BYTES,
    MAX_STEPS,
    ORIGIN_BYTES,
    STEP_BYTES,
    ColumnDefinition,
    Creation,
    FileTable,
    HistoryCut,
    SchemaBody,
    TableDefinition,
    VersionChange,
    is_type_name,
)
from meshnode.model.site import SITE_BYTES, SiteKey

TABLE: Final = "sovm/ssp-table-v1"
VERSION: Final = "sovm/ssp-version-v1"
CUT: Final = "sovm/ssp-cut-v1"
ON_DELETE: Final = frozenset(("NO ACTION", "RESTRICT", "SET NULL", "SET DEFAULT", "CASCADE"))

_BODIES: Final[dict[str, type[SchemaBody]]] = {
    TABLE: TableDefinition,
    VERSION: VersionChange,
    CUT: HistoryCut,
}
_INT64: Final = range(-(2**63), 2**63)
_LABEL_BYTES: Final = 1024
_RULE_BYTES: Final = 32


class SchemaRecord(msgspec.Struct, frozen=True):
    record_id: bytes
    signer: bytes
    data: bytes
    body: SchemaBody


def is_schema_record(data: bytes) -> bool:
    """Return whether a message claims one of the schema content types."""
    return cose.content_type_of_untrusted(data, _BODIES) is not None


def _encode_body(body: SchemaBody) -> bytes:
    """Return the payload for a body. Raises MalformedError if a value has no CBOR encoding."""
    try:
        return cbor.encode(_with_lists(msgspec.to_builtins(body, builtin_types=(bytes,))))
    except (CodecError, TypeError) as error:
        raise MalformedError(str(error)) from None


def seal_schema_record(key: SiteKey, mesh_id: bytes, body: SchemaBody) -> SchemaRecord:
    """Sign a body. Raises MalformedError if peers would drop the record."""
    content_type = next(name for name, kind in _BODIES.items() if isinstance(body, kind))
    data = cose.seal(content_type, key.site, _encode_body(body), external_aad=mesh_id, sign=key.sign)
    return parse_schema_record_untrusted(split_schema_record_untrusted(data), data)


def split_schema_record_untrusted(data: bytes) -> cose.Envelope:
    """Check a record's size and type, and split its envelope."""
    if len(data) > limits.SCHEMA_RECORD_BYTES:
        raise MalformedError(f"a schema record of {len(data)} bytes exceeds the limit of {limits.SCHEMA_RECORD_BYTES}")
    content_type = cose.content_type_of_untrusted(data, _BODIES)
    if content_type is None:
        raise MalformedError("not a schema record")
    return cose.split_untrusted(data, content_type)


def parse_schema_record_untrusted(envelope: cose.Envelope, data: bytes) -> SchemaRecord:
    """Parse a record whose signature has been verified. Raises MalformedError if it is invalid.

    Unknown fields are ignored, so that later releases can add some.
    """
    try:
        cbor.check_items_untrusted(envelope.payload, limits.SCHEMA_RECORD_ITEMS)
        fields = cbor.decode_untrusted(envelope.payload)
        body: SchemaBody = msgspec.convert(fields, _BODIES[envelope.content_type], builtin_types=(bytes,))
    except (CodecError, msgspec.ValidationError) as error:
        raise MalformedError(f"invalid schema record: {error}") from None
    _check_hlc(body.issued)
    if isinstance(body, TableDefinition):
        _check_table(body)
    elif isinstance(body, HistoryCut):
        _check_cut(body)
    else:
        _check_version(body)
    return SchemaRecord(blake3_256(data), envelope.kid, data, body)


def _with_lists(value: Any) -> Any:
    """Replace nested tuples with lists, because the CBOR encoder takes no tuples."""
    if isinstance(value, dict):
        return {name: _with_lists(item) for name, item in value.items()}
    return [_with_lists(item) for item in value] if isinstance(value, list | tuple) else value


def _require(condition: bool, rule: str) -> None:
    if not condition:
        raise MalformedError(f"invalid schema record: {rule}")


def _check_hlc(hlc: Hlc) -> None:
    _require(all(0 <= part <= U64_MAX for part in hlc), "a clock must be two unsigned 64-bit integers")


def _check_names(names: Iterable[str]) -> None:
    valid = all(name and "\0" not in name and len(name.encode()) <= limits.NAME_BYTES for name in names)
    _require(valid, f"a name must be 1 to {limits.NAME_BYTES} bytes, without NUL")


def _check_table(table: TableDefinition) -> None:
    """Raise MalformedError unless a definition is valid. One that announces the table's removal needs no key."""
    _check_names((table.schema, table.table))
    _require(not is_reserved(table.schema, table.table), "the table's name is reserved")
    _require(bool(table.key) or table.removed, "a table needs a key")
    _require(len(table.key) <= limits.KEY_COLUMNS, f"a key has at most {limits.KEY_COLUMNS} columns")
    _require(len(table.columns) <= limits.PAYLOAD_COLUMNS, f"a table has at most {limits.PAYLOAD_COLUMNS} columns")
    columns = (*table.key, *table.columns)
    for column in columns:
        _check_column(column)
    folded = {column.name.encode().lower() for column in columns}  # SQLite folds only ASCII
    _require(len(folded) == len(columns), "two columns have the same name")
    if table.file is not None:
        _check_file(table.file)


def _check_column(column: ColumnDefinition) -> None:
    _require(len(column.former_names) <= limits.FORMER_NAMES, f"at most {limits.FORMER_NAMES} former names are allowed")
    _check_names((column.name, *column.former_names))
    _require(is_type_name(column.type), "a column's type must be a plain SQLite type name")
    _require(len(column.merge.encode()) <= _RULE_BYTES, f"a merge rule's name has at most {_RULE_BYTES} bytes")
    _require(0 <= column.merge_revision <= MAX_REVISION, "a merge rule's revision must fit in 63 bits")
    # `filler` is the value that a migration gave to the existing rows when it added the column.
    for value in (column.default, column.filler):
        scalar = value in _INT64 if type(value) is int else not isinstance(value, list | dict)
        _require(scalar, "a default must be a column value")
    versions = (*column.rewritten_by, *column.swept_by)  # those whose migrations changed the column's values
    _require(all(0 < len(each) <= DIGEST_BYTES for each in versions), "a version id has 1 to 32 bytes")


def _check_file(file: FileTable) -> None:
    """Validate the part of a definition that describes the table in an adopted file."""
    _require(file.file in _INT64, "a file number must fit in 64 bits")
    # An answer is a column and the table that the user said it refers to, or "" for none.
    _check_names((file.name, *(name for answer in file.answers for name in answer if name)))
    _require(file.profile is None or 0 <= file.profile.at_ms <= MAX_REVISION, "a time must fit in 63 bits")
    if file.creation is not None:
        _check_creation(file.creation, file.name)
    for unique in file.uniques:
        _require(0 < len(unique) <= limits.PAYLOAD_COLUMNS, "a unique constraint has too few or too many columns")
        _check_names(unique)
    for reference in file.references:
        _require(0 < len(reference.columns) <= limits.PAYLOAD_COLUMNS, "a foreign key has too few or too many columns")
        _require(len(reference.parent_columns) in (0, len(reference.columns)), "a foreign key's sides must match")
        _check_names((reference.parent, *reference.columns, *reference.parent_columns))
        _require(reference.on_delete in ON_DELETE, "on_delete must be an SQL foreign key action")


def _check_creation(creation: Creation, table: str) -> None:
    """Validate the record of a table that the application created at run time.

    An origin is the id of one creation of the table. `dropped` has those of earlier tables with this name.
    """
    for origins in (creation.origins, creation.dropped):
        _require(len(origins) <= MAX_ORIGINS, f"a table has at most {MAX_ORIGINS} origins")
        _require(all(len(each) == ORIGIN_BYTES for each in origins), f"an origin has {ORIGIN_BYTES} bytes")
    _require(not creation.objects or creation.objects[0].name == table, "the first object must be the table")
    _require(sum(each.size for each in creation.objects) <= MAX_SQL_BYTES, "a table's statements are too long")


def _check_cut(cut: HistoryCut) -> None:
    """Raise MalformedError unless a history cut is valid. `authors` counts and checksums each site's events."""
    _check_names((cut.schema, cut.table))
    _require(not is_reserved(cut.schema, cut.table), "the table's name is reserved")
    _require(all(0 <= each <= U64_MAX for each in (cut.until_ms, cut.erased_ms)), "a time must not be negative")
    _require(len(cut.authors) <= limits.FRONTIER_SITES, f"a cut has at most {limits.FRONTIER_SITES} authors")
    for author in cut.authors:
        _check_hlc(author.newest)
        _require(len(author.site) == SITE_BYTES, f"a site id has {SITE_BYTES} bytes")
        _require(0 <= author.events <= U64_MAX and 0 <= (author.checksum or 0) <= CHECKSUM_MASK, "invalid sums")
    # A pause is a span of clocks in which the signer's store has had no event of its own (profile §27.8).
    pauses = cut.pauses or ()
    _require(len(pauses) <= limits.PAUSES_PER_SITE, f"a cut has at most {limits.PAUSES_PER_SITE} pauses")
    for pause in pauses:
        _check_hlc(pause.after)
        _check_hlc(pause.before)


def _check_version(change: VersionChange) -> None:
    """Validate an adopted file's change of application version. Its steps are hashes of migration names."""
    _require(change.file in _INT64, "a file number must fit in 64 bits")
    _check_hlc(change.after)
    _require(0 <= change.until_ms <= U64_MAX, "a time must not be negative")
    _check_names((*change.created, *change.dropped))
    version = change.version
    if version is None:  # as when the user has turned version checks off
        return
    _require(version.number in _INT64, "a version number must fit in 64 bits")
    _require(len(version.label.encode()) <= _LABEL_BYTES, f"a version label has at most {_LABEL_BYTES} bytes")
    _require(len(version.steps) <= MAX_STEPS, f"a version has at most {MAX_STEPS} steps")
    _require(all(len(step) == STEP_BYTES for step in version.steps), f"a step has {STEP_BYTES} bytes")
    _require(all(one <= other for one, other in pairwise(version.steps)), "the steps must be sorted")
