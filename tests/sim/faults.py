"""Bugs to patch into the production code, each of which the simulator must catch within a few seeds."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final
from unittest.mock import patch

import msgspec

from meshnode.codec.framing import frame
from meshnode.engine.apply.ancestry_writer import AncestryWriter
from meshnode.engine.conflicts.derivation import Derivation
from meshnode.engine.core.context import Context
from meshnode.engine.delivery import inbox
from meshnode.engine.delivery.staging import FrameStager
from meshnode.merge.rows import RowMerge, RowState
from meshnode.model.event import Scalar
from meshnode.model.hlc import CLOCK_BYTES, ZERO, Rank
from meshnode.store.delivery import frontier, inbound
from meshnode.store.delivery.outbound_stream import Stream
from meshnode.store.log import event_counts, event_log
from meshnode.store.log.watermarks import Group
from meshnode.store.sqlite import meta, migrations
from meshnode.store.sqlite.database import Tx
from meshnode.sync import sender
from meshnode.sync.effects import Effect, SendControl
from meshnode.sync.receiver import Receiver
from meshnode.sync.sender import Sender
from meshnode.wire.frame_decoder import decode_control_untrusted
from meshnode.wire.frames import Ack, Inbound, Offer, encode_frame
from meshnode.wire.offer_encoding import unpack
from meshnode.wire.stream_state import Content, Settlement

Fault = Callable[[], AbstractContextManager[None]]


@contextmanager
def ack_before_commit() -> Iterator[None]:
    """The receiver acknowledges a frame before committing it."""
    accept = Receiver.frame_untrusted

    def acknowledge(self: Receiver, content: Content, digest: bytes, size: int) -> list[Effect]:
        before = self.next_no
        effects = accept(self, content, digest, size)
        if self.next_no == before:
            return effects
        ack = Ack(epoch=content.epoch, no=content.no, digest=digest, hlc=ZERO, rejected=(), held=0, dropped=0)
        return [*effects, SendControl(frame(encode_frame(ack)))]

    with patch.object(Receiver, "frame_untrusted", acknowledge):
        yield


@contextmanager
def cursor_before_ack() -> Iterator[None]:
    """The sender settles frames without waiting for their acks."""
    advanced = Sender.advanced

    def settle(self: Sender, result: Any, now_ms: int) -> list[Effect]:
        effects = advanced(self, result, now_ms)
        while self._unsettled:
            sent = self._unsettled.popleft()
            self._settled_no, self._settled_digest = sent.no, sent.digest
            self._acks.append(Settlement(sent.no, sent.digest, ()))
        return effects

    with patch.object(Sender, "advanced", settle):
        yield


@contextmanager
def rejected_lost_with_a_repeated_ack() -> Iterator[None]:
    """The ack of a duplicate frame omits its rejections."""
    repeat = Receiver._repeat

    def forget(self: Receiver, no: int, digest: bytes) -> list[Effect]:
        effects = repeat(self, no, digest)
        for index, effect in enumerate(effects):
            if isinstance(effect, SendControl):
                message = decode_control_untrusted(effect.data[4:])
                if isinstance(message, Ack):
                    bare = msgspec.structs.replace(message, rejected=())
                    effects[index] = SendControl(frame(encode_frame(bare)))
        return effects

    with patch.object(Receiver, "_repeat", forget):
        yield


@contextmanager
def log_positions_reused() -> Iterator[None]:
    """After a restart, the log continues from the last existing position instead of the last assigned one."""
    read_counter = meta.read_counter

    def behind_the_last(tx: Tx, name: str) -> int:
        if name == meta.NEXT_POSITION:
            return int(tx.execute("SELECT coalesce(max(position), 0) + 1 FROM meshnode_log").fetchone()[0])
        return read_counter(tx, name)

    with patch.object(meta, "read_counter", behind_the_last):
        yield


@contextmanager
def no_tombstone_clock() -> Iterator[None]:
    """A delete clears the row but leaves no tombstone."""
    delete = RowMerge.delete

    def clear(self: RowMerge, rank: Rank) -> None:
        delete(self, rank)
        self.state.tombstone = None

    with patch.object(RowMerge, "delete", clear):
        yield


@contextmanager
def arrival_breaks_ties() -> Iterator[None]:
    """Arrival order breaks ties between events with the same clock."""
    upsert = RowMerge.upsert

    def let_the_later_win(self: RowMerge, rank: Rank, columns: Mapping[str, Scalar]) -> None:
        ranks = self.state.columns
        for name in columns:
            won = ranks.get(name)
            if won is not None and won[:CLOCK_BYTES] == rank[:CLOCK_BYTES]:
                del ranks[name]
        upsert(self, rank, columns)

    with patch.object(RowMerge, "upsert", let_the_later_win):
        yield


@contextmanager
def watermark_over_a_hole() -> Iterator[None]:
    """A watermark advances past rejected and held events."""

    def advance(self: Group, *, held: bool) -> None:
        if self.reached > self.applied:
            self.applied, self.changed = self.reached, True

    with patch.object(Group, "advance", advance):
        yield


@contextmanager
def reoffers_not_durable() -> Iterator[None]:
    """The resend queue is lost on restart."""
    migrate = migrations.migrate

    def forget(tx: Tx) -> None:
        migrate(tx)
        tx.execute("DELETE FROM meshnode_reoffers")

    with patch.object(migrations, "migrate", forget):
        yield


@contextmanager
def records_after_events() -> Iterator[None]:
    """Events are staged before the records that make them acceptable."""
    new_records, answers = FrameStager._new_records, FrameStager._answers

    def later(self: FrameStager) -> bool:
        return False

    def records_then_answers(self: FrameStager) -> bool:
        return new_records(self) or answers(self)

    with patch.multiple(FrameStager, _new_records=later, _answers=records_then_answers):
        yield


@contextmanager
def own_frontier_slot_merged() -> Iterator[None]:
    """A peer's value for this node's frontier counter is trusted."""

    def merge(tx: Tx, local: bytes, clock: Mapping[bytes, int]) -> None:
        rows = [(counter, site) for site, counter in clock.items()]
        tx.executemany("UPDATE meshnode_frontier SET counter = max(counter, ?) WHERE site = ?", rows)

    with patch.object(frontier, "merge", merge):
        yield


@contextmanager
def merely_offered_declined() -> Iterator[None]:
    """An event that any peer has offered is declined afterwards, even if it never arrived (protocol §14)."""
    really_wanted, offered = inbox.wanted_indexes, defaultdict[bytes, set[bytes]](set)

    def decline(context: Context, tx: Tx, stream: Stream, offer: Offer) -> tuple[int, ...]:
        before, ids = set(offered[context.site]), [each.short_id for each in unpack(offer.events)]
        offered[context.site].update(ids)
        return tuple(each for each in really_wanted(context, tx, stream, offer) if ids[each] not in before)

    with patch.object(inbox, "wanted_indexes", decline):
        yield


@contextmanager
def resume_from_a_pruned_frame() -> Iterator[None]:
    """A stream resumes after its settled frames even though the peer has lost some of them."""
    same_stream = sender.same_stream

    def same_or_less(inbound: Inbound | None, epoch: bytes, settled_no: int, *more: Any) -> bool:
        less = inbound is not None and inbound.epoch == epoch and inbound.next - 1 < settled_no
        return less or same_stream(inbound, epoch, settled_no, *more)

    with patch.object(sender, "same_stream", same_or_less):
        yield


FAULTS: Final[dict[str, Fault]] = {
    "ack before commit": ack_before_commit,
    "cursor before ack": cursor_before_ack,
    "rejected lost with a repeated ack": rejected_lost_with_a_repeated_ack,
    "log positions reused": log_positions_reused,
    "no tombstone clock": no_tombstone_clock,
    "arrival-order tie-break": arrival_breaks_ties,
    "watermark over a hole": watermark_over_a_hole,
    "re-offer set not durable": reoffers_not_durable,
    "records after events": records_after_events,
    "decline of a merely offered id": merely_offered_declined,
    "frontier slot merged from a peer": own_frontier_slot_merged,
    "resume from a pruned frame": resume_from_a_pruned_frame,
}


# --- more faults, so that every checker catches at least one


@contextmanager
def clock_not_kept() -> Iterator[None]:
    """After a restart, the HLC falls back to the wall clock."""
    with (
        patch.object(meta, "read_clock", lambda _tx: ZERO),
        patch.object(event_log, "newest_of_all", lambda _tx, **_bounds: ZERO),
    ):
        yield


@contextmanager
def log_cut_at_start() -> Iterator[None]:
    """Startup deletes the last event received from another site."""
    migrate = migrations.migrate

    def drop(tx: Tx) -> None:
        migrate(tx)
        own = "SELECT no FROM meshnode_sites WHERE site = (SELECT value FROM meshnode_meta WHERE name = 'site')"
        last = f"SELECT max(position) FROM meshnode_log WHERE site_no NOT IN ({own})"
        tx.execute(f"DELETE FROM meshnode_log WHERE position = ({last})")

    with patch.object(migrations, "migrate", drop):
        yield


@contextmanager
def acks_kept_for_ever() -> Iterator[None]:
    """Stored acks are never dropped."""
    with patch.object(inbound, "ACKS_KEPT", 10**9):
        yield


@contextmanager
def requests_never_answered() -> Iterator[None]:
    """Requested events are sent, but the `answered` frame is not."""
    with patch.object(FrameStager, "_answers", lambda _self: False):
        yield


@contextmanager
def groups_stand_still() -> Iterator[None]:
    """A group that had a rejected event never advances again."""
    with patch.object(Group, "settle", lambda _self, *_clocks: None):
        yield


@contextmanager
def watermark_over_an_unanswered_request() -> Iterator[None]:
    """A watermark advances while a request for dropped events is still unanswered."""
    with patch.object(inbound, "incomplete_requests", lambda _tx, _stream: []):
        yield


@contextmanager
def seen_values_not_named() -> Iterator[None]:
    """A write does not name the other device's value that it overwrites."""
    with patch.object(AncestryWriter, "_is_only_author", lambda _self, _table: True):
        yield


@contextmanager
def late_losers_taken_for_seen() -> Iterator[None]:
    """A write that arrives after a later one counts as replaced by it."""
    is_sequential = Derivation._is_sequential

    def is_late_or_sequential(self: Derivation, state: RowState, ranked: Any, cells: Any) -> bool:
        return max(ranked)[0] < (state.upsert or b"") or is_sequential(self, state, ranked, cells)

    with patch.object(Derivation, "_is_sequential", is_late_or_sequential):
        yield


@contextmanager
def events_not_counted() -> Iterator[None]:
    """The stored size of the log counts each event twice."""
    add = event_counts.add
    with patch.object(event_counts, "add", lambda tx, events: add(tx, 2 * list(events))):
        yield


FURTHER: Final[dict[str, Fault]] = {
    "clock not kept": clock_not_kept,
    "log cut at a start": log_cut_at_start,
    "acks kept for ever": acks_kept_for_ever,
    "requests never answered": requests_never_answered,
    "groups stand still": groups_stand_still,
    "events not counted": events_not_counted,
    "late losers taken for seen": late_losers_taken_for_seen,
    "seen values not named": seen_values_not_named,
    "watermark over an unanswered request": watermark_over_an_unanswered_request,
}
