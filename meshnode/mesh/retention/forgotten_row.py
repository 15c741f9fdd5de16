"""Describe a row that is about to be forgotten, so that it can be recognized where the log does not reach."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from meshnode.codec import cbor
from meshnode.engine.core.context import Context
from meshnode.mesh.retention import erasure
from meshnode.model.event import KeyValue
from meshnode.model.tokens import without_internal
from meshnode.store.blobs import large_values
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx


class ForgottenRow(NamedTuple):
    schema: str
    table: str  # its name in the mesh
    key: Mapping[str, KeyValue]  # as an application has it
    stored_keys: Sequence[Mapping[str, KeyValue]]  # with the columns that the protocol adds
    is_numbered: bool  # a copy may have it under another key, and another row under this one
    versions: Sequence[Mapping[str, Any]]  # its values after each logged write


class Leftovers(NamedTuple):
    """The places outside the log that may still hold a row, as in `ForgetReport`."""

    copies: list[str]
    remnants: dict[str, list[str]]


def describe(context: Context, tx: Tx, schema: str, name: str, key: Mapping[str, KeyValue]) -> ForgottenRow:
    """Read a row's history. Raises UsageError if the key is invalid."""
    table, keys = erasure.stored_keys_of(context, tx, schema, name, key)
    versions = [version for each in keys for version in _versions(tx, table.no, cbor.encode(dict(each)))]
    return ForgottenRow(schema, name, without_internal(key), keys, table.has_token, versions)


def _versions(tx: Tx, table_no: int, key_bytes: bytes) -> Iterator[dict[str, Any]]:
    values: dict[str, Any] = {}
    for _, event in event_log.of_row(tx, table_no, key_bytes, annotations=True):
        if written := without_internal(event.written_or_lost):
            values = values | large_values.load_available(tx, written)
            yield values
