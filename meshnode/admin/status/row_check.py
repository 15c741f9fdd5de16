"""The last step of `wait`: check that the connected members show the same rows."""

import asyncio
from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Final, NamedTuple

from meshnode.admin.status.later_writes import LaterWrites
from meshnode.api.views.common import PeerView
from meshnode.mesh.replication.handlers import CONNECTION_CLOSED, RowComparison
from meshnode.mesh.replication.mesh import Mesh
from meshnode.runtime.storage import Storage

ANSWER_S: Final = 2.0  # the least time that a member gets to answer, so that a short wait can succeed
CHANGING_ROUNDS: Final = 20  # a member that never stops writing must not keep a wait from ending
_CHANGING: Final = "some rows keep changing, and were not compared"

type _SeenChecksums = tuple[set[Hashable], set[Hashable]]  # those of a table here, and on a member


class ComparedRows(NamedTuple):
    """The result of one round. A lasting difference is not here, because it becomes part of the status."""

    pending: list[tuple[PeerView, str]]  # the members for which there is no result yet, and why
    warnings: list[str]  # about rows that differ on purpose, or that keep changing


class RowCheck:
    """Compares rows in rounds, until the event loop's `deadline`."""

    def __init__(self, storage: Storage, mesh: Mesh, deadline: float, later: LaterWrites) -> None:
        self._storage = storage
        self._mesh = mesh
        self._deadline = deadline
        self._later = later
        self._is_repeated = False
        self._changing_rounds: Counter[str] = Counter()  # consecutive rounds, by site
        self._never_equal: dict[str, dict[str, _SeenChecksums]] = {}  # by site, the tables that have not matched yet

    async def compare(self, peers: Sequence[PeerView]) -> ComparedRows:
        """Compare rows with those of the members that are connected."""
        linked = [peer for peer in peers if peer.linked]
        before = self._received()
        result = await self._run_round(linked)
        # A comparison makes a member send its last save, which those that were compared first may lack.
        if not (result.pending or self._is_repeated) and before != self._received():
            self._is_repeated = True
            return await self._run_round(linked)
        return result

    def _received(self) -> tuple[int | None, int]:
        """Return a value that changes with the rows, and with a member's upgrade, which releases those that waited."""
        return self._storage.last_change(), self._storage.engine.context.schema_records_added

    async def _run_round(self, peers: Sequence[PeerView]) -> ComparedRows:
        comparisons = await asyncio.gather(*map(self._compare, peers))
        pending, warnings = [], []
        for peer, comparison in zip(peers, comparisons, strict=True):
            warnings += [f"{peer.name or peer.short}: {each}" for each in comparison.intended]
            if comparison.pending:
                pending.append((peer, comparison.pending))
        return ComparedRows(pending, warnings)

    async def _compare(self, peer: PeerView) -> RowComparison:
        """Compare rows with a peer.

        Under constant writes the two may never be equal at the same moment. After CHANGING_ROUNDS, it is therefore
        enough that each table has been in the same state on both. See `LaterWrites` for the writes of this device.
        """
        network = self._mesh.network
        driver = network and network.driver_to(bytes.fromhex(peer.site))
        if not network or not driver:
            return CONNECTION_CLOSED
        try:
            async with asyncio.timeout_at(max(self._deadline, asyncio.get_running_loop().time() + ANSWER_S)):
                comparison = await network.comparisons.compare_rows(driver)
        except TimeoutError:
            return RowComparison(pending="rows are still being compared")
        self._changing_rounds[peer.site] = self._changing_rounds[peer.site] + 1 if comparison.changing else 0
        all_matched = self._record_checksums(peer.site, comparison)
        is_written_here = comparison.unequal and self._later.tables.issuperset(name for name, *_ in comparison.unequal)
        if not (is_written_here or (all_matched and self._changing_rounds[peer.site] >= CHANGING_ROUNDS)):
            return comparison
        return comparison._replace(pending="", intended=(*comparison.intended, _CHANGING))

    def _record_checksums(self, site: str, comparison: RowComparison) -> bool:
        """Record a round's unequal checksums, and return whether every table has matched at some point.

        A table also matches across rounds: with checksums B, C here and A, B there, the peer is merely one write
        behind. If it never matches, new writes may be masking a lasting difference.
        """
        if comparison.pending and not comparison.unequal:
            return False  # nothing was compared
        earlier = self._never_equal.get(site)  # None in the first round
        unmatched = {}
        for table, ours, theirs in comparison.unequal:
            if earlier is not None and table not in earlier:
                continue  # it matched in an earlier round
            seen_here, seen_there = earlier[table] if earlier else (set(), set())
            seen_here.add(ours)
            seen_there.add(theirs)
            if ours not in seen_there and theirs not in seen_here:
                unmatched[table] = seen_here, seen_there
        self._never_equal[site] = unmatched
        return not unmatched
