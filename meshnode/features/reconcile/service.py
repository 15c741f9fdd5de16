"""The `verify` operation, which compares this node with a connected member (profile §15)."""

from __future__ import annotations

from collections.abc import Callable

from meshnode.api.views.common import parse_table
from meshnode.api.views.reconcile import VerifyProgress, VerifyReport
from meshnode.features.reconcile.verification import Verification, named_peer
from meshnode.features.replication.mesh import Mesh
from meshnode.runtime.runtime import Runtime


class ReconcileService:
    def __init__(self, runtime: Runtime, mesh: Mesh) -> None:
        self._runtime = runtime
        self._mesh = mesh

    async def verify(
        self,
        peer: str,
        *,
        table: str | None = None,
        repair: bool = False,
        tell: Callable[[VerifyProgress], None] | None = None,
    ) -> VerifyReport:
        self._runtime.check_running()
        only = None if table is None else parse_table(table)
        site, name = await self._runtime.storage.read(lambda tx: named_peer(tx, self._mesh.others(tx, peer)))
        network = self._mesh.require_network()
        comparison = Verification(network, self._runtime.storage, site, name, only, tell or (lambda _progress: None))
        return await comparison.run(repair=repair)
