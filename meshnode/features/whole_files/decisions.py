"""Choose a side of a conflict, or bring back an earlier version. Either adds a version, which every device installs."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from meshnode.api.views.conflicts import ConflictCard, ConflictReceipt, SettleReceipt
from meshnode.engine.core.context import Context
from meshnode.errors import NotFoundError, UsageError
from meshnode.features.whole_files import conflicts, state, version_table, writing
from meshnode.features.whole_files.history import CHANGED_SINCE, FileRevert
from meshnode.model.conflict import Status
from meshnode.model.site import site_text
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.whole_files import WholeFile


class Decision(NamedTuple):
    """The outcome of a choice, as `resolve_conflict` and as `settle_conflicts` report it."""

    resolved: ConflictReceipt
    settled: SettleReceipt


async def decide(runtime: Runtime, conflict_id: str, choice: str | None, prefer: str | None) -> Decision:
    """Overrule all sides of a conflict but one. Raises UsageError if that side cannot be chosen."""

    def add(context: Context, tx: Tx) -> tuple[Decision, WholeFile | None, str]:
        conflict = conflicts.named(tx, context.membership, [conflict_id]).get(conflict_id)
        if conflict is None:
            raise NotFoundError(f"conflict {conflict_id} has ended or changed: see `meshnode conflicts`")
        side, graph = conflict.chosen(choice, prefer), conflict.table.graph
        chain = graph.chain_of(side[0], stored=True)
        if chain is None:
            raise UsageError(conflicts.NOT_ARRIVED)
        parents = graph.parents_for(side[0])
        overruled = [each for each in graph.heads if each not in parents]
        writing.repeat_version(context, tx, conflict.table.schema, chain, parents, overruled)
        is_own = side is conflict.own_side
        receipt = ConflictReceipt(
            id=conflict.id,
            status=Status.RESOLVED.value,
            preferred=site_text(side[0].site),
            shown="ours" if is_own else "theirs",
            kind=conflicts.KIND,
        )
        settled = SettleReceipt(conflicts=[conflict.id], title=conflict.title, settled=True, text=conflict.label(side))
        others = ", ".join(conflict.devices(each) for each in conflict.sides if each is not side)
        return Decision(receipt, settled), conflict.file, others

    await runtime.sync_whole_files(math.inf)  # this device's side must include its latest changes
    (resolved, settled), file, others = await runtime.transact(add, rows_of=())
    earlier_copy = await _latest_copy(runtime, file)
    await runtime.sync_whole_files(math.inf)
    copy = await _latest_copy(runtime, file)
    if copy != earlier_copy:
        note = f"This device's version is kept in {copy}"
    else:
        note = f"The version from {others} is copied to before-adopt in the home of each device that has it"
    return Decision(replace(resolved, note=note), replace(settled, text=f"{settled.text}. {note}"))


async def settle(runtime: Runtime, card: ConflictCard, choice: str | None, prefer: str | None) -> SettleReceipt:
    """Make a choice on a conflict's card. If it cannot be made, the receipt says why."""
    try:
        return (await decide(runtime, card.conflicts[0], choice, prefer)).settled
    except (UsageError, NotFoundError) as error:
        return SettleReceipt(conflicts=card.conflicts, title=card.title, settled=False, text=str(error))


async def revert(runtime: Runtime, reverts: Sequence[FileRevert]) -> list[FileRevert]:
    """Carry out planned reverts, and return them. One is skipped if its file has got a new version since."""

    def add(context: Context, tx: Tx, plan: FileRevert) -> FileRevert:
        graph = version_table.read(tx, plan.schema).graph
        if plan.target is None or plan.current is None:
            return plan
        chain = graph.chain_of(plan.target, stored=True)
        if graph.current != plan.current or chain is None:
            return plan._replace(target=None, reason=CHANGED_SINCE)
        writing.repeat_version(context, tx, plan.schema, chain, graph.parents_for(plan.current), ())
        return plan

    if not reverts:
        return []
    done = await runtime.transact(lambda context, tx: [add(context, tx, each) for each in reverts], rows_of=())
    await runtime.sync_whole_files(math.inf)
    return done


async def _latest_copy(runtime: Runtime, file: WholeFile | None) -> str:
    return "" if file is None else (await runtime.storage.read(lambda tx: state.load(tx, file))).copy
