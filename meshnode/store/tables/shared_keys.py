"""Tell apart the rows that have one key only because their parents have one id (protocol §5.10).

Two devices may each create invoice 5 with a line `(5, 1)`. The invoices have tokens, but the lines do not, so the store
merges them into one row. Each insert names its parent's token, though, and each later write names what it has seen.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from itertools import combinations

from meshnode.merge.heads import Kind, RowHeads, Write
from meshnode.model import ancestry
from meshnode.model.event import Cell
from meshnode.model.hlc import CLOCK_BYTES, Rank
from meshnode.model.tokens import is_reference_of
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers
from meshnode.store.tables.value_lookup import lookup_event


@dataclass(eq=False)
class Child:
    """One of the rows that have had a key."""

    is_blind: bool  # its author knew of no earlier row with this key
    writes: list[Write] = field(default_factory=list)  # earliest first
    parents: dict[str, Cell] = field(default_factory=dict)  # the reference cells of its key

    def has_other_parents(self, other: Child) -> bool:
        return any(cell != other.parents.get(name, cell) for name, cell in self.parents.items())


def children(tx: Tx, sites: SiteNumbers, heads: RowHeads, key_names: Collection[str]) -> list[Child]:
    """Give each write of a key to the row that it was meant for. Return no rows if all name the same parents."""
    parents = {write: _parents_in(write, key_names) for write in reversed(heads.writes)}
    cells = {cell for each in parents.values() for cell in each.items()}
    if len(cells) == len(dict(cells)):
        return []
    by_write, undeleted = dict[Write, Child](), list[Child]()  # the latter were inserted since the last delete
    for write, named in parents.items():
        # A lost value travels with a delete, which has seen later rows than the one that the value was meant for.
        is_lost = write.kind is Kind.ANNOTATION and named
        seen = _latest_seen(tx, sites, write, [x for x in by_write if not is_lost or by_write[x].parents == named])
        if seen and (seen.kind is Kind.UPSERT or write.kind is not Kind.UPSERT):
            child = by_write[seen]
        else:  # an insert; concurrent ones under the same parents are one row
            child = next((each for each in undeleted if each.parents == named), Child(is_blind=seen is None))
            undeleted.append(child)
        child.writes.append(write)
        child.parents.update(named)
        by_write[write] = child
        if write.kind is Kind.DELETE:
            undeleted.clear()
    return list(dict.fromkeys(by_write.values()))


def are_mixed(found: Iterable[Child], ranks: Collection[Rank]) -> bool:
    """Return whether these writes were meant for the children of different parents."""
    written = [child for child in found if any(each.rank in ranks for each in child.writes)]
    return any(one.has_other_parents(other) for one, other in combinations(written, 2))


def _parents_in(write: Write, key_names: Collection[str]) -> dict[str, Cell]:
    return {name: cell for name, cell in write.payload.items() if cell and is_reference_of(name, key_names)}


def _latest_seen(tx: Tx, sites: SiteNumbers, write: Write, writes: Iterable[Write]) -> Write | None:
    """Return the latest upsert or delete among `writes` that the author of `write` knew, or None if it knew of none."""
    earlier, event = [each for each in writes if each.kind is not Kind.ANNOTATION], lookup_event(tx, sites, write.rank)
    # An edit that replaces no value only names a write that it follows (protocol §27.9).
    named = ancestry.named_untrusted(event.ancestry, {x.site for x in earlier}) if event and event.ancestry else []
    for each in reversed(earlier):
        if write.claims is None or each.site == write.site or each.rank[:CLOCK_BYTES] in named:
            return each
        if any(each.rank in write.included(name) for name in write.claims):
            return each
    return earlier[-1] if named else None  # the write that it names has been compacted
