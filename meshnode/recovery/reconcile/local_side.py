"""Answer comparison queries from a completed scan, and queue missing events for resending (protocol §15).

A query asks for the totals of TABLES or of hash RANGES, the ITEMS in ranges, the NAMES that identify items, or WHY this
side lacks them. The reasons are HORIZON (removed by retention), POLICY (not replicated here), SCHEMA (does not fit the
table), WAITED_FOR (in transit) and UNEXPLAINED (a fault). A name gives its table as an index into the agreed tables.
"""

from collections.abc import Sequence
from typing import Any, Final

from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import covers
from meshnode.engine.delivery.outbox import stream_of
from meshnode.errors import CodecError, EnvelopeError
from meshnode.limits import COMPARED_BYTES, EVENT_BYTES
from meshnode.model.hlc import Hlc, hlc_of_rank, rank_bytes
from meshnode.model.membership import Membership
from meshnode.model.origin_keys import may_sign
from meshnode.model.scope import Scope
from meshnode.recovery.reconcile.scan_queries import ComparedRow, ComparedTable, encode_clocks
from meshnode.recovery.reconcile.scanner import ItemLocation, RowClassifier, SnapshotScan, open_table
from meshnode.recovery.reconcile.table_negotiation import ReplicatedTables
from meshnode.store.blobs import waiting_rows
from meshnode.store.delivery import inbound, resend_queue
from meshnode.store.delivery.inbound import read_request
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.delivery.peer_delivery import PeerDelivery
from meshnode.store.log import event_log, held, watermarks
from meshnode.store.sqlite import stored_events
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableEntry, TableNumbers
from meshnode.store.sqlite.u64 import from_sql
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.earlier_deletes import EarlierDeletes
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.wire import comparison
from meshnode.wire.comparison import Agreement, EventName, Name, Range, RowName, name_bytes
from meshnode.wire.range_tree import DEPTH, leaf_of

PLACES: Final = 65_536  # limit on cached item locations, in case a peer lists everything

_NOWHERE: Final = -1  # the site number of a peer with no stored state


class LocalSide:
    """Answers queries from any snapshot. Changes since the scan appear as differences."""

    def __init__(self, scan: SnapshotScan, peer: bytes, path: str, offered: Scope) -> None:
        self._scan = scan
        self._peer = peer
        self._path = path
        self._offered = offered
        self._locations: dict[bytes, ItemLocation] = {}

    def answer_untrusted(self, tx: Tx, kind: str, arguments: Sequence[Any], membership: Membership) -> tuple[Any, ...]:
        """Answer any query that only reads, truncating the result to fit one frame."""
        match kind:
            case comparison.TABLES:
                return self._scan.totals()
            case comparison.RANGES:
                return tuple(self._scan.children(each) for each in arguments)
            case comparison.ITEMS:
                return self._list_items(tx, arguments)
        lookup = self._lookup(tx, membership)
        if kind == comparison.WHY:
            return tuple(lookup.explain_missing_untrusted(each) for each in arguments)
        self._locate(tx, arguments)  # the remaining kind is NAMES
        return _names_that_fit(lookup, [self._locations.get(each) for each in arguments])

    def positions(self, items: Sequence[bytes]) -> list[int]:
        locations = [self._locations.get(each) for each in items]
        return [each.position for each in locations if each is not None and each.set == comparison.EVENTS]

    def _list_items(self, tx: Tx, ranges: Sequence[Range]) -> tuple[bytes, ...]:
        lists = self._scan.items(tx, ranges)
        for found in lists:
            self._cache_locations(found)
        return tuple(b"".join(found) for found in lists)

    def _cache_locations(self, found: dict[bytes, ItemLocation]) -> None:
        if len(self._locations) + len(found) > PLACES:
            self._locations.clear()
        self._locations.update(found)

    def _locate(self, tx: Tx, items: Sequence[bytes]) -> None:
        """Locate the items that have dropped out of the cache, by listing the smallest ranges that contain them."""
        known = {each: self._locations[each] for each in items if each in self._locations}
        leaves = sorted({leaf_of(each) for each in items if each not in known})
        ranges = [Range(set_no, DEPTH, leaf) for leaf in leaves for set_no in comparison.SETS]
        while ranges:
            lists = self._scan.items(tx, ranges)
            ranges = ranges[len(lists) :]  # one call lists only as many ranges as fit in a response
            known.update({item: found[item] for found in lists for item in items if item in found})
        self._cache_locations(known)

    def _lookup(self, tx: Tx, membership: Membership) -> ItemLookup:
        """Build the lookup for NAMES and WHY queries, under the current policy, which may differ from the scan's."""
        stream = Stream(self._peer, SiteNumbers().find(tx, self._peer) or _NOWHERE, self._path)
        replicated, numbers = ReplicatedTables(tx, self._offered), TableNumbers()
        tables = self._scan.agreement.tables
        is_replicated = [replicated.is_fully_replicated(numbers.entry(tx, each.schema, each.name)) for each in tables]
        return ItemLookup(tx, self._scan.agreement, stream, membership, is_replicated)


