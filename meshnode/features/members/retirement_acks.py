"""Which members have acknowledged a retirement. The others may still sync with the retired device."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from meshnode.api.views.members import MemberView, RecordView
from meshnode.features.members.record_acks import is_acknowledged
from meshnode.features.replication.peer_status import MeshSnapshot
from meshnode.model.progress_report import ID_BYTES
from meshnode.model.record import Record
from meshnode.util.tasks import ChangeNotifier

ACK_TIMEOUT_S: Final = 3.0


def acknowledgements(mesh: MeshSnapshot, retirement: Record) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the names of the other active members that have acknowledged a retirement, and of those that have not."""
    acknowledged: list[str] = []
    pending: list[str] = []
    for member in mesh.others():
        if member.cutoff is None:  # not retired
            names = acknowledged if _has_record(mesh, member.site, retirement) else pending
            names.append(mesh.name_of(member.site))
    return tuple(sorted(acknowledged)), tuple(sorted(pending))


async def await_acknowledgements(
    record: RecordView, members: Callable[[], Awaitable[Sequence[MemberView]]], changed: ChangeNotifier
) -> RecordView:
    """Wait briefly for connected members to acknowledge a new retirement, and add the outcome to its view."""
    clock = asyncio.get_running_loop().time
    deadline = clock() + ACK_TIMEOUT_S
    while True:
        change, views = changed.listen(), await members()
        retired = next((view for view in views if view.site == record.site), None)
        if retired is None:  # its vouch was revoked meanwhile
            return record
        if clock() >= deadline or not any(view.linked and view.name in retired.unacknowledged for view in views):
            return msgspec.structs.replace(
                record, acknowledged=retired.acknowledged, unacknowledged=retired.unacknowledged
            )
        await ChangeNotifier.wait(change, deadline - clock())


def _has_record(mesh: MeshSnapshot, site: bytes, record: Record) -> bool:
    """Return whether a member's progress report or acks confirm a record. A newer report overrides the acks."""
    stored = mesh.report_of(site)
    if stored is not None:
        reported = record.record_id[:ID_BYTES] in stored.signed.content.records
        if reported or mesh.reports.overrides_acks(stored):
            return reported
    return site == record.signer or is_acknowledged(mesh.tx, site, record.record_id)
