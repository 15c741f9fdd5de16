"""Decide whether this site's events have ancestry, and announce that to the members (protocol §27.2).

An earlier release would report the ancestry cell as a column that it lacks. So a site writes no ancestry while it knows
of a member that runs one. It names that member in its announcement, for the sites that never connect to it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, groupby
from typing import NamedTuple, TypeVar

from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import RESUMED
from meshnode.engine.core.schema_signing import sign_and_store
from meshnode.engine.core.writer_state import Cache
from meshnode.errors import CorruptStateError
from meshnode.model.ancestry import NODE_FILE, Periods, Reading, reading
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import U64_MAX, ZERO, Hlc, Rank, clock_bytes, hlc_of_rank
from meshnode.model.schema_records import VersionChange
from meshnode.store.log import event_log, schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

T = TypeVar("T")


class OwnRange(NamedTuple):
    """The earlier writes of this site that its next events include: those above `start`."""

    start: Reading
    is_period: bool = True  # otherwise every event must state the range itself


class _PeriodCache(Cache):
    generation = -1
    periods = Periods()


def periods(context: Context, tx: Tx) -> Periods:
    """Return the members' periods, reading them again only after a new schema record."""
    known, generation = context.cache(_PeriodCache), schema_records.generation(tx)
    if known.generation != generation:
        known.generation = generation
        try:
            known.periods = Periods(schema_records.announcements(tx))
        except CorruptStateError as error:  # a damaged record must not stop events
            context.record_notice(tx, "unreadable-state", None, str(error))
    return known.periods


def old_members(context: Context, tx: Tx) -> set[bytes]:
    """Return the members that are known to run a release without ancestry."""
    latest, membership = periods(context, tx).latest, context.membership
    named = {site for each in latest.values() for site in each.waits_for}
    named.update(site for (site,) in tx.execute("SELECT site FROM meshnode_old_members"))
    members = (named & membership.by_site.keys()) - {context.site, *latest}  # a site that announces has upgraded
    return {site for site in members if membership.retired(site) is None}


def announce(context: Context, tx: Tx) -> None:
    """Announce a new period if this site has none, another member turns out to run an old release, or all upgraded."""
    latest, membership = periods(context, tx).latest, context.membership
    if context.site not in membership.by_site or membership.retired(context.site) is not None:
        return  # only an active member announces
    old_sites = old_members(context, tx)
    own_period = latest.get(context.site)
    announced_old_sites = set(own_period.waits_for) if own_period else set()
    found_old_member = not old_sites <= announced_old_sites
    all_upgraded = announced_old_sites and not old_sites
    if own_period is None or found_old_member or all_upgraded:
        # A first period can cover all times only if the site has no earlier event, not even a lost one.
        is_new = context.next_position == 1 and meta.read(tx, RESUMED) is None
        _begin_period(context, tx, ZERO if is_new else context.clock, tuple(sorted(old_sites)))


def announce_from_the_start(context: Context, tx: Tx) -> None:
    """Begin the first period in a mesh that this site joins. It covers the rows that it brings, at their old times."""
    _begin_period(context, tx, ZERO, ())


def note_old_member(context: Context, tx: Tx, site: bytes) -> None:
    """Record that a member runs an old release. This site writes no ancestry until that member announces a period."""
    tx.execute("INSERT OR IGNORE INTO meshnode_old_members VALUES (?)", (site,))
    if context.site in periods(context, tx).latest:  # otherwise this site's first announcement will name the member
        announce(context, tx)


def note_old_hello(context: Context, tx: Tx, site: bytes) -> None:
    """Handle a peer whose hello lacks the ancestry feature.

    If it has announced a period, it was downgraded since. It cannot end that period, so this site does.
    """
    latest = periods(context, tx).latest
    if site in latest and context.site in latest:
        _begin_period(context, tx, context.clock, (site,), ends=(site, latest[site].issued))
    note_old_member(context, tx, site)


