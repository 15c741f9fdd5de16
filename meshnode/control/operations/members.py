"""Who belongs to the mesh (profile §9)."""

from __future__ import annotations

from typing import Final

from meshnode.api.interface import LEAVE_S, Operations
from meshnode.api.views.clock import ClockRepair, ClockStatus
from meshnode.api.views.common import RetirementPreview
from meshnode.api.views.members import LeaveView, MemberView, RecordView
from meshnode.control import requests as asked
from meshnode.control.operation import Call
from meshnode.errors import ClockExhaustedError, IdentityError, LockedError, MembershipError, NotFoundError

_SIGNING: Final = (NotFoundError, MembershipError, IdentityError, LockedError, ClockExhaustedError)


async def _leave(node: Operations, arguments: asked.Leave) -> LeaveView:
    return await node.leave(timeout_s=min(arguments.timeout_s, LEAVE_S))


MEMBERS: Final = Call("members", asked.NoArguments, list[MemberView], lambda node, _: node.members(), reads=True)
VOUCH: Final = Call(
    "vouch",
    asked.Vouch,
    RecordView,
    lambda node, a: node.vouch(a.subject, name=a.name, recovery=a.recovery, passphrase=a.passphrase),
    raises=_SIGNING,
)
SET_ROLE: Final = Call(
    "set-role",
    asked.SetRole,
    RecordView,
    lambda node, a: node.set_role(a.subject, a.role, recovery=a.recovery, passphrase=a.passphrase),
    raises=_SIGNING,
)
PREVIEW_RETIREMENT: Final = Call(
    "preview-retirement",
    asked.PreviewRetirement,
    RetirementPreview,
    lambda node, a: node.preview_retirement(a.subject, at_ms=a.at_ms, alone=a.alone),
    raises=(NotFoundError,),
    reads=True,
)
RETIRE: Final = Call(
    "retire",
    asked.Retire,
    RecordView,
    lambda node, a: node.retire(a.subject, at_ms=a.at_ms, alone=a.alone, recovery=a.recovery, passphrase=a.passphrase),
    raises=_SIGNING,
)
LEAVE: Final = Call("leave", asked.Leave, LeaveView, _leave, raises=_SIGNING, waits=True)
CLOCK: Final = Call("clock", asked.NoArguments, ClockStatus, lambda node, _: node.clock(), reads=True)
REPAIR_CLOCK: Final = Call(
    "repair-clock",
    asked.RepairClock,
    ClockRepair,
    lambda node, a: node.repair_clock(recovery=a.recovery, passphrase=a.passphrase),
    raises=_SIGNING,
)
