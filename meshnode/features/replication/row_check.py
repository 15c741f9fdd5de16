"""The last step of `wait`: once every event is delivered, check that connected members show the same rows."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Final, TypeAlias

from msgspec.structs import replace

from meshnode.api.views.common import BehindView, PeerView, WaitResult
from meshnode.features.replication.handlers import RowComparison
from meshnode.features.replication.mesh import Mesh

ANSWER_S: Final = 2.0  # the least time that a member gets to answer, so that a short wait can succeed
CHANGING_ROUNDS: Final = 20  # a member that never stops writing must not keep a wait from ending

_SeenChecksums: TypeAlias = tuple[set[Hashable], set[Hashable]]  # those of a table here, and on a member


class RowCheck:
    """The comparisons of one wait, which ends at `deadline` on the event loop's clock."""

    def __init__(self, mesh: Mesh, deadline: float) -> None:
        self.is_final = False
        """Whether the last result has only differences that waiting longer cannot remove."""
        self._mesh = mesh
        self._deadline = deadline
        self._changing_rounds: Counter[str] = Counter()  # consecutive rounds, by site
        self._never_equal: dict[str, dict[str, _SeenChecksums]] = {}  # by site, the tables that have not matched yet

    async def add_to(self, result: WaitResult, peers: Sequence[PeerView]) -> WaitResult:
        """If `result` says that all events are delivered, compare rows and add the members whose rows differ.

        Sets `is_final` if no comparison is pending, so that waiting longer would not help. Differences that a user
        `intended`, by erasing rows, only cause warnings.
        """
        self.is_final = False
        if not result.complete:
            return result
        linked = [peer for peer in peers if peer.linked and not peer.retired]
        comparisons = await asyncio.gather(*map(self._compare, linked))
        behind, warnings = [], []
        for peer, comparison in zip(linked, comparisons, strict=True):
            warnings += [f"{peer.name or peer.short}: {each}" for each in comparison.intended]
            reason = "; ".join(filter(None, [comparison.pending, *comparison.differences]))
            if reason:
                behind.append(BehindView(site=peer.site, short=peer.short, name=peer.name, linked=True, reason=reason))
        self.is_final = not any(comparison.pending for comparison in comparisons)
        return replace(result, complete=not behind, behind=behind, warnings=warnings)

    async def _compare(self, peer: PeerView) -> RowComparison:
        """Compare rows with a peer.

        Under constant writes the two may never be equal at the same moment. After CHANGING_ROUNDS, it is therefore
        enough that each table has been in the same state on both.
        """
        network = self._mesh.network
        driver = network and network.driver_to(bytes.fromhex(peer.site))
        if not network or not driver:
            return RowComparison(pending="the connection closed before rows were compared")
        try:
            async with asyncio.timeout_at(max(self._deadline, asyncio.get_running_loop().time() + ANSWER_S)):
                comparison = await network.comparisons.compare_rows(driver)
        except TimeoutError:
            return RowComparison(pending="rows are still being compared")
        self._changing_rounds[peer.site] = self._changing_rounds[peer.site] + 1 if comparison.changing else 0
        all_matched = self._record_checksums(peer.site, comparison)
        if not all_matched or self._changing_rounds[peer.site] < CHANGING_ROUNDS:
            return comparison
        return comparison._replace(
            pending="", intended=(*comparison.intended, "some rows keep changing, and were not compared")
        )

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
