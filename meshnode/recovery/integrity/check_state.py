"""Check the internal state that only a rebuild can repair: table layouts, meta values, records and conflicts."""

import struct
from collections.abc import Iterator
from contextlib import closing
from functools import lru_cache
from types import ModuleType
from typing import Final

import msgspec

from meshnode.codec import cbor
from meshnode.codec.cose import check_signature
from meshnode.codec.digest import blake3_256
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict, EventConflict
from meshnode.engine.members.membership import stored_membership
from meshnode.errors import CodecError, CorruptStateError, EnvelopeError
from meshnode.model.conflict import Side
from meshnode.model.formatting import key_text
from meshnode.model.hlc import hlc_of_rank
from meshnode.model.record import split_record_untrusted
from meshnode.model.schema_records import split_schema_record_untrusted
from meshnode.recovery.integrity.findings import Findings
from meshnode.store.delivery import bundles, frontier, policies
from meshnode.store.log import changes, event_log, removed_ranges, schema_records
from meshnode.store.sqlite import layouts, meta, migrations
from meshnode.store.sqlite.database import Tx, no_fault
from meshnode.store.sqlite.id_maps import SiteNumbers, TableEntry, TableNumbers
from meshnode.store.tables import adopted_files, catalog, origins, renames, shapes, whole_files
from meshnode.util import own_connections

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
    with closing(own_connections.connect(":memory:", sqlite)) as connection:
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
    if layouts.has_damage(tx):
        yield "a copy of the column names of stored rows is damaged"
    sql = "SELECT 1 FROM meshnode_rows WHERE table_no NOT IN (SELECT no FROM meshnode_tables) LIMIT 1"
    if tx.execute(sql).fetchall():
        yield "rows belong to a table that is not listed"
    for name, sql in _SEQUENCES:
        if meta.read_counter(tx, name) <= (tx.execute(sql).fetchone()[0] or 0):
            yield f"the counter {name} is too low"


def _record_faults(tx: Tx) -> Iterator[str]:
    """Yield the faults of the signed records. An unreadable record or a bad signature raises instead."""
    mesh_id = meta.read_bytes(tx, meta.MESH_ID)
    membership = stored_membership(tx)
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


def check_conflicts(tx: Tx, findings: Findings) -> None:
    """Check that both events of each open conflict are in the log or were deliberately removed."""
    sites, tables = SiteNumbers(), TableNumbers()
    try:
        for conflict in conflict_store.read_all(tx):
            entry = tables.numbered(tx, conflict.table_no)
            for fault in _conflict_faults(tx, sites, entry, conflict):
                findings.add_difference(entry.text, f"conflict {conflict.id.hex()} of row {_key_text(conflict)}", fault)
                # Damage to the log would explain the fault, and can be repaired without a rebuild.
                if not (findings.repairable.gaps or findings.repairable.damaged):
                    findings.needs_rebuild = True
    except CorruptStateError as error:
        findings.require_rebuild("conflicts", str(error))


def is_intact(tx: Tx, wanted: bytes) -> bool:
    conflict = conflict_store.get(tx, wanted)
    if conflict is None:
        return False
    return not any(_conflict_faults(tx, SiteNumbers(), TableNumbers().numbered(tx, conflict.table_no), conflict))


def _conflict_faults(tx: Tx, sites: SiteNumbers, entry: TableEntry, conflict: Conflict) -> Iterator[str]:
    if conflict.between_events and conflict.identifying_ranks(entry) is None:
        yield "its id does not match its two events"
    for side, whose in ((conflict.ours, "our"), (conflict.theirs, "their")):
        # Only a conflict that later events can still affect needs its events.
        if conflict.watched and not _is_accounted_for(tx, sites, conflict, side):
            yield f"{whose} event is not in the log, and its removal was not recorded"


def _is_accounted_for(tx: Tx, sites: SiteNumbers, conflict: EventConflict, side: Side) -> bool:
    """Return whether one side's event is in the log, or may have been removed deliberately."""
    site_no = sites.find(tx, side.site)
    if site_no is not None and event_log.contains(tx, site_no, hlc_of_rank(side.rank), side.event_id):
        return True
    if side is conflict.ours and conflict.position:  # a conflict stores the log position of our side only
        return removed_ranges.is_recorded(tx, conflict.position)
    return removed_ranges.any_recorded(tx)  # its position is unknown


def _key_text(conflict: Conflict) -> str:
    try:
        return key_text(cbor.decode_untrusted(conflict.key_bytes))
    except CodecError:
        return "with an unreadable key"
