"""Announce the periods in which this site's events have ancestry, and read those of the members (protocol §27.2)."""

from collections.abc import Iterable, Iterator
from itertools import chain, groupby
from typing import NamedTuple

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


def announce(context: Context, tx: Tx) -> None:
    """Begin a period if this site has none with ancestry, as at its first start."""
    membership = context.membership
    if context.site not in membership.by_site or membership.retired(context.site) is not None:
        return  # only an active member announces
    if _own_period(context, tx) is None:
        # A first period can cover all times only if the site has no earlier event, not even a lost one.
        is_new = context.next_position == 1 and meta.read(tx, RESUMED) is None
        _begin_period(context, tx, ZERO if is_new else context.clock)


def announce_from_the_start(context: Context, tx: Tx) -> None:
    """Begin the first period in a mesh that this site joins. It covers the rows that it brings, at their old times."""
    _begin_period(context, tx, ZERO)


def by_own_range[T](
    context: Context, tx: Tx, changes: Iterable[tuple[int, T]]
) -> Iterator[tuple[OwnRange, Iterator[tuple[int, T]]]]:
    """Split changes, each given with its time, into runs that include the same earlier writes of this site.

    Usually there is a single run. After a restore, changes dated before the end of the lost events form one run per
    millisecond, and all later ones a last run.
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


def _own_range(context: Context, tx: Tx, at_ms: int, lost_ms: int | None) -> OwnRange:
    """Return which of this site's earlier writes the events dated `at_ms` have seen.

    After a restore has lost events up to `lost_ms`, this begins a new period, or new writes would claim to have seen
    them. It also does if the clock was set back. A change that was still unsigned in the backup is dated among the lost
    events, where a new period would alter their ancestry. It gets an explicit range for its millisecond instead.
    """
    announce(context, tx)
    period = _own_period(context, tx)
    first_hlc = context.next_hlc(at_ms)
    just_before = (
        Hlc(first_hlc.physical, first_hlc.logical - 1) if first_hlc.logical else Hlc(first_hlc.physical - 1, U64_MAX)
    )
    explicit = OwnRange(reading(just_before), is_period=False)
    if period is None:  # the site cannot announce one: it is retired, or its records are at their limit
        return explicit
    if lost_ms is not None and first_hlc.physical < lost_ms:
        return explicit
    if lost_ms is not None:  # this is the first write dated after the lost events
        meta.remove(tx, meta.LOST_UNTIL)
        meta.write_hlc(tx, meta.RESUMED_AT, first_hlc)
    if period.after >= first_hlc or lost_ms is not None:  # the clock was set back, or events were lost
        _begin_period(context, tx, just_before)
    start = periods(context, tx).start(clock_bytes(first_hlc, context.site))
    return explicit if start is None else OwnRange(start)


def resumed_at(tx: Tx) -> Hlc | None:
    """Return the clock of the first new write since the store was last restored, or None if there is none."""
    return meta.read_hlc(tx, meta.RESUMED_AT) if meta.read(tx, meta.LOST_UNTIL) is None else None


def derives_conflict_with(context: Context, tx: Tx, rank: Rank) -> bool:
    """Return whether every device would find the conflict if a local write now replaced this event unseen.

    That needs the event in the log, with ancestry.
    """
    if periods(context, tx).start(rank) is None:
        return False
    number = context.sites.find(tx, rank[SITE_OF_RANK])
    return number is not None and event_log.has_clock(tx, number, hlc_of_rank(rank))


def _own_period(context: Context, tx: Tx) -> VersionChange | None:
    """Return this site's latest announcement, unless an earlier release began that period without ancestry."""
    latest = periods(context, tx).latest.get(context.site)
    return None if latest is None or latest.waits_for else latest


def _begin_period(context: Context, tx: Tx, after: Hlc) -> None:
    """Announce a period for the events above `after`, as a version change of the pseudo file NODE_FILE."""
    sign_and_store(context, tx, VersionChange(NODE_FILE, None, after, migrated=False), "")
