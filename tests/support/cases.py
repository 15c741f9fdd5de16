"""A fake node that serves test-supplied notices and doctor findings to the dashboard."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any

import msgspec

from meshnode.api.views.common import AcknowledgedView, NoticeView, Status
from meshnode.api.views.doctor import DoctorView, FindingView, worst
from meshnode.model.problems import Remedy
from meshnode.runtime.storage import wall_ms
from support.dashboard import MeshInMemory, peer

LAP = peer(0)


def notice(number: int, kind: str = "skew", **values: Any) -> NoticeView:
    """Build a notice about `lap`."""
    fields: dict[str, Any] = {"count": number, "first_ms": wall_ms() - 9**8, "last_ms": wall_ms() - number}
    return NoticeView(**{"id": number, "kind": kind, "site": LAP.site, **fields, **values})


class CasesInMemory(MeshInMemory):
    """Supports acknowledging notices. Set `rang` to wake notice subscribers."""

    def __init__(self, notices: Sequence[NoticeView] = ()) -> None:
        super().__init__([LAP])
        self.book = list(notices)
        self.told: dict[str, tuple[str, str]] = {}  # check name -> (verdict, finding)
        self.hold: asyncio.Event | None = None  # blocks `doctor` until set
        self.rang = asyncio.Event()

    async def status(self) -> Status:
        unseen = [each for each in self.book if not each.acknowledged]
        found = await super().status()
        return msgspec.structs.replace(found, notices=unseen[:50])

    async def notices(self, *, kind: str | None = None, everything: bool = False) -> list[NoticeView]:
        return [each for each in self.book if kind in (None, each.kind) and (everything or not each.acknowledged)]

    async def follow_notices(self, *, kind: str | None = None, everything: bool = False) -> AsyncIterator[NoticeView]:
        while True:
            await self.rang.wait()
            self.rang.clear()
            yield self.book[0]

    async def acknowledge(self, ids: Sequence[int] | None = None) -> AcknowledgedView:
        seen = [each.id for each in self.book] if ids is None else list(ids)
        self.book = [
            msgspec.structs.replace(each, acknowledged=each.acknowledged or each.id in seen) for each in self.book
        ]
        return AcknowledgedView(acknowledged=len(seen))

    async def doctor(self, checks: Sequence[str] = ()) -> DoctorView:
        self.looked_at.append(list(checks))
        if self.hold is not None:
            await self.hold.wait()
        findings = []
        for check in checks:
            verdict, found = self.told.get(check, ("pass", "as it should be"))
            todo = "" if verdict == "pass" else "see to `meshnode up`"
            remedy = Remedy("status") if todo and check == "links" else None
            findings.append(
                FindingView(check=check, verdict=verdict, found=found, todo=todo, advice=todo, remedy=remedy)
            )
        return DoctorView(home="/home/x", running=True, verdict=worst(findings), findings=tuple(findings))
