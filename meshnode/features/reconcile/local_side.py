"""Answer comparison queries from a completed scan, and queue missing events for resending (profile §15).

A query asks for the totals of TABLES or of hash RANGES, the ITEMS in ranges, the NAMES that identify items, or WHY this
side lacks them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from meshnode.engine.core.context import Context
from meshnode.engine.delivery.outbox import stream_of
from meshnode.features.reconcile.item_lookup import ItemLookup
from meshnode.features.reconcile.scanner import ItemLocation, SnapshotScan
from meshnode.features.reconcile.table_negotiation import ReplicatedTables
from meshnode.limits import COMPARED_BYTES
from meshnode.model.membership import Membership
from meshnode.model.scope import Scope
from meshnode.store.delivery import resend_queue
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableNumbers
from meshnode.wire import comparison
from meshnode.wire.comparison import Name, Range, name_bytes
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
        """Return the log positions of these event items, skipping those that were not listed."""
        locations = [self._locations.get(each) for each in items]
        return [each.position for each in locations if each is not None and each.set == comparison.EVENTS]

    def _list_items(self, tx: Tx, ranges: Sequence[Range]) -> tuple[bytes, ...]:
        """Return the concatenated items of each range, and cache their locations for the queries that follow."""
        lists = self._scan.items(tx, ranges)
        for found in lists:
            self._cache_locations(found)
        return tuple(b"".join(found) for found in lists)

    def _cache_locations(self, found: dict[bytes, ItemLocation]) -> None:
        """Remember where these items are stored, first emptying the cache if it would exceed its limit."""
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
