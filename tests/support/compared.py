"""Both sides of a set reconciliation in one process, over plain sets or real databases (protocol §15)."""

from collections.abc import Iterable, Sequence
from typing import Any

from meshnode.model.scope import Scope
from meshnode.recovery.reconcile import table_negotiation
from meshnode.recovery.reconcile.classification import Divergence, classify_differences
from meshnode.recovery.reconcile.local_side import LocalSide
from meshnode.recovery.reconcile.range_search import Query, RangeSearch
from meshnode.recovery.reconcile.scanner import SnapshotScan
from meshnode.wire import comparison as words
from meshnode.wire.comparison import (
    Agreement,
    EventName,
    Range,
    TableDescriptor,
    TableTotals,
    Total,
    agree,
    match_tables,
)
from meshnode.wire.frame_decoder import decode_control_untrusted
from meshnode.wire.frames import CompareRequest, CompareResponse, encode_frame
from meshnode.wire.range_tree import LEAVES, RangeTree, leaf_of, leaves_of
from meshnode.wire.stream_state import PATH
from support.engines import Bench

NONCES = (b"n" * 16, b"m" * 16)


class SetSide:
    """A side backed by a plain set of items, from which it derives event names."""

    def __init__(self, items: Iterable[bytes]) -> None:
        self.items = sorted(items)
        self.tree = tree_of(self.items)

    def answer(self, ask: Query) -> tuple[Any, ...]:
        match ask.what:
            case words.TABLES:
                empty = Total(0, bytes(words.ITEM_BYTES))
                total = self.tree.total(Range(words.EVENTS, 0, 0))
                return tuple(TableTotals((total, empty, empty), 0, 0) for _ in ask.of)
            case words.RANGES:
                return tuple(self.tree.children(each) for each in ask.of)
            case words.ITEMS:
                return tuple(self._listed(each) for each in ask.of)
            case words.NAMES:
                return tuple(_name(each) for each in ask.of)
        return tuple(words.UNEXPLAINED for _ in ask.of)

    def _listed(self, wanted: Range) -> bytes:
        leaves = leaves_of(wanted)
        return b"".join(item for item in self.items if leaf_of(item) in leaves)


def tree_of(items: Iterable[bytes]) -> RangeTree:
    sums, counts = [0] * LEAVES, [0] * LEAVES
    for item in items:
        leaf = leaf_of(item)
        sums[leaf] ^= int.from_bytes(item, "big")
        counts[leaf] += 1
    return RangeTree(sums, counts)


def _name(item: bytes) -> EventName:
    return EventName(words.EVENTS, 0, b"s" * 16, 1, 0, item * 2, b"", (), words.DELIVERED)


class Exchanged:
    """Counts the frames and bytes that would have been sent."""

    def __init__(self) -> None:
        self.bytes = 0
        self.frames = 0

    def sent(self, ask: Query, of: tuple[Any, ...], no: int) -> tuple[tuple[Any, ...], tuple[Any, ...]]:
        """Encode and count a request and its response, and return both as decoded by the receiver."""
        frames = CompareRequest(bytes(8), no, ask.what, ask.of), CompareResponse(bytes(8), no, ask.what, of)
        read = []
        for each in frames:
            data = encode_frame(each)
            self.bytes += len(data)
            self.frames += 1
            decoded = decode_control_untrusted(data)
            assert isinstance(decoded, CompareRequest | CompareResponse)
            read.append(decoded.of)
        return read[0], read[1]


def narrowed(own: SetSide, theirs: SetSide) -> tuple[RangeSearch, Exchanged]:
    """Reconcile two sets to completion."""
    narrowing, exchanged = RangeSearch([0]), Exchanged()
    while (step := narrowing.step()) is not None:
        told: tuple[Any, ...] = ()
        if step.theirs.of:
            _, told = exchanged.sent(step.theirs, theirs.answer(step.theirs), narrowing.steps)
        narrowing.take(own.answer(step.own), told)
    return narrowing, exchanged


class BenchSide:
    """A side over an engine's database; `peer` is the site at the other end."""

    def __init__(self, bench: Bench, peer: bytes, offered: Scope | None = None) -> None:
        self.bench = bench
        self.peer = peer
        self.offered = offered or Scope()
        self.side: LocalSide

    def tell(self, named: Sequence[tuple[str, str]] = ()) -> table_negotiation.AdvertisedTables:
        """Return the tables that this side advertises."""
        told: table_negotiation.AdvertisedTables = self.bench.read(
            lambda tx: table_negotiation.advertise_tables(tx, self.offered, named=named)
        )
        return told

    def taken(self, theirs: Sequence[TableDescriptor]) -> list[int]:
        """Return the indexes of the tables that this side agrees to compare."""
        taken: list[int] = self.bench.read(lambda tx: table_negotiation.accepted_tables(tx, self.offered, theirs))
        return taken

    def read(self, agreement: Agreement) -> None:
        """Scan the agreed tables."""
        scan = self.bench.read(lambda tx: SnapshotScan(tx, agreement, lambda _items: None))
        self.side = LocalSide(scan, self.peer, PATH, self.offered)

    def answer(self, ask: Query) -> tuple[Any, ...]:
        if not ask.of:
            return ()
        of: tuple[Any, ...] = self.bench.read(
            lambda tx: self.side.answer_untrusted(tx, ask.what, ask.of, self.bench.membership)
        )
        return of


class Compared:
    """A comparison of two benches, initiated by `own`."""

    def __init__(self, own: Bench, other: Bench, offered: Scope | None = None) -> None:
        self.own = BenchSide(own, other.key.site, offered)
        self.other = BenchSide(other, own.key.site, offered)
        own_told = self.own.tell()
        theirs = self.other.tell([(each.schema, each.name) for each in own_told.tables])
        chosen = self.own.taken(theirs.tables)
        every = list(match_tables(own_told.tables, theirs.tables).values())
        self.pairs = [every[each] for each in chosen]
        self.agreement = agree(
            NONCES, (own_told.hlc, theirs.hlc), self.pairs, thinned=own_told.thinned or theirs.thinned
        )
        self.narrowing = RangeSearch(range(len(self.pairs)))

    def begin(self) -> Compared:
        """Scan both sides."""
        self.own.read(self.agreement)
        self.other.read(self.agreement)
        return self

    def run(self) -> Divergence:
        """Run the comparison to completion and classify the differences."""
        exchanged = Exchanged()
        while (step := self.narrowing.step()) is not None:
            told: tuple[Any, ...] = ()
            if step.theirs.of:
                of, _ = exchanged.sent(step.theirs, (), self.narrowing.steps)
                answer = self.other.answer(Query(step.theirs.what, of))
                _, told = exchanged.sent(step.theirs, answer, self.narrowing.steps)
            self.narrowing.take(self.own.answer(step.own), told)
        return classify_differences(self.narrowing, self.agreement)


def compared(own: Bench, other: Bench, offered: Scope | None = None) -> Divergence:
    """Return the differences between two benches, as seen by `own`."""
    return Compared(own, other, offered).begin().run()
