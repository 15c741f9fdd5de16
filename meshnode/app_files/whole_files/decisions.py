"""Choose a side of a conflict, or bring back an earlier version. Either adds a version, which every device installs."""

import math
from collections.abc import Sequence
from functools import partial
from itertools import permutations
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from meshnode.api.views.conflicts import ConflictCard, ConflictReceipt, SettleReceipt
from meshnode.app_files.whole_files import conflicts, differences, pages, retention, state, version_table, writing
from meshnode.app_files.whole_files.history import CHANGED_SINCE, FileRevert
from meshnode.app_files.whole_files.versions import Side, Version, common_ancestor
from meshnode.engine.core.context import Context
from meshnode.errors import NotFoundError, UsageError
from meshnode.model.conflict import Status
from meshnode.model.site import site_text
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.whole_files import WholeFile

_COMPARED_SIDES: Final = 8
_COMPARING_S: Final = 60.0  # a side that takes longer to compare stays a conflict


class Decision(NamedTuple):
    """The outcome of a choice, as `resolve_conflict` and as `settle_conflicts` report it."""

    resolved: ConflictReceipt
    settled: SettleReceipt


async def decide(runtime: Runtime, conflict_id: str, choice: str | None, prefer: str | None) -> Decision:
    """Overrule all sides of a conflict but one. Raises UsageError if that side cannot be chosen."""

    def add(context: Context, tx: Tx) -> tuple[Decision, WholeFile | None, str]:
        conflict = conflicts.named(conflicts.open_conflicts(tx, context.membership), [conflict_id]).get(conflict_id)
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
            preferred=site_text(graph.origin(side[0]).site),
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
        note = f"Each device that has the version from {others} keeps a backup of it, and shows you where"
    return Decision(replace(resolved, note=note), replace(settled, text=f"{settled.text}. {note}"))


async def settle(runtime: Runtime, card: ConflictCard, choice: str | None, prefer: str | None) -> SettleReceipt:
    """Make a choice on a conflict's card. If it cannot be made, the receipt says why."""
    try:
        return (await decide(runtime, card.conflicts[0], choice, prefer)).settled
    except (UsageError, NotFoundError) as error:
        return SettleReceipt(conflicts=card.conflicts, title=card.title, settled=False, text=str(error))


def unchanged_side(tx: Tx, schema: str, home: Path, progress: pages.Progress) -> tuple[Side, Version] | None:
    """Return the oldest side with the schema and rows of the version at which it forks from a head, and that head."""
    table = version_table.read(tx, schema)
    kept = retention.kept(tx, table)
    for side, (other, *_) in permutations(reversed(table.graph.sides[:_COMPARED_SIDES]), 2):
        fork, is_exact = common_ancestor([side[0], other], (each.version for each in kept.values()))
        if fork is None or not is_exact:  # a side that equals an earlier version has undone something
            continue
        old, new = kept[fork.id], kept.get(side[0].id)
        if new and [each.rows for each in old.content.files] == [each.rows for each in new.content.files]:
            changes, is_complete = differences.find(differences.Comparison(old, new, home, tx, _COMPARING_S, progress))
            if is_complete and not changes:
                return side, other
    return None


async def absorb(runtime: Runtime, schema: str, unchanged: Side, other: Version) -> bool:
    """Repeat a head as a descendant of a side that adds nothing. Return whether that was possible."""

    def add(context: Context, tx: Tx) -> bool:
        graph = version_table.read(tx, schema).graph
        chain = graph.chain_of(other, stored=True)
        if chain is None or unchanged not in graph.sides or other not in graph.heads:
            return False
        writing.repeat_version(context, tx, schema, chain, [*graph.parents_for(other), *unchanged], ())
        return True

    return await runtime.transact(add, rows_of=())


async def revert(runtime: Runtime, reverts: Sequence[FileRevert]) -> list[FileRevert]:
    """Carry out planned reverts, and return them. One is skipped if its file has got a new version since."""
    done = [await _revert(runtime, each) for each in reverts]
    if done:
        await runtime.sync_whole_files(math.inf)
    return done


async def _revert(runtime: Runtime, plan: FileRevert) -> FileRevert:
    storage, target, current, uploaded = runtime.storage, plan.target, plan.current, None
    if target is None or current is None:
        return plan
    graph = (await storage.read(partial(version_table.read, schema=plan.schema))).graph
    if not graph.stored(target.version):  # only this device may still have it
        async with writing.written_out(storage, runtime.home.path, target) as copies:
            uploaded = await writing.store(storage, graph, current, copies, target.content, pages.no_progress)

    def add(context: Context, tx: Tx) -> FileRevert:
        graph = version_table.read(tx, plan.schema).graph
        chain, parents = graph.chain_of(target.version, stored=True), graph.parents_for(current)
        if graph.current == current and uploaded:
            record = writing.repeated(context, target.version, parents, ())
            writing.add_version(context, tx, plan.schema, replace(record, builds_on=uploaded[0]), uploaded[1])
        elif graph.current == current and chain:
            writing.repeat_version(context, tx, plan.schema, chain, parents, ())
        else:
            return plan._replace(target=None, reason=CHANGED_SINCE)
        return plan

    return await runtime.transact(add, rows_of=())


async def _latest_copy(runtime: Runtime, file: WholeFile | None) -> str:
    return "" if file is None else (await runtime.storage.read(lambda tx: state.load(tx, file))).copy
