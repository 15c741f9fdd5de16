"""Check the internal state that only a rebuild can repair: table layouts, meta values and membership records."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from contextlib import closing
from functools import lru_cache
from types import ModuleType
from typing import Final

import msgspec

from meshnode.codec.cose import check_signature
from meshnode.codec.digest import blake3_256
from meshnode.engine.members.membership import load_membership
from meshnode.errors import CodecError, CorruptStateError, EnvelopeError
from meshnode.model.record import split_record_untrusted
from meshnode.model.schema_records import split_schema_record_untrusted
from meshnode.store.delivery import bundles, frontier, policies
from meshnode.store.log import changes, schema_records
from meshnode.store.sqlite import meta, migrations
from meshnode.store.sqlite.database import Tx, no_fault
from meshnode.store.sqlite.id_maps import TableNumbers
from meshnode.store.tables import adopted_files, catalog, origins, renames, shapes, whole_files

UNREADABLE: Final = (
    *(CorruptStateError, CodecError, EnvelopeError, msgspec.DecodeError, struct.error),
    *(TypeError, ValueError, LookupError, AttributeError, OverflowError),
)
"""Raised by the store's readers when a column holds something that the node never writes."""

# The tables of delivery state in each direction, without their `meshnode_` prefix.
SENDING: Final = ("outbound", "staged", "epochs", "reoffers", "answers", "backfills")
RECEIVING: Final = ("inbound", "acks")
_REPAIRED_IN_PLACE: Final = frozenset(
    f"meshnode_{name}" for name in (*SENDING, *RECEIVING, "requests", "log", "rows", "log_counts", "held")
)
_COUNTERS: Final = ("next_", "indirect_before_", "links", "policy_generation", "schema_generation")  # name prefixes
# Each counter, with a query for the highest value that it has handed out.
_SEQUENCES: Final = (
    (meta.NEXT_CHANGE, "SELECT max(seq) FROM meshnode_changes"),
    ("next_record_position", "SELECT max(position) FROM meshnode_records"),
    ("next_record_position", "SELECT max(position) FROM meshnode_schema_records"),
)


def state_faults(tx: Tx, sqlite: ModuleType) -> list[str]:
    """Describe each fault. Values and records are checked only if the tables that hold them are intact."""
    try:
        return list(_table_faults(tx, sqlite)) or [*_value_faults(tx), *_record_faults(tx)]
    except UNREADABLE as error:
        return [f"unreadable internal state: {error}"]


def mistyped(tx: Tx, table: str) -> str:
    """Return an SQL condition for the rows of an internal table that hold a value of the wrong type."""
    tests = [f"typeof({name}) NOT IN ('null', '{kind.lower()}')" for name, kind in _columns(tx, table) if kind]
    return " OR ".join(tests) or "0"


def _columns(tx: Tx, table: str) -> list[tuple[str, str]]:
    return list(tx.execute("SELECT name, type FROM pragma_table_info(?, 'main')", (table,)))


@lru_cache(maxsize=2)
def _expected_schema(sqlite: ModuleType) -> dict[str, list[tuple[str, str]]]:
    """Return the names in an undamaged schema, with the columns of each table."""
    with closing(sqlite.connect(":memory:")) as connection:
        tx = Tx(connection, no_fault)
        migrations.migrate(tx)
        return {name: _columns(tx, name) for (name,) in tx.execute("SELECT name FROM sqlite_master").fetchall()}


def _table_faults(tx: Tx, sqlite: ModuleType) -> Iterator[str]:
    """Yield the internal tables and indexes that are missing or altered, or hold values of the wrong type."""
    present = {name for (name,) in tx.execute("SELECT name FROM main.sqlite_master")}
    for name, columns in _expected_schema(sqlite).items():
        if name not in present or _columns(tx, name)[: len(columns)] != columns:
            yield f"{name} is missing or altered"
        # An index has no `columns`. A fault here forces a rebuild, so tables with a cheaper repair are skipped.
        elif columns and name not in _REPAIRED_IN_PLACE:
            sql = f"SELECT 1 FROM {name} WHERE {mistyped(tx, name)} LIMIT 1"  # noqa: S608
            if tx.execute(sql).fetchall():
                yield f"{name} holds a value of the wrong type"


def _value_faults(tx: Tx) -> Iterator[str]:
    """Yield the faults of internal values. Most are read only to see whether their reader raises."""
    for read in (
        meta.read_clock,
        policies.read,
        catalog.read_seen,
        changes.current_epoch,
        frontier.read,
        bundles.bundled_to,
    ):
        read(tx)
    meta.read_bytes(tx, meta.SITE)
    meta.read_bytes(tx, meta.INCARNATION)
    for (name,) in tx.execute("SELECT name FROM meshnode_meta").fetchall():
        if name.startswith(_COUNTERS):
            meta.read_counter(tx, name)
    for entry in TableNumbers().known(tx):
        shapes.read(tx, entry.no or 0)
        renames.read(tx, entry.no)
    adopted_files.read_all(tx)
    whole_files.read_all(tx)
    origins.read(tx)
    for (site_no,) in tx.execute("SELECT DISTINCT site_no FROM meshnode_bundles").fetchall():
        bundles.for_peer(tx, site_no)
    for (change,) in tx.execute("SELECT change FROM meshnode_changes"):
        changes.unpack(change)
    sql = "SELECT 1 FROM meshnode_rows WHERE table_no NOT IN (SELECT no FROM meshnode_tables) LIMIT 1"
    if tx.execute(sql).fetchall():
        yield "rows belong to a table that is not listed"
    for name, sql in _SEQUENCES:
        if meta.read_counter(tx, name) <= (tx.execute(sql).fetchone()[0] or 0):
            yield f"the counter {name} is too low"


def _record_faults(tx: Tx) -> Iterator[str]:
    """Yield the faults of the signed records. An unreadable record or a bad signature raises instead."""
    mesh_id = meta.read_bytes(tx, meta.MESH_ID)
    membership = load_membership(tx, meta.read_bytes(tx, meta.FOUNDER))
    # A signature can be checked only if its signer's key is known. Until then the record is not `verified`.
    stored = tx.execute("SELECT position, record_id, record, verified FROM meshnode_records").fetchall()
    for position, record_id, data, verified in stored:
        envelope = split_record_untrusted(data)
        if blake3_256(data) != record_id:
            yield f"membership record {position} does not match its id"
        elif verified and (key := membership.key_of(envelope.kid)) is not None:
            check_signature(envelope, mesh_id, key)
    schema_records.definitions(tx)  # this and the next raise for an undecodable record
    schema_records.version_changes(tx)
    for data in schema_records.raw_records(tx):
        envelope = split_schema_record_untrusted(data)
        if (key := membership.key_of(envelope.kid)) is not None:
            check_signature(envelope, mesh_id, key)
    if {site for (site,) in tx.execute("SELECT site FROM meshnode_keyring")} != membership.by_site.keys():
        yield "the membership records do not match the keyring"
