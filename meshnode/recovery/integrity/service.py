"""The `check` operation, which verifies the database against its log, and the adopted files against the database."""

import math
from collections.abc import Awaitable, Callable
from typing import Final

from meshnode.api.views.common import CheckReport
from meshnode.errors import REPAIR_ADVICE, DamagedError
from meshnode.limits import BATCH_EVENTS
from meshnode.recovery.integrity.check import check_node
from meshnode.recovery.integrity.findings import Findings
from meshnode.runtime.files import FLUSH_S
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, whole_files

NOT_SALVAGED: Final = "not salvaged"  # `where` of a `mendings` entry that reports a loss
ROUNDS: Final = 3  # rows that depend on damaged events are found only after those events are removed


class IntegrityService:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    async def check(self, *, repair: bool = False, invite: str | None = None) -> CheckReport:
        """Check, or repair in place. Only a rebuild would use the `invite`."""
        if repair:
            return await self.repair_in_place()
        return view_of(await self._find())

    async def repair_in_place(self, reconnect: Callable[[], Awaitable[None]] | None = None) -> CheckReport:
        """Check, repair in place, and check again. Raises DamagedError if the file must be rebuilt instead.

        `reconnect` reopens a running node's peer connections, after streams were reset or events were lost.
        """
        from meshnode.recovery.integrity.repair import RepairJob  # loads the engine
        from meshnode.recovery.integrity.salvage_log import restore_own_events

        storage = self._runtime.storage
        initial = findings = await self._flush_and_find()
        if findings.needs_rebuild:
            raise DamagedError(
                f"the database {storage.file.path} must be rebuilt ({findings.differences[0].what}): stop the program "
                f"that runs this node, then {REPAIR_ADVICE}. In Python, close it and call `meshnode.repair(home)`"
            )
        for _ in range(ROUNDS):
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
            if reconnect is not None and (damage.streams or damage.gaps or damage.damaged):
                await reconnect()
            findings = await self._flush_and_find()
        await self._runtime.peers.ask()  # for the lost events
        return view_of(findings, initial)

    async def _flush_and_find(self) -> Findings:
        # For a stopped node, the check reports any backlog of the adopted files, so wait for all of it.
        await self._runtime.files.flush(FLUSH_S if self._runtime.running else math.inf)
        return await self._find()

    async def _find(self) -> Findings:
        """Check the database and then, unless it needs a rebuild, the adopted files against it."""
        runtime = self._runtime

        def find(tx: Tx) -> Findings:
            findings = check_node(tx, runtime.storage.file.sqlite, runtime.membership(tx).key_of)
            if not findings.needs_rebuild and adopted_files.read_all(tx):
                from meshnode.recovery.integrity.check_adopted import check_adopted  # loads the engine

                check_adopted(tx, runtime.home.path, findings, running=runtime.running)
            if not findings.needs_rebuild and whole_files.read_all(tx):
                from meshnode.recovery.integrity.check_adopted import check_whole_files  # rarely needed

                check_whole_files(tx, runtime.home.path, runtime.membership(tx), findings)
            return findings

        return await runtime.storage.read_isolated(find)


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
        differences=found.differences,
        # Only the first few differences are listed, so the counts may show more repairs than `repaired` does.
        mended=max(before.count - found.count, len(repaired)) if before else 0,
        mendings=repaired,
        mendable=bool(found.repairable) or found.needs_rebuild or found.damaged_files,
    )
