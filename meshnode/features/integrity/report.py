"""Run the in-place repair of `check`, and build the report (profile §5)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from meshnode.api.views.common import CheckReport, DifferenceView
from meshnode.errors import REPAIR_ADVICE, DamagedError
from meshnode.features.integrity.findings import Difference, Findings
from meshnode.limits import BATCH_EVENTS
from meshnode.runtime.storage import Storage
from meshnode.store.tables import adopted_files

NOT_SALVAGED: Final = "not salvaged"  # `where` of a `mendings` entry that reports a loss
ROUNDS: Final = 3  # rows that depend on damaged events are found only after those events are removed


async def check_and_repair(
    storage: Storage, check: Callable[[], Awaitable[Findings]], reconnect: Callable[[], Awaitable[None]]
) -> CheckReport:
    """Check, repair in place, and check again. Raises DamagedError if the file must be rebuilt instead.

    `reconnect` reopens the peer connections, which is needed after streams were reset or events were lost.
    """
    from meshnode.features.integrity.reconstruct import restore_own_events
    from meshnode.features.integrity.repair import RepairJob  # loads the engine

    initial = findings = await check()
    if findings.needs_rebuild:
        raise DamagedError(
            f"the database {storage.file.path} must be rebuilt ({findings.differences[0].what}): stop the program that "
            f"runs this node, then {REPAIR_ADVICE}"
        )
    for _ in range(ROUNDS):  # removing a damaged event can reveal rows that depended on it
        if not findings.repairable:
            break
        damage = findings.repairable
        job = await storage.write(lambda engine, damage=damage: RepairJob(engine.context, damage))  # type: ignore[misc]
        while await storage.write(lambda _, job=job: job.step()):  # type: ignore[misc]
            pass
        for start in range(0, len(damage.rows), BATCH_EVENTS):
            keys = damage.rows[start : start + BATCH_EVENTS]
            await storage.write(lambda engine, keys=keys: restore_own_events(engine.context, keys))  # type: ignore[misc]
        for no in sorted(damage.files):
            await storage.transact(lambda _, tx, no=no: adopted_files.request_reconciliation(tx, no))  # type: ignore[misc]
        if damage.streams or damage.gaps or damage.damaged:
            await reconnect()
        findings = await check()
    return view_of(findings, initial)


def view_of(found: Findings, before: Findings | None = None) -> CheckReport:
    """Build a report. Differences that were in `before` and are now gone are listed as repaired."""
    remaining = {(each.table, each.where) for each in found.differences}
    repaired = [each for each in before.differences if (each.table, each.where) not in remaining] if before else []
    return CheckReport(
        events=found.events,
        tables=found.tables,
        rows=found.rows,
        given=found.assumed,
        count=found.count,
        differences=_views(found.differences),
        # Only the first few differences are listed, so the counts may show more repairs than `repaired` does.
        mended=max(before.count - found.count, len(repaired)) if before else 0,
        mendings=_views(repaired),
        mendable=bool(found.repairable) or found.needs_rebuild or found.damaged_files,
    )


def _views(differences: Iterable[Difference]) -> list[DifferenceView]:
    return [DifferenceView(table=each.table, where=each.where, what=each.what) for each in differences]
