"""The `adopt` operation on a node's own database."""

from __future__ import annotations

from meshnode.api.views.common import parse_class, table_text
from meshnode.engine.delivery.policy import PolicyChange
from meshnode.engine.schema.registry import TableSpec
from meshnode.features.adoption.capture_task import adoptable_tables
from meshnode.runtime.runtime import Runtime


class AdoptionService:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    async def adopt(self, *tables: str, own_numbers: bool = False, table_class: str | None = None) -> list[str]:
        wanted, linked = None if table_class is None else parse_class(table_class), self._runtime.peers.linked
        named = await adoptable_tables(self._runtime.storage, tables, own_numbers=own_numbers)
        specs = [TableSpec(*name, own_numbers=own_numbers, table_class=wanted) for name in named]
        await self._runtime.write(lambda engine: engine.adopt_tables(specs, linked=linked))
        if wanted is not None:
            await self._runtime.peers.policy_changed(PolicyChange(narrowed=True, widened=True))
        return [table_text(*name) for name in named]
