"""Operations that read the membership. They do not load the engine."""

from __future__ import annotations

from typing import Final, Protocol

from msgspec.structs import replace

from meshnode.api.views.common import RetirementPreview
from meshnode.api.views.members import MemberView
from meshnode.features.members import roster
from meshnode.features.replication.mesh import Mesh
from meshnode.features.replication.peer_status import MeshSnapshot
from meshnode.model.site import site_text
from meshnode.runtime.site_lookup import find_site, named_sites

_UNREAD_FILES: Final = (
    "the sync folder may have unread changes from that device, and a retired device's files are ignored: "
    "to keep them, first run this node until it has read the folder"
)


class RetirementPreviewer(Protocol):
    def __call__(self, mesh: MeshSnapshot, site: bytes, at_ms: int | None, /, *, alone: bool) -> RetirementPreview: ...


class MemberQueries:
    def __init__(self, mesh: Mesh, preview: RetirementPreviewer) -> None:
        self._mesh = mesh
        self._preview = preview

    async def members(self) -> list[MemberView]:
        return await self._mesh.read(roster.member_views)

    async def preview_retirement(
        self, subject: str, *, at_ms: int | None = None, alone: bool = True
    ) -> RetirementPreview:
        def read(mesh: MeshSnapshot) -> RetirementPreview:
            site = find_site(subject, named_sites(mesh.tx, mesh.membership.members()))
            preview = self._preview(mesh, site, at_ms, alone=alone)
            if site != mesh.own and self._mesh.unread_files_reason({site_text(site): subject}):
                return replace(preview, warnings=[*preview.warnings, _UNREAD_FILES])
            return preview

        return await self._mesh.read(read)
