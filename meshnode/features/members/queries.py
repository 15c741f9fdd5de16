"""Operations that read the membership. They do not load the engine."""

from __future__ import annotations

from typing import Protocol

from meshnode.api.views.common import RetirementPreview
from meshnode.api.views.members import MemberView
from meshnode.features.members import roster
from meshnode.features.replication.mesh import Mesh
from meshnode.features.replication.peer_status import MeshSnapshot


class RetirementPreviewer(Protocol):
    def __call__(self, mesh: MeshSnapshot, subject: str, at_ms: int | None, /, *, alone: bool) -> RetirementPreview: ...


class MemberQueries:
    def __init__(self, mesh: Mesh, preview: RetirementPreviewer) -> None:
        self._mesh = mesh
        self._preview = preview

    async def members(self) -> list[MemberView]:
        return await self._mesh.read(roster.member_views)

    async def preview_retirement(
        self, subject: str, *, at_ms: int | None = None, alone: bool = True
    ) -> RetirementPreview:
        return await self._mesh.read(lambda mesh: self._preview(mesh, subject, at_ms, alone=alone))
