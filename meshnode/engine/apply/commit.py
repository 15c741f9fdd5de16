"""The second stage of ingest: write verified events to the log, tables, notices and change feed (protocol §6).

Signatures are checked before this, possibly in another process. Here, on the writer thread, `EventValidator` gives each
event a verdict, which decides what is kept of it:

| Verdict        | Example                     | Logged  | Changes a row             |
|----------------|-----------------------------|---------|---------------------------|
| applied        |                             | Yes     | If it wins                |
| held           | The table is missing        | Yes     | Once the table is added   |
| duplicate      | It came by two routes       | Already | No                        |
| below horizon  | Its period was evicted      | No      | No                        |
| rejected       | It is dated in the future   | No      | No, but it is sent again  |
| dropped        | Its author may not write    | No      | No                        |

Events and rows are collected in memory and written at the end, so that a batch takes a few bulk statements.
"""

from collections import Counter
from collections.abc import Sequence
from itertools import groupby

from meshnode.engine.apply import old_versions
from meshnode.engine.apply.changesets import count_arrivals
from meshnode.engine.apply.materialize import Materializer
from meshnode.engine.apply.validation import APPLIED, EventValidator
from meshnode.engine.apply.watermark_tracker import Signer, Target, WatermarkTracker
from meshnode.engine.core import own_pauses
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import StreamCompleteness
from meshnode.engine.core.signature_verification import (
    InvalidEvent,
    VerificationResult,
    VerifiedEvent,
    verify_untrusted,
)
from meshnode.model.event import Event
from meshnode.model.formatting import clock_text, key_text
from meshnode.model.hlc import Hlc, beyond_skew, observe_all
from meshnode.model.scope import Scope
from meshnode.model.tokens import plain_name
from meshnode.model.verdict import (
    ADVANCING_DROPS,
    FORGOTTEN,
    UNRESOLVED_KEY,
    ValidationResult,
    Verdict,
    key_mismatch_message,
)
from meshnode.store.log import event_log, held
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.wire.frames import Stage


def commit_events(
    context: Context,
    tx: Tx,
    checked: Sequence[VerificationResult],
    *,
    author_stream: bool,
    scope: Scope,
    peer: bytes | None = None,
    completeness: StreamCompleteness | None = None,
    stage: Stage | None = None,
) -> list[ValidationResult]:
    """Validate and apply events in order, and return one result for each. Call within `Context.transact`.

    `peer` is the sender, or None for this node; unauthenticated bytes are attributed to it. If `author_stream` is set,
    the sender's own watermarks may advance where `completeness` allows it. `stage` is that of the catch-up that brought
    the events.
    """
    batch = IngestBatch(
        context, tx, author_stream=author_stream, scope=scope, peer=peer, completeness=completeness, stage=stage
    )
    return batch.run(checked)


