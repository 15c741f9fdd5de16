"""Decide which conflicts share a card: those of one cause, of one batch, or between the same transactions.

A *run* is a transaction as far as the clocks of its events tell (`history.transactions`). This module does not load the
engine.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.features.conflicts.causes import Causes, Group, text_id
from meshnode.features.history import transactions
from meshnode.model.conflict import SITE_OF_RANK, Kind
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import pending_rows

_JOINED_KINDS: Final = (Kind.CELL, Kind.DELETE, Kind.ORPHAN)  # each side of these is what one transaction did


def card_ids(causes: Causes, entries: Sequence[Conflict]) -> list[str]:
    """Return a text for each conflict, which is equal for those that share a card."""
    cause_ids, by_cause = [causes.group_id(each) for each in entries], defaultdict(list)
    for cause_id, entry in zip(cause_ids, entries, strict=True):
        by_cause[cause_id].append(entry)
    joined = _join(causes, by_cause)
    for cause_id, of_cause in by_cause.items():
        if batch := causes.batch(of_cause):
            joined[cause_id] = text_id((batch.schema, batch.version and batch.version.id, batch.table, batch.column))
    return [joined[each] for each in cause_ids]


def cards(causes: Causes, named: Sequence[Conflict]) -> list[list[Group]]:
    """Return the groups of each card that has one of these conflicts, in their order. A batch's stay apart."""
    groups = causes.groups(named)
    wanted = [causes.group_id(each.lead) for each in groups]
    if others := _in_same_runs(causes, groups):
        groups = causes.groups([*named, *others])
    by_cause = {causes.group_id(each.lead): each for each in groups}
    joined = _join(causes, {cause_id: each.entries for cause_id, each in by_cause.items()})
    found: dict[str, list[Group]] = {joined[each]: [] for each in wanted}
    for cause_id, group in by_cause.items():
        if joined[cause_id] in found:
            found[joined[cause_id]].append(group)
    return list(found.values())


def _in_same_runs(causes: Causes, groups: Iterable[Group]) -> list[Conflict]:
    """Return the other open conflicts that may lie between the transactions of these groups."""
    tx = causes.tx
    entries = [each for group in groups if _can_join(causes, group.entries) for each in group.entries]
    if not entries:
        return []
    runs = {_run(side.rank, each.row.table_no) for each in entries for side in each.sides}
    known = {each.id for each in entries}
    found = (
        conflict_store.get(tx, conflict_id)
        for conflict_id, table_no, *ranks in conflict_store.open_ranks(tx)
        if conflict_id not in known and all(_run(each, table_no) in runs for each in ranks)
    )
    return list(filter(None, found))


def _join(causes: Causes, by_cause: dict[str, list[Conflict]]) -> dict[str, str]:
    """Map each cause to the lowest one whose conflicts are between the same transactions."""
    # A plan writes one version of a row, so it cannot decide a delete of the row and one of its cells.
    deleted = {each.row for entries in by_cause.values() for each in entries if each.kind is Kind.DELETE}
    joinable = {
        cause_id: entries
        for cause_id, entries in sorted(by_cause.items())
        if _can_join(causes, entries) and not any(each.kind is Kind.CELL and each.row in deleted for each in entries)
    }
    transaction_of = _transactions(causes.tx, (each for entries in joinable.values() for each in entries))
    adopted, first = pending_rows.adopted_tables(causes.tx), dict[object, str]()
    joined = {each: each for each in by_cause}
    for cause_id, entries in joinable.items():
        row = entries[0].row
        place = causes.schema(row) if row.table_no in adopted else None  # a decision is carried out in one file
        between = frozenset(transaction_of[side.rank] for each in entries for side in each.sides)
        joined[cause_id] = first.setdefault((place, between), cause_id)
    return joined


def _can_join(causes: Causes, entries: Sequence[Conflict]) -> bool:
    """Return whether a cause's conflicts are open, between the signed writes of two devices, and of no batch."""
    return not causes.batch(entries) and all(
        each.is_open
        and each.kind in _JOINED_KINDS
        and all(any(side.event_id) for side in each.sides)
        and each.ours.site != each.theirs.site
        for each in entries
    )


def _transactions(tx: Tx, entries: Iterable[Conflict]) -> dict[Rank, Rank]:
    """Map each side of these conflicts to the earliest side in the same transaction."""
    runs = defaultdict[object, set[Rank]](set)
    for entry in entries:
        for side in entry.sides:
            runs[_run(side.rank, entry.row.table_no)].add(side.rank)
    found = {}
    for run, ranks in runs.items():
        first = previous = min(ranks)
        for rank in sorted(ranks):
            if not transactions.continues_to(tx, rank[SITE_OF_RANK], run, hlc_of_rank(previous), hlc_of_rank(rank)):
                first = rank
            found[rank], previous = first, rank
    return found


def _run(rank: Rank, table_no: int) -> object:
    return transactions.run_key(rank[SITE_OF_RANK], hlc_of_rank(rank), table_no)
