"""Needless conflicts and doubled rows. They lose nothing, so they fail no seed, but a batch must keep a budget."""

from collections import Counter
from collections.abc import Collection
from typing import Final

from meshnode.api.views.conflicts import ConflictView
from sim.apps.plan import ACCIDENTS, EVERYDAY
from sim.apps.seed import Rate
from sim.identity.cells import DELETED, Cell, Parent
from sim.identity.log import Log

NEEDLESS, STALE, DOUBLED = "needless conflicts", "needless conflicts over stale ids", "doubled rows"
CONSTRAINTS: Final = ("unique", "orphan", "invalid", "cycle")  # the kinds of conflict that they cause
BUDGETS: Final = {  # per 100 transactions
    EVERYDAY: {NEEDLESS: 5, STALE: 5, DOUBLED: 1},
    ACCIDENTS: {NEEDLESS: 15, STALE: 5, DOUBLED: 2},
}


def is_needless(log: Log, conflict: ConflictView, offered: Collection[Cell]) -> bool:
    """Return whether no constraint explains a conflict, and no current write contradicts one that it offers."""
    current = {each.cell for each in log.writes if each.is_required and not each.replaced_by}
    contradictions = (_contradict(one, other) for one in current & set(offered) for other in current)
    return conflict.kind not in CONSTRAINTS and not any(contradictions)


def rate_of(needless: ConflictView) -> str:
    """Return the rate that a conflict counts for. Every write under a stale id is listed, so those count apart."""
    return STALE if "by an id that sync had moved" in needless.summary else NEEDLESS


def _contradict(one: Cell, other: Cell) -> bool:
    if one.value == DELETED and other.value == Parent(one.tag):
        return True
    return (one.tag, one.column) == (other.tag, other.column) and one.value != other.value


def doubled_rows(log: Log) -> int:
    """Count the rows that a file has shown more often than users have inserted them."""
    return sum(copies > log.inserts[tag] for tag, copies in log.copies.items())


def rates(happened: Counter[str], tier: str) -> list[Rate]:
    writes = max(happened["writes"], 1)
    return [Rate(name, 100 * happened[name] / writes, budget) for name, budget in BUDGETS[tier].items()]