class IngestBatch:
    """One batch of events being committed. Afterwards, `rows.withheld` lists the rows that a table refused."""

    def __init__(
        self,
        context: Context,
        tx: Tx,
        *,
        author_stream: bool,
        scope: Scope,
        peer: bytes | None,
        completeness: StreamCompleteness | None = None,
        stage: Stage | None = None,
        captured: bool = False,  # the events come from an adopted file, which needs no changeset to show them
        states_only: bool = False,  # the tables already have these values
    ) -> None:
        # The one author, if any, whose watermarks this batch may advance: the sender.
        author = (context.site if peer is None else peer) if author_stream else None
        self._context = context
        self._tx = tx
        self._peer = peer
        self._stage = stage
        self._is_newly_signed = peer is None and author_stream
        completeness = completeness or StreamCompleteness()
        self._watermarks = WatermarkTracker(context, tx, completeness)
        self._validator = EventValidator(context, tx, scope, author, self._watermarks, local=peer is None)
        self._counts_changesets = peer is not None or (bool(tx.adopted) and not captured)
        local = peer is None and not states_only
        self.rows = Materializer(
            context, tx, states_only=states_only, local=local, stage=stage, after_gap=completeness.after_gap
        )
        self._log: list[event_log.NewEvent] = []
        self._held: Counter[tuple[int, int]] = Counter()  # events, by site number and table number
        self._held_bytes: Counter[tuple[int, int]] = Counter()
        self._receipts: list[bytes] = []  # ids of the dropped events of forgotten rows, so they are not fetched again
        self._clock = context.clock

    def run(self, checked: Sequence[VerificationResult]) -> list[ValidationResult]:
        """Validate all events, then write the results."""
        results: list[ValidationResult] = []
        for group, run in groupby(self._reverify(checked), _author_and_table):
            if group is None:  # these failed verification, so they have no trusted author
                results += [self._drop(each) for each in run if isinstance(each, InvalidEvent)]
            else:
                results += self._validate_group([each.event for each in run if isinstance(each, VerifiedEvent)])
        self._write()
        self._context.outcomes.uncommitted_verdicts.update(results)  # for the metrics, once the transaction commits
        return results

    def _reverify(self, checked: Sequence[VerificationResult]) -> Sequence[VerificationResult]:
        """Verify the events again if the keyring has changed since they were verified."""
        generation = self._context.generation
        if all(each.generation == generation for each in checked):
            return checked
        data = [each.data if isinstance(each, InvalidEvent) else each.event.data for each in checked]
        return verify_untrusted(data, self._context.snapshot)

    def _drop(self, refused: InvalidEvent) -> ValidationResult:
        """Attribute an invalid event to its sender, because the author that it claims may be forged (SSP/1 §4)."""
        self._record_notice(refused.reason, self._peer, "", refused.detail)
        return ValidationResult(Verdict.DROPPED, refused.reason)

    def _validate_group(self, events: Sequence[Event]) -> list[ValidationResult]:
        """Validate one author's events in one table, at once or else singly, and apply the accepted ones in runs."""
        signer = self._validator.signer(events[0].site)
        target = self._validator.target(events[0])
        if self._validator.retain_run(events, signer, target):
            self._apply(events, signer, target)
            return [APPLIED] * len(events)
        results: list[ValidationResult] = []
        applied: list[Event] = []
        for event in events:
            result = self._validator.judge(event, signer, target)
            results.append(result)
            if result is APPLIED:
                self._track_kept(event, signer, target)
                applied.append(event)
            else:
                self._apply(applied, signer, target)
                applied = []
                self._handle_unapplied(event, result, signer, target)
        self._apply(applied, signer, target)
        return results

    def _apply(self, events: Sequence[Event], signer: Signer, target: Target) -> None:
        """Queue accepted events for the log and their rows, and advance the clock and their author's watermark."""
        if not events:
            return
        assert target.destination is not None
        clocks = [event.hlc for event in events]
        self._append(events, signer, target, event_log.APPLIED)
        self._advance_clock(clocks, signer)
        self.rows.add(target.entry, target.destination, *events)
        self._watermarks.settle(signer, target, clocks, advances=True)

    def _handle_unapplied(self, event: Event, result: ValidationResult, signer: Signer, target: Target) -> None:
        """Hold, ignore or discard an event that is not applied, and account for it in its author's watermark.

        A rejected event blocks the watermark until it is sent again. The other verdicts are final, but a dropped event
        counts only if the reason lies in its table or key (`ADVANCING_DROPS`), rather than in its author.
        """
        verdict = result.verdict
        if verdict is Verdict.HELD:
            self._hold(event, signer, target)
        elif verdict is Verdict.BELOW_HORIZON:
            self._advance_clock([event.hlc], signer)
        elif verdict is not Verdict.DUPLICATE:
            self._discard(event, result)
        if verdict is Verdict.REJECTED:
            if not self._validator.is_known(event, signer):  # a duplicate can look future-dated after a clock step
                self._watermarks.reject(signer, target, event.hlc)
        elif verdict is not Verdict.DROPPED or result.reason in ADVANCING_DROPS:
            self._watermarks.settle(signer, target, [event.hlc], advances=verdict is not Verdict.DUPLICATE)

    def _track_kept(self, event: Event, signer: Signer, target: Target) -> None:
        """Remember an applied or held event, so that the batch detects its duplicates. Record notices for anomalies."""
        if self._validator.retain(event, signer):  # true if another of its author's events has the same clock
            self._record_notice("hlc-reuse", event.site, target.entry.text, _describe(event))
        # The event is dated before its author's retirement or demotion, but arrived after it.
        if (signer.retired or signer.is_reader) and not signer.own:
            self._record_notice("late-below-cutoff", event.site, target.entry.text, _describe(event))
        if signer.own and beyond_skew(event.hlc.physical, self._validator.now_ms):
            text = f"a write is dated {clock_text(event.hlc)}, ahead of the system clock; see `meshnode clock`"
            self._record_notice("clock-behind", event.site, "", text)

    def _append(self, events: Sequence[Event], signer: Signer, target: Target, state: int) -> None:
        """Give events their log positions. `state` is APPLIED or HELD."""
        table_no = self._context.tables.number(self._tx, target.entry)
        if table_no in self._tx.adopted or state == event_log.HELD:  # a missing table may be about to be adopted
            self._tx.files_touched = True  # an adopted file may have something new to show
        allocate = self._context.counters.allocate_position
        self._log += [(allocate(), signer.no, table_no, state, event) for event in events]

    def _hold(self, event: Event, signer: Signer, target: Target) -> None:
        """Log an event whose table is missing, and charge it to its author's quota."""
        self._track_kept(event, signer, target)
        self._append([event], signer, target, event_log.HELD)
        self._advance_clock([event.hlc], signer)
        self._watermarks.track(signer, target)  # also counts the table towards its author's limit of unknown ones
        signer.held_bytes += len(event.data)
        group = (signer.no, self._context.tables.number(self._tx, target.entry))
        self._held[group] += 1
        self._held_bytes[group] += len(event.data)

    def _advance_clock(self, clocks: Sequence[Hlc], signer: Signer) -> None:
        """Merge the events' clocks into the HLC (SSP/1 §12, step 5), except those that it produced itself."""
        if signer.own:
            clocks = [each for each in clocks if each > self._clock]
        self._clock = observe_all(self._clock, clocks, self._validator.now_ms)

    def _discard(self, event: Event, result: ValidationResult) -> None:
        """Record a notice for a discarded event. If the user erased its row with `forget`, keep only the event's id."""
        assert result.reason is not None
        if result.reason == FORGOTTEN:
            self._receipts.append(event.event_id)
            return
        table = TableEntry(event.schema, event.table, None).text
        sample = _describe(event)
        if result.reason == UNRESOLVED_KEY:
            sample += f": {key_mismatch_message(table)}"
        self._record_notice(result.reason, event.site, table, sample)

    def _record_notice(self, kind: str, site: bytes | None, table: str, sample: str) -> None:
        self._context.record_notice(self._tx, kind, site, sample, table=table)

    def _write(self) -> None:
        """Store everything that the batch has collected in memory."""
        self._context.clock = self._clock
        large_events = 0
        if self._log:
            # Publish the idle spans that these writes end, by which members recognize events lost in a restore.
            if self._is_newly_signed:
                own_pauses.note_signed(self._context, self._tx, sorted([each[-1].hlc for each in self._log]))
            large_events = event_log.append(self._tx, self._log)
        if self._held:
            held.add_held(self._tx, {group: (n, self._held_bytes[group]) for group, n in self._held.items()})
        if self._receipts:
            held.save_receipts(self._tx, self._receipts)
        completed = {}
        if self._counts_changesets:
            completed = count_arrivals(self._context, self._tx, self._log, self._peer, self._stage)
        self.rows.write(self._validator.now_ms, self._log, completed=completed)
        if large_events:
            old_versions.shrink(self._context, self._tx, large_events)
        self._watermarks.write()
        self._validator.finish()  # caches each author's newest clock for later batches


def _author_and_table(checked: VerificationResult) -> tuple[bytes, str, str] | None:
    """Return an event's (site, schema, table), or None if it failed verification."""
    if isinstance(checked, VerifiedEvent):
        event = checked.event
        return event.site, event.schema, event.table
    return None


def _describe(event: Event) -> str:
    """Describe an event in one line. The key is untrusted text, so it is truncated."""
    key = key_text(event.key)
    what = "delete" if event.columns is None else "upsert"
    return f"{what} of {plain_name(event.table)} {key} at {clock_text(event.hlc)}, event {event.event_id.hex()[:16]}"
