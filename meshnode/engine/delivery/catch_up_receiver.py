"""Follow a catch-up that a peer sends: its progress, and the history that is missing meanwhile (protocol §25)."""

from collections.abc import Mapping

from msgspec.structs import replace

from meshnode.engine.apply import deferred_merges
from meshnode.engine.core.context import Context
from meshnode.model.changeset import is_state, state_mark
from meshnode.model.hlc import ZERO, Hlc, future_limit, split_clock
from meshnode.store.delivery import catch_ups, inbound
from meshnode.store.delivery.catch_ups import Receiving
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.log import changesets, event_log, gaps, history_gaps
from meshnode.store.log.changesets import Tally
from meshnode.store.log.history_gaps import Gap
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import pending_rows
from meshnode.wire.frames import Phase, Stage


def record_phase_untrusted(context: Context, tx: Tx, peer: bytes, epoch: bytes, phase: Phase) -> None:
    limit = future_limit(context.env.wall_ms())
    if phase.omits:  # the peer leaves out the history, as this device asked
        gaps.note_declined_history(tx)
    before = catch_ups.receiving(tx, peer)
    phase = replace(phase, until=min(phase.until, limit))  # the clock as of which the state is current
    if phase.stage is not Stage.STATE and before is not None and before.phase.stage is Stage.STATE:
        _end_changesets(context, tx, peer, phase.until)  # the whole state has arrived
    if phase.stage is Stage.DONE:
        _end(tx, peer)
    else:
        catch_ups.save_receiving(tx, peer, Receiving(epoch, phase))
        # Until the catch-up ends, the history of every table (None) counts as incomplete up to that clock.
        history_gaps.record(tx, None, Gap(history_gaps.ARRIVING, phase.until.physical, phase.until.physical))


def end_if_abandoned(tx: Tx, stream: Stream) -> None:
    """End a catch-up of another epoch or path, now that the peer has sent its whole backlog on this stream."""
    catch_up = catch_ups.receiving(tx, stream.peer)
    if (
        catch_up is not None
        and (current := inbound.read_inbound(tx, stream)) is not None
        and current.epoch != catch_up.epoch
    ):
        changesets.end(tx, state_mark(stream.peer).changeset)  # rows need not wait for the rest of the state
        _end(tx, stream.peer)


def _end(tx: Tx, peer: bytes) -> None:
    """End a peer's catch-up. History counts as still arriving until the last one has ended."""
    catch_ups.save_receiving(tx, peer, None)
    if not catch_ups.all_receiving(tx):
        history_gaps.end_arriving(tx)
        tx.files_touched = True  # a checkout may be waiting for the history


def _end_changesets(context: Context, tx: Tx, peer: bytes, until: Hlc) -> None:
    """Mark the state and the changesets up to `until` as complete. Any events that they lack are superseded.

    States that arrive together end with the last, because an event that is in both counts only for one.
    """
    incomplete, finished = changesets.incomplete(tx), {peer: until}
    for site, catch_up in catch_ups.all_receiving(tx).items():
        if catch_up.phase.stage is not Stage.STATE:
            finished[site] = catch_up.phase.until
        elif site != peer and state_mark(site).changeset in incomplete:
            return
    states = set(filter(is_state, incomplete))
    others = {changeset: tally for changeset, tally in incomplete.items() if changeset not in states}
    covered = {each for each, tally in others.items() if _is_covered(context, tx, each, tally, finished)}
    # An older changeset that goes on waiting may hold back the events that have superseded those. So the covered ones
    # then wait for the history instead.
    remaining = (tally.newest for each, tally in others.items() if each not in covered)
    is_blocked = any(split_clock(newest)[:2] <= max(finished.values()) for newest in remaining)
    for changeset in sorted(states if is_blocked else states | covered):
        changesets.end(tx, changeset)
        # The state has the writes that replaced this changeset's missing events, so a file must show both together.
        if tx.adopted and changeset not in states:
            pending_rows.add(tx, pending_rows.rows_of(tx, changeset), state_mark(peer).changeset)
    # Merge now, before the history is compared with the rows.
    context.pending.waiting_rows |= deferred_merges.release(context, tx, Stage.STATE)


def _is_covered(context: Context, tx: Tx, changeset: bytes, tally: Tally, states: Mapping[bytes, Hlc]) -> bool:
    """Return whether a changeset is part of these states, given by their senders and clocks."""
    if changeset.startswith(changesets.MISSING_WRITE):
        return False  # the state had no event of that row
    physical, logical, author = split_clock(tally.newest)
    hlc = Hlc(physical, logical)
    if hlc <= states.get(author, ZERO):
        return True
    if tally.sender is None or hlc > states.get(tally.sender, ZERO):
        return False  # a relay's clock says nothing about a changeset that it has never sent
    # Up to 0.4.0, a relay does not say if it has received only part of an author's latest changeset.
    return tally.total is not None or hlc != event_log.newest(tx, context.sites.number(tx, author))
