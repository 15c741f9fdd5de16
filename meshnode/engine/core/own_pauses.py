"""Publish the pauses between this site's events in which its store may have been set back (protocol §27.8).

A node cannot tell that its home was copied back, but it knows when that could have happened: while it was stopped or,
for a snapshot that includes its memory, while it seemed idle. The events that it has lost are dated within that pause.
Any member that has one can thus recognize it, however the later events arrive, and keep it until its author has it too.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise

from meshnode.engine.core.ancestry_periods import periods
from meshnode.engine.core.context import Context
from meshnode.engine.core.schema_signing import sign_and_store
from meshnode.engine.core.writer_state import Cache
from meshnode.limits import IDLE_PAUSE_MS, PAUSES_PER_SITE
from meshnode.model.hlc import LAST, ZERO, Hlc
from meshnode.model.schema_records import PAUSES_TABLE, HistoryCut, Pause
from meshnode.store.log import own_events, pauses
from meshnode.store.sqlite.database import Tx


class _PausesEnd(Cache):
    """A clock above which there is no pause and no restart, so that an ordinary write need not read the record."""

    hlc = LAST


def note_signed(context: Context, tx: Tx, clocks: Sequence[Hlc]) -> None:
    """Publish the pauses that end with newly signed events. Call it with their rising clocks before logging them."""
    previous = context.newest.get(tx, context.sites.number(tx, context.site)) or ZERO
    if context.cache(_PausesEnd).hlc <= previous < clocks[0] and not _is_long(Pause(previous, clocks[-1])):
        return  # the usual case: no restart, published pause or long idle time since the previous event
    period = periods(context, tx).latest.get(context.site)
    if period is None:  # pauses start once the site has announced that its events record which writes they replace
        context.cache(_PausesEnd).hlc = ZERO
        return
    previous = max(previous, own_events.removed_up_to(tx))  # its latest event may have left the log
    if previous == ZERO:  # the site's first events, which follow its announcement
        previous = period.issued
    # If a wrong clock has been corrected, the restart must not stay in the future.
    context.opened_at = min(context.opened_at, max(context.clock, Hlc(context.env.wall_ms(), 0)))
    # While the wall clock is behind, events stay in the millisecond of the restart, so its pause has not ended yet.
    if context.env.wall_ms() < clocks[-1].physical == context.opened_at.physical:
        context.opened_at = Hlc(clocks[-1].physical + 1, 0)
    # Changes to an adopted file keep their times, so several of these events may date from before the restart.
    between = _between([previous, *(each for each in clocks if each > previous)])
    _publish(context, tx, clocks, [each for each in between if each.after < context.opened_at or _is_long(each)])


def note_returned(context: Context, tx: Tx, clocks: Iterable[Hlc]) -> None:
    """Tell the members that this store now has its events with these clocks, if they lie in a pause."""
    _publish(context, tx, sorted(clocks), [])


def _publish(context: Context, tx: Tx, clocks: Sequence[Hlc], added: Sequence[Pause]) -> None:
    """Add pauses, and split the published ones at the clocks of events that the store has gained."""
    published, now = pauses.of_site(tx, context.site), context.clock
    candidates = list(added)
    for after, before in published:
        parts = _between([after, *(each for each in clocks if after < each < before), before])
        # A pause that ends in the future was dated by a wrong clock.
        candidates += [each for each in parts if each.before <= now]
    # Prefer long pauses, which can hold more lost events, and recent ones, whose events have had less time to return.
    candidates.sort(key=lambda each: each.length_ms / max(now.physical - each.after.physical, 1))
    kept = tuple(sorted(candidates[-PAUSES_PER_SITE:]))
    if kept != published:
        # Pauses travel as the history cut of a pseudo table.
        sign_and_store(context, tx, HistoryCut(*PAUSES_TABLE, pauses=kept), "")
    context.cache(_PausesEnd).hlc = max([context.opened_at, *(each.before for each in kept)])


def _between(clocks: Iterable[Hlc]) -> Iterator[Pause]:
    """Yield the pauses between rising clocks, except those within one millisecond."""
    return (Pause(after, before) for after, before in pairwise(clocks) if after.physical < before.physical)


def _is_long(pause: Pause) -> bool:
    return pause.length_ms >= IDLE_PAUSE_MS
