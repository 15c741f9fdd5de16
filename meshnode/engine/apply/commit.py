"""The door's second step: a batch of verified events becomes log rows, table rows, notices, changes (profile §6)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from itertools import groupby

from meshnode.engine.apply.batch_state import Signer, Target
from meshnode.engine.apply.materialize import Materializer
from meshnode.engine.apply.validation import APPLIED, EventValidator
from meshnode.engine.apply.watermark_tracker import WatermarkTracker
from meshnode.engine.core.completeness import StreamCompleteness
from meshnode.engine.core.context import Context
from meshnode.engine.core.signature_verification import (
    InvalidEvent,
    VerificationResult,
    VerifiedEvent,
    verify_untrusted,
)
from meshnode.features.conflicts.detection import ConflictDetector
from meshnode.model.event import Event
from meshnode.model.formatting import clock_text, key_text
from meshnode.model.hlc import Hlc, beyond_skew, observe_all
from meshnode.model.scope import Scope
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


def commit_events(
    context: Context,
    tx: Tx,
    checked: Sequence[VerificationResult],
    *,
    author_stream: bool,
    scope: Scope,
    peer: bytes | None = None,
    whole: StreamCompleteness | None = None,
) -> list[ValidationResult]:
    """Judge and apply `checked` in order, inside the caller's transaction; one judgement each.

    `peer` is who delivered them, None for this node itself: unauthenticated bytes are put down to it, and where
    `author_stream` says that this is its own stream, the watermarks of those of its own groups that the stream shows
    whole may advance. Call it within `Context.transact`.
    """
    return Batch(context, tx, author_stream=author_stream, scope=scope, peer=peer, whole=whole).run(checked)


class Batch:
    """One call of `commit_events`; afterwards it also knows which rows are withheld."""

    def __init__(
        self,
        context: Context,
        tx: Tx,
        *,
        author_stream: bool,
        scope: Scope,
        peer: bytes | None,
        whole: StreamCompleteness | None = None,
        seen: bool = False,
    ) -> None:
        author = (context.site if peer is None else peer) if author_stream else None
        self._context = context
        self._tx = tx
        self._peer = peer
        self._progress = WatermarkTracker(context, tx, whole or StreamCompleteness())
        self._judge = EventValidator(context, tx, scope, author, self._progress, local=peer is None)
        self._seen = seen
        self.rows = Materializer(context, tx, seen=seen, contest=ConflictDetector(context, tx, local=peer is None))
        self._log: list[event_log.LogRow] = []
        self._held: Counter[tuple[int, int]] = Counter()
        self._held_bytes: Counter[tuple[int, int]] = Counter()
        self._receipts: list[bytes] = []
        self._clock = context.clock

    def run(self, checked: Sequence[VerificationResult]) -> list[ValidationResult]:
        """Judge all, then write all; what is unsigned of their rows comes first (features/adoption/capture.py)."""
        if self._context.adopted and not self._seen:
            self._context.settle(self._tx, self._keys(checked))
        judgements: list[ValidationResult] = []
        for group, run in groupby(self._again(checked), _group):
            if group is None:
                judgements += [self._drop(each) for each in run if isinstance(each, InvalidEvent)]
            else:
                judgements += self._judge_group([each.event for each in run if isinstance(each, VerifiedEvent)])
        self._write()
        self._context.judging.update(judgements)
        return judgements

    def _keys(self, checked: Sequence[VerificationResult]) -> dict[int, list[bytes]]:
        keys: dict[int, list[bytes]] = {}
        for each in checked:
            if not isinstance(each, InvalidEvent) and each.event.key:
                entry = self._context.tables.entry(self._tx, each.event.schema, each.event.table)
                if entry.no in self._context.adopted:
                    keys.setdefault(entry.no, []).append(each.event.key_bytes)
        return keys

    def _again(self, checked: Sequence[VerificationResult]) -> Sequence[VerificationResult]:
        """What was verified under another generation of the keyring is verified again."""
        generation = self._context.generation
        if all(each.generation == generation for each in checked):
            return checked
        data = [each.data if isinstance(each, InvalidEvent) else each.event.data for each in checked]
        return verify_untrusted(
            data, mesh_id=self._context.mesh_id, keyring=self._context.membership, generation=generation
        )

    def _drop(self, refused: InvalidEvent) -> ValidationResult:
        """Unauthenticated bytes name nobody: a forgery must cost the forger (SSP/1 §4)."""
        self._record_notice(refused.reason, self._peer, "", refused.detail)
        return ValidationResult(Verdict.DROPPED, refused.reason)

    def _judge_group(self, events: Sequence[Event]) -> list[ValidationResult]:
        """Events of one group: each is judged by itself, and those that are applied in a row take effect together."""
        signer, target = self._judge.signer(events[0].site), self._judge.target(events[0])
        judgements: list[ValidationResult] = []
        applied: list[Event] = []
        for event in events:
            judgement = self._judge.judge(event, signer, target)
            judgements.append(judgement)
            if judgement is APPLIED:
                self._retain(event, signer, target)
                applied.append(event)
            else:
                self._apply(applied, signer, target)
                applied = []
                self._set_aside(event, judgement, signer, target)
        self._apply(applied, signer, target)
        return judgements

    def _apply(self, events: Sequence[Event], signer: Signer, target: Target) -> None:
        if not events:
            return
        assert target.destination is not None
        clocks = [event.hlc for event in events]
        self._append(events, signer, target, event_log.APPLIED)
        self._observe(clocks, signer)
        self.rows.add(target.entry, target.destination, *events)
        self._progress.settle(signer, target, clocks, advances=True)

    def _set_aside(self, event: Event, judgement: ValidationResult, signer: Signer, target: Target) -> None:
        """What follows from every verdict but `applied`."""
        verdict = judgement.verdict
        if verdict is Verdict.HELD:
            self._hold(event, signer, target)
        elif verdict is Verdict.BELOW_HORIZON:
            self._observe([event.hlc], signer)
        elif verdict is not Verdict.DUPLICATE:
            self._refuse(event, judgement)
        if verdict is Verdict.REJECTED:
            if not self._judge.is_known(event, signer):  # a repeat that this clock, set back, takes for a future one
                self._progress.reject(signer, target, event.hlc)
        elif verdict is not Verdict.DROPPED or judgement.reason in ADVANCING_DROPS:
            self._progress.settle(signer, target, [event.hlc], advances=verdict is not Verdict.DUPLICATE)

    def _retain(self, event: Event, signer: Signer, target: Target) -> None:
        """Let the next event be judged knowing of this one, and surface what is remarkable about keeping it."""
        if self._judge.retain(event, signer):
            self._record_notice("hlc-reuse", event.site, target.entry.text, _describe(event))
        if signer.retired:
            self._record_notice("late-below-cutoff", event.site, target.entry.text, _describe(event))
        if signer.own and beyond_skew(event.hlc.physical, self._judge.now_ms):
            text = f"a write is dated {clock_text(event.hlc)}, ahead of the system clock; see `meshnode clock`"
            self._record_notice("clock-behind", event.site, "", text)

    def _append(self, events: Sequence[Event], signer: Signer, target: Target, state: int) -> None:
        table_no = self._context.tables.number(self._tx, target.entry)
        self._log += [
            event_log.row(self._context.allocate_position(), signer.no, table_no, state, event) for event in events
        ]

    def _hold(self, event: Event, signer: Signer, target: Target) -> None:
        self._retain(event, signer, target)
        self._append([event], signer, target, event_log.HELD)
        self._observe([event.hlc], signer)
        self._progress.open(signer, target)
        signer.held_bytes += len(event.data)
        group = (signer.no, self._context.tables.number(self._tx, target.entry))
        self._held[group] += 1
        self._held_bytes[group] += len(event.data)

    def _observe(self, clocks: Sequence[Hlc], signer: Signer) -> None:
        """Merge the events' clocks (SSP/1 §12, step 5); one that ticked this very clock is in it already."""
        if signer.own:
            clocks = [each for each in clocks if each > self._clock]
        self._clock = observe_all(self._clock, clocks, self._judge.now_ms)

    def _refuse(self, event: Event, judgement: ValidationResult) -> None:
        """Surface what is not kept; of a forgotten row's event the id is kept."""
        assert judgement.reason is not None
        if judgement.reason == FORGOTTEN:
            self._receipts.append(event.event_id)
            return
        table = event.table if event.schema == "main" else f"{event.schema}.{event.table}"
        told = _describe(event)
        if judgement.reason == UNRESOLVED_KEY:
            told += f": {key_mismatch_message(table)}"
        self._record_notice(judgement.reason, event.site, table, told)

    def _record_notice(self, kind: str, site: bytes | None, table: str, sample: str) -> None:
        self._context.record_notice(self._tx, kind, site, sample, table=table)

    def _write(self) -> None:
        self._context.clock = self._clock
        if self._log:
            event_log.append(self._tx, self._log)
        if self._held:
            held.add_held(self._tx, {group: (n, self._held_bytes[group]) for group, n in self._held.items()})
        if self._receipts:
            held.save_receipts(self._tx, self._receipts)
        if self._peer is not None:
            self._judge.record_own_returned()
        self.rows.write(self._judge.now_ms)
        self._progress.write()
        self._judge.finish()


def _group(checked: VerificationResult) -> tuple[bytes, str, str] | None:
    """Site, schema and table; what was refused is of none."""
    if isinstance(checked, VerifiedEvent):
        event = checked.event
        return event.site, event.schema, event.table
    return None


def _describe(event: Event) -> str:
    """One line that lets a person find the event; names and keys are a peer's words, so they are cut."""
    key = key_text(event.key)
    what = "delete" if event.columns is None else "upsert"
    return f"{what} of {event.table} {key} at {clock_text(event.hlc)}, event {event.event_id.hex()[:16]}"
