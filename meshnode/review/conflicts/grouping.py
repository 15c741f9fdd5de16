"""Decide which conflicts share a card: those of one cause, of one batch, or between the same transactions.

A *run* is a transaction as far as the clocks of its events tell (`history.transactions`). This module does not load the
engine.
"""

from collections import defaultdict
from collections.abc import Container, Hashable, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.model.conflict import SITE_OF_RANK, Kind
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.review.conflicts.causes import Batch, Causes, Group, text_id
from meshnode.review.history import transactions
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.pending_rows import RowId

_JOINED_KINDS: Final = (Kind.CELL, Kind.DELETE, Kind.ORPHAN)  # each side of these is what one transaction did


class Moment(NamedTuple):
    """One millisecond of a run. All its events belong to one transaction."""

    site: bytes
    run: object
    physical: int


class Between(NamedTuple):
    """When the sides of some conflicts were written."""

    place: str | None  # the schema of an adopted file, because a decision is carried out in one file
    moments: frozenset[Moment]


type Link = Batch | Between | None
"""What can put a conflict on one card with those of other causes. None if nothing can."""


def card_ids(causes: Causes, entries: Sequence[Conflict]) -> list[str]:
    """Return a text for each conflict, which is equal for those that share a card."""
    cause_ids = [causes.group_id(each) for each in entries]
    ids = _lowest_causes(card_keys(causes.tx, zip(cause_ids, links(causes, entries), strict=True)))
    return [ids[each] for each in cause_ids]


def _lowest_causes(keys: Mapping[str, object]) -> dict[str, str]:
    """Name each cause's card: by its batch, or else by the lowest of its causes."""
    names: dict[object, str] = {}
    for cause_id, key in sorted(keys.items()):
        if isinstance(key, Batch) and key not in names:
            names[key] = text_id(key.copy or (key.schema, key.version and key.version.id, key.table, key.column))
        names.setdefault(key, cause_id)
    return {cause_id: names[key] for cause_id, key in keys.items()}


def cards(causes: Causes, named: Sequence[Conflict]) -> list[list[Group]]:
    """Return the groups of each card that has one of these conflicts, in their order. A batch's stay apart."""
    groups = causes.groups(named)
    wanted = [causes.group_id(each.lead) for each in groups]
    if others := _in_same_runs(causes, groups):
        groups = causes.groups([*named, *others])
    by_cause = {causes.group_id(each.lead): each for each in groups}
    entries = [each for group in by_cause.values() for each in group.entries]
    cause_ids = [cause_id for cause_id, group in by_cause.items() for _ in group.entries]
    keys = card_keys(causes.tx, zip(cause_ids, links(causes, entries), strict=True))
    joined = {cause_id: cause_id if isinstance(key, Batch) else key for cause_id, key in keys.items()}
    found: dict[object, list[Group]] = {joined[each]: [] for each in wanted}
    for cause_id, group in by_cause.items():
        if joined[cause_id] in found:
            found[joined[cause_id]].append(group)
    return list(found.values())


def _in_same_runs(causes: Causes, groups: Iterable[Group]) -> list[Conflict]:
    """Return the other open conflicts that may lie between the transactions of these groups."""
    tx = causes.tx
    entries = [each for group in groups if _can_join(causes, group) for each in group.entries]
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


def _can_join(causes: Causes, group: Group) -> bool:
    deciding = (causes.deciding_list(each) or each for each in group.entries)
    return not causes.batch(group.entries) and all(map(_is_between_devices, deciding))


def _is_between_devices(entry: Conflict) -> bool:
    """Return whether a conflict is open, and between the signed writes of two devices."""
    is_signed = any(entry.ours.event_id) and any(entry.theirs.event_id)
    return entry.is_open and entry.kind in _JOINED_KINDS and is_signed and entry.ours.site != entry.theirs.site


def links(causes: Causes, entries: Sequence[Conflict]) -> list[Link]:
    """Return the link of each conflict. It depends on no others than those of the same row."""
    # A plan writes one version of a row, so it cannot decide a delete of the row and one of its cells.
    deleted = {each.row for each in entries if each.kind is Kind.DELETE}
    return [_link(causes, each, deleted) for each in entries]


def _link(causes: Causes, entry: Conflict, deleted: Container[RowId]) -> Link:
    entry = causes.deciding_list(entry) or entry
    if entry.detail.is_rival_child:
        return None
    if batch := causes.batch([entry]):
        return batch
    if not _is_between_devices(entry) or (entry.kind is Kind.CELL and entry.row in deleted):
        return None
    if (hiding := causes.hiding_cause(entry)) and not hiding.is_open:
        return None
    place = causes.schema(entry.row) if entry.table_no in causes.adopted_tables else None
    return Between(place, frozenset(_moment(side.rank, entry.table_no) for side in entry.sides))


def card_keys[Cause: Hashable](tx: Tx, linked: Iterable[tuple[Cause, Link]]) -> dict[Cause, object]:
    """Take the cause and link of each conflict, and map each cause to a value that is equal for those of one card."""
    by_cause, more = dict[Cause, Link](), defaultdict[Cause, list[Link]](list)
    for cause, link in linked:
        if by_cause.setdefault(cause, link) is not link:
            more[cause].append(link)
    for cause, others in more.items():
        by_cause[cause] = _combined([by_cause[cause], *others])
    betweens = {each for each in set(by_cause.values()) if isinstance(each, Between)}
    start_of = _transactions(tx, {moment for each in betweens for moment in each.moments})
    keys: dict[Link, object] = {each: (each.place, frozenset(map(start_of.get, each.moments))) for each in betweens}
    return {cause: cause if link is None else keys.get(link, link) for cause, link in by_cause.items()}


def _combined(of_cause: Sequence[Link]) -> Link:
    """Return the link of a cause. One conflict puts it in a batch, but all must agree to join it by transactions."""
    if batches := [each for each in of_cause if isinstance(each, Batch)]:
        return max(batches, key=lambda each: (bool(each.copy), bool(each.column)))  # in the order of `Causes.batch`
    betweens = [each for each in of_cause if isinstance(each, Between)]
    if len(betweens) < len(of_cause):
        return None
    return Between(betweens[0].place, frozenset(moment for each in betweens for moment in each.moments))


def _transactions(tx: Tx, moments: Iterable[Moment]) -> dict[Moment, Moment]:
    """Map each moment to the earliest one in the same transaction."""
    found, latest = {}, dict[object, Moment]()
    for moment in sorted(moments, key=attrgetter("physical")):
        site, run, physical = found[moment] = moment
        previous = latest.get(run)
        if previous and transactions.continues_to(tx, site, run, previous.physical, physical):
            found[moment] = found[previous]
        latest[run] = moment
    return found


def _moment(rank: Rank, table_no: int) -> Moment:
    return Moment(rank[SITE_OF_RANK], _run(rank, table_no), hlc_of_rank(rank).physical)


def _run(rank: Rank, table_no: int) -> object:
    return transactions.run_key(rank[SITE_OF_RANK], hlc_of_rank(rank), table_no)