def _names_that_fit(lookup: ItemLookup, locations: Sequence[ItemLocation | None]) -> tuple[Name | None, ...]:
    """Describe as many items as fit in one response, and at least one. None stands for an unknown or vanished item."""
    names: list[Name | None] = []
    size = 0
    for location in locations:
        name = None if location is None else lookup.name(location)
        size += 1 if name is None else name_bytes(name)
        if names and size > COMPARED_BYTES:
            break
        names.append(name)
    return tuple(names)


def queue_resend(context: Context, peer: bytes, path: str, positions: Sequence[int]) -> int:
    """Add events to the peer's resend queue. They are sent first, subject to policy."""
    with context.transaction() as tx:
        resend_queue.add(tx, stream_of(context, tx, peer, path), resend_queue.EVENT, positions, waiting=False)
    return len(positions)


class ItemLookup:
    def __init__(
        self, tx: Tx, agreement: Agreement, stream: Stream, membership: Membership, is_replicated: Sequence[bool]
    ):
        self._tx = tx
        self._agreement = agreement
        self._membership = membership
        self._is_replicated = is_replicated  # per table, whether it is still fully replicated
        self._sites = SiteNumbers()
        self._earlier_deletes = EarlierDeletes(tx, membership.last_reader_admission())
        self._delivery = PeerDelivery(tx, stream.peer, stream.path)
        numbers = TableNumbers()
        self._entries = [numbers.entry(tx, each.schema, each.name) for each in agreement.tables]
        self._tables: dict[int, ComparedTable | None] = {}
        self._replicated_tables: dict[int, ReplicatedTable | None] = {}
        self._requests = [read_request(body) for _, _, body in inbound.all_requests(tx)]

    def name(self, location: ItemLocation) -> Name | None:
        if location.set == comparison.EVENTS:
            return self._event_name(location)
        table = self._table(location.table)
        row = table.row(location.key) if table is not None else None
        return None if row is None else self._row_name(location.table, row)

    def _event_name(self, location: ItemLocation) -> EventName | None:
        """Describe a logged event, and whether it is damaged or undelivered. Return None if it has left the log."""
        found = self._tx.execute(
            "SELECT site_no, table_no, physical, logical, event FROM meshnode_log WHERE position = ?",
            (location.position,),
        ).fetchone()
        if found is None:
            return None
        site_no, table_no, physical, logical, stored = found
        data = stored_events.load(self._tx, stored) if type(stored) is bytes else b""
        try:
            event = event_log.parse(data)
        except EnvelopeError:
            site, event_id = self._sites.site_of(self._tx, site_no), blake3_256(data)
            clock = (from_sql(physical), from_sql(logical))
            return EventName(comparison.EVENTS, location.table, site, *clock, event_id, b"", None, comparison.DAMAGED)
        is_delivered = self._delivery.has(location.position, site_no, table_no)
        state = comparison.DELIVERED if is_delivered else comparison.PENDING
        columns = None if event.columns is None else tuple(event.columns)
        key = event.key_bytes
        return EventName(comparison.EVENTS, location.table, event.site, *event.hlc, event.event_id, key, columns, state)

    def _row_name(self, table: int, row: ComparedRow) -> RowName:
        """Describe a row. It is FROZEN if it depends on events below the horizon, which one side may have dropped."""
        frozen = hlc_of_rank(row.lowest) < self._agreement.tables[table].horizon
        return RowName(
            comparison.FROZEN if frozen else comparison.ROWS,
            table,
            row.key,
            hlc_of_rank(row.lowest),
            hlc_of_rank(row.highest),
            comparison.item_of(self._agreement.key, encode_clocks(row)),
            row.state,
        )

    def _table(self, table: int) -> ComparedTable | None:
        if table not in self._tables:
            self._tables[table] = open_table(self._tx, self._agreement, table)
        return self._tables[table]

    def explain_missing_untrusted(self, name: Name) -> int:
        if name.table >= len(self._entries) or not self._is_replicated[name.table]:
            return comparison.POLICY
        if len(name.key) > EVENT_BYTES:  # no valid event has such a key
            return comparison.UNEXPLAINED
        if isinstance(name, RowName):
            return self._explain_missing_row(name)
        return self._explain_missing_event(name)

    def _explain_missing_row(self, name: RowName) -> int:
        entry, table = self._entries[name.table], self._table(name.table)
        if table is None:
            return comparison.SCHEMA
        if entry.no is not None and held.is_forgotten(self._tx, entry.no, name.key):
            return comparison.HORIZON
        # The row's events are here, but wait for the content of a large value.
        if entry.no is not None and waiting_rows.ranks(self._tx, entry.no, name.key):
            return comparison.WAITED_FOR
        row = table.row(name.key)
        # Our version of the row is reported as its own item, unless it has changed since the comparison began.
        changed_since_scan = row is not None and RowClassifier(self._agreement, name.table).set_of(row) is None
        return comparison.WAITED_FOR if changed_since_scan else comparison.UNEXPLAINED

    def _explain_missing_event(self, name: EventName) -> int:
        tx, entry = self._tx, self._entries[name.table]
        # A receipt is what remains of an event whose row was erased with `forget`.
        if held.has_receipt(tx, name.id) or name.hlc < entry.horizon:
            return comparison.HORIZON
        if self._membership.key_of(name.site) is None or self._membership.judge(name.site, name.hlc) is not None:
            return comparison.POLICY
        logged_reason = self._reason_if_logged(name)
        if logged_reason is not None:
            return logged_reason
        if self._is_waited_for(name, entry):
            return comparison.WAITED_FOR
        if not self._key_fits(name):
            return comparison.SCHEMA
        if self._was_deleted_before_reader(name, entry):
            return comparison.POLICY
        # `thinned`: one side may have dropped overwritten events, as compaction does.
        if self._agreement.thinned and self._is_superseded(name, entry):
            return comparison.HORIZON
        return comparison.UNEXPLAINED

    def _was_deleted_before_reader(self, name: EventName, entry: TableEntry) -> bool:
        """Return whether the event has values that are not sent to a reader, or in a bundle that one can read."""
        if entry.no is None or not name.columns:
            return False
        return rank_bytes(name.hlc, name.site, name.id) < self._earlier_deletes.last(entry.no, name.key)

    def _is_waited_for(self, name: EventName, entry: TableEntry) -> bool:
        """Return whether the event is expected: it was rejected here and will be resent, or a request covers it."""
        site_no = self._sites.find(self._tx, name.site)
        if site_no is not None and entry.no is not None:
            group = watermarks.load(self._tx, site_no, entry.no)
            if group is not None and name.hlc in group.rejected:
                return True
        return any(covers(each, name.site, entry.schema, entry.name) for each in self._requests)

    def _reason_if_logged(self, name: EventName) -> int | None:
        """Return a reason if the event is in the log after all: it came after the scan, or its key does not fit."""
        site_no = self._sites.find(self._tx, name.site)
        position = None if site_no is None else event_log.position_of(self._tx, site_no, name.hlc, name.id)
        if position is None:
            return None
        outline = event_log.outline_after(self._tx, position - 1, position, 1)
        has_unfit_key = any(state == event_log.UNRESOLVED for _, _, _, state in outline)
        return comparison.SCHEMA if has_unfit_key else comparison.WAITED_FOR

    def _key_fits(self, name: EventName) -> bool:
        """Return whether the event's key fits the local table. Without a table, the event would be held."""
        if name.table not in self._replicated_tables:
            entry = self._entries[name.table]
            found = open_replicated_table(self._tx, entry) if entry.registered else ""
            self._replicated_tables[name.table] = None if isinstance(found, str) else found
        replicated_table = self._replicated_tables[name.table]
        if replicated_table is None:
            return True
        try:
            key = cbor.decode_untrusted(name.key)
            # A key that names a device as its origin fits only in an event from that device.
            return isinstance(key, dict) and replicated_table.resolves(key) and may_sign(name.site, key)
        except CodecError, TypeError:
            return False

    def _is_superseded(self, name: EventName, entry: TableEntry) -> bool:
        """Return whether later events have overwritten all of this event (`merge.covering_set`)."""
        if entry.no is None:
            return False
        found = row_states.load(self._tx, entry.no, [name.key]).get(name.key)
        if found is None:
            return False
        state = found[0]
        rank = rank_bytes(Hlc(name.physical, name.logical), name.site, name.id)
        if state.tombstone is not None and state.tombstone > rank:
            return True
        is_delete = name.columns is None  # only a later delete supersedes it
        has_later_upsert = state.upsert is not None and state.upsert > rank
        if is_delete or not has_later_upsert:
            return False
        return all(each in state.columns and state.columns[each] > rank for each in name.columns or ())