def by_own_range(
    context: Context, tx: Tx, changes: Iterable[tuple[int, T]]
) -> Iterator[tuple[OwnRange | None, Iterator[tuple[int, T]]]]:
    """Split changes, each given with its time, into runs that include the same earlier writes of this site.

    Usually there is a single run. After a restore, changes dated before the end of the lost events form one run per
    millisecond, and all later ones a last run. The range is None if the events have no ancestry.
    """
    lost_ms: int | None = meta.read(tx, meta.LOST_UNTIL)
    if lost_ms is not None and lost_ms > context.env.wall_ms():
        lost_ms = 0  # a clock was ahead; the new period must not wait for this one to catch up
    latest_ms = context.clock.physical

    def run_key(change: tuple[int, T]) -> int:
        nonlocal latest_ms
        latest_ms = max(latest_ms, change[0])  # the clock never goes back
        return min(latest_ms, lost_ms or 0)  # all changes after the lost events share one key

    runs = [iter(changes)] if lost_ms is None else (run for _, run in groupby(changes, run_key))
    for run in runs:
        if (first := next(run, None)) is not None:
            yield _own_range(context, tx, first[0], lost_ms), chain([first], run)


def _own_range(context: Context, tx: Tx, at_ms: int, lost_ms: int | None) -> OwnRange | None:
    """Return which of this site's earlier writes the events dated `at_ms` have seen, or None without ancestry.

    After a restore has lost events up to `lost_ms`, this begins a new period, or new writes would claim to have seen
    them. It also does if the clock was set back. A change that was still unsigned in the backup is dated among the lost
    events, where a new period would alter their ancestry. It gets an explicit range for its millisecond instead.
    """
    period = periods(context, tx).latest.get(context.site)
    if period is None:  # this site has announced no period yet
        return None
    first_hlc = context.next_hlc(at_ms)
    just_before = (
        Hlc(first_hlc.physical, first_hlc.logical - 1) if first_hlc.logical else Hlc(first_hlc.physical - 1, U64_MAX)
    )
    if lost_ms is not None and first_hlc.physical < lost_ms:
        return None if period.waits_for else OwnRange(reading(just_before), is_period=False)
    if lost_ms is not None:  # this is the first write dated after the lost events
        meta.remove(tx, meta.LOST_UNTIL)
        meta.write_hlc(tx, meta.RESUMED_AT, first_hlc)
    if period.after >= first_hlc or lost_ms is not None:  # the clock was set back, or events were lost
        _begin_period(context, tx, just_before, period.waits_for)
    start = periods(context, tx).start(clock_bytes(first_hlc, context.site))
    return None if start is None else OwnRange(start)


def resumed_at(tx: Tx) -> Hlc | None:
    """Return the clock of the first new write since the store was last restored, or None if there is none."""
    return meta.read_hlc(tx, meta.RESUMED_AT) if meta.read(tx, meta.LOST_UNTIL) is None else None


def writes_ancestry(context: Context, tx: Tx) -> bool:
    """Return whether this site's next events will have ancestry: it has a period that names no outdated member."""
    own = periods(context, tx).latest.get(context.site)
    return own is not None and not own.waits_for


def derives_conflict_with(context: Context, tx: Tx, rank: Rank) -> bool:
    """Return whether every device would find the conflict if a local write now replaced this event unseen.

    That needs ancestry in both, and the event in the log.
    """
    if not writes_ancestry(context, tx) or periods(context, tx).start(rank) is None:
        return False
    number = context.sites.find(tx, rank[SITE_OF_RANK])
    return number is not None and event_log.has_clock(tx, number, hlc_of_rank(rank))


def _begin_period(
    context: Context, tx: Tx, after: Hlc, waits_for: tuple[bytes, ...], ends: tuple[bytes, Hlc] | None = None
) -> None:
    """Announce a period for the events above `after`. They have ancestry only if `waits_for` is empty.

    `waits_for` lists the members on an old release. `ends` names a downgraded member's period, by site and issue time.
    The announcement travels as a version change of the pseudo file NODE_FILE.
    """
    sign_and_store(
        context, tx, VersionChange(NODE_FILE, None, after, migrated=False, waits_for=waits_for, ends=ends), ""
    )
