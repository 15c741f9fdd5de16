"""Choose the new events of this node that may overtake a backlog (protocol §18)."""

from collections.abc import Callable, Iterator
from contextlib import suppress

from meshnode.engine.core.context import Context
from meshnode.errors import CorruptStateError, EnvelopeError
from meshnode.limits import LIVE_EVENTS, LIVE_WAITING
from meshnode.model.changeset import mark_of_rank
from meshnode.model.event import Event
from meshnode.model.schema_records import VersionChange
from meshnode.store.delivery import offers
from meshnode.store.log import event_log, schema_records
from meshnode.store.sqlite.database import Tx


def pending_positions(context: Context, tx: Tx, after: int) -> list[int]:
    """Return the positions of own events beyond `after`, in log order; only the newest if there are too many."""
    site_no = context.sites.find(tx, context.site)
    if site_no is None:
        return []
    try:
        versions = schema_records.version_changes(tx)
    except CorruptStateError:  # the events still go out, in order
        return []
    # Events up to the last migration are never sent live. If its results overtook the edits that they convert, a peer
    # would conclude that they contain no edit, and could silently replace them.
    migrated_ms = _end_of_migrations_ms([each for site, each in versions if site == context.site])
    newest = offers.newest_of(tx, site_no, after, LIVE_WAITING + 1, after_ms=migrated_ms)
    return sorted(newest if len(newest) <= LIVE_WAITING else newest[:LIVE_EVENTS])


def _end_of_migrations_ms(changes: list[VersionChange]) -> int:
    """Return the time of the last event that may belong to a migration. `changes` are one site's, oldest first."""
    end_ms, following = 0, dict[int, VersionChange]()  # by file
    for change in reversed(changes):
        # A declared migration has no end of its own. It lasts until its file's next version change.
        if change.migrated and change.declared and change.file in following:
            end_ms = max(end_ms, following[change.file].after.physical)
        elif change.migrated:
            end_ms = max(end_ms, change.until_ms)
        following[change.file] = change
    return end_ms


def next_run(context: Context, tx: Tx, positions: list[int], is_sent: Callable[[int, Event], bool]) -> list[int]:
    """Return the first run of transactions that overtake no event that they depend on. Others stay in the backlog."""
    run: list[int] = []
    with suppress(EnvelopeError):  # the stream reports a damaged event when it gets there
        for transaction in _transactions(tx, positions):
            needed = filter(None, (_prerequisite(context, tx, event) for event in transaction.values()))
            if all(at in run or at in transaction or is_sent(at, event) for at, event in needed):
                run += transaction
            elif run:
                break
            if len(run) >= LIVE_EVENTS:
                break
    return run


def _transactions(tx: Tx, positions: list[int]) -> Iterator[dict[int, Event]]:
    """Yield the events of each changeset, and each other event alone, by position."""
    events = {}
    for position in positions:
        if event := event_log.read_row(tx, position):
            events[position] = event
            if (mark := mark_of_rank(event.rank)) is None or mark.last:
                yield events
                events = {}


def _prerequisite(context: Context, tx: Tx, event: Event) -> tuple[int, Event] | None:
    """Return the previous event of an event's row, with its position, if the peer must get that first.

    Otherwise it would show part of a row, or the result of a transaction in only some of its rows.
    """
    if (table := context.destination(tx, context.tables.entry(tx, event.schema, event.table))) is None:
        return None
    history = event_log.newest_of_row(tx, table.no, event.key_bytes, up_to=event.hlc, annotations=True)
    previous = next((each for each in history if each[1].rank < event.rank), None)
    replaces_row = event.columns is None or event.columns.keys() >= table.columns.keys()
    return None if previous is None or (replaces_row and mark_of_rank(previous[1].rank) is None) else previous
