"""Decide each verified event's verdict (protocol §6, SSP/1 §12).

Checks run in a fixed order, starting at `retired-signer`, and the first match wins. The earlier checks are in
`engine.core.signature_verification`. Validation writes nothing except new entries in the ID maps.
"""

from collections.abc import Mapping, Sequence
from operator import lt
from typing import Final

from meshnode.codec import cbor
from meshnode.engine.apply.watermark_tracker import Signer, Target, WatermarkTracker
from meshnode.engine.core.context import Context
from meshnode.limits import HELD_BYTES_PER_SITE
from meshnode.model import verdict as reasons
from meshnode.model.event import Event, KeyValue
from meshnode.model.hlc import LAST, ZERO, beyond_skew
from meshnode.model.origin_keys import ORIGIN, may_sign, without_origin
from meshnode.model.policy import NEVER
from meshnode.model.record import READER
from meshnode.model.scope import Scope
from meshnode.model.verdict import ValidationResult, Verdict
from meshnode.store.log import event_log, held, watermarks
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables.earlier_deletes import EarlierDeletes

APPLIED: Final = ValidationResult(Verdict.APPLIED)
DUPLICATE: Final = ValidationResult(Verdict.DUPLICATE)
BELOW_HORIZON: Final = ValidationResult(Verdict.BELOW_HORIZON)
HELD: Final = ValidationResult(Verdict.HELD)
REJECTED_SKEW: Final = ValidationResult(Verdict.REJECTED, reasons.SKEW)
REJECTED_QUOTA: Final = ValidationResult(Verdict.REJECTED, reasons.QUOTA)
SCOPE: Final = ValidationResult(Verdict.DROPPED, reasons.SCOPE)
RESERVED_NAME: Final = ValidationResult(Verdict.DROPPED, reasons.RESERVED_NAME)
EMPTY_KEY: Final = ValidationResult(Verdict.DROPPED, reasons.EMPTY_KEY)
WRONG_ORIGIN: Final = ValidationResult(Verdict.DROPPED, reasons.WRONG_ORIGIN)
FORGOTTEN: Final = ValidationResult(Verdict.DROPPED, reasons.FORGOTTEN)
UNRESOLVED_KEY: Final = ValidationResult(Verdict.DROPPED, reasons.UNRESOLVED_KEY)


class EventValidator:
    """Validates the events of one batch, in order, inside its transaction."""

    def __init__(
        self, context: Context, tx: Tx, scope: Scope, author: bytes | None, tracker: WatermarkTracker, *, local: bool
    ) -> None:
        self._context = context
        self._watermarks = tracker
        self._tx = tx
        self._scope = scope
        self._author = author
        self._local = local  # the policy limits replication, not local writes
        self._membership = context.membership
        own = context.membership.by_site.get(context.site)
        self._reader_admitted_at = own.admitted_at if own is not None and own.is_invited_reader else ZERO
        self._earlier_deletes = EarlierDeletes(tx, self._reader_admitted_at)
        self._signers: dict[bytes, Signer] = {}
        self._targets: dict[tuple[str, str], Target] = {}
        self.now_ms = context.env.wall_ms()

    def signer(self, site: bytes) -> Signer:
        """Return the batch state of a verified event's signer."""
        signer = self._signers.get(site)
        if signer is None:
            number = self._context.sites.number(self._tx, site)
            signer = self._signers[site] = Signer(
                site,
                number,
                own=site == self._context.site,
                is_own_stream=site == self._author,
                retired=self._membership.retired(site) is not None,
                is_reader=self._membership.role_at(site, LAST) == READER,
                newest=self._context.newest.get(self._tx, number),
                untracked=watermarks.load(self._tx, number, watermarks.UNTRACKED),
            )
        return signer

    def target(self, event: Event) -> Target:
        """Return the batch state of an event's table."""
        name = (event.schema, event.table)
        target = self._targets.get(name)
        if target is None:
            entry = self._context.tables.entry(self._tx, *name)
            destination = self._context.destination(self._tx, entry)
            target = self._targets[name] = Target(entry, self._oldest_ms(entry), destination)
        return target

    def _oldest_ms(self, entry: TableEntry) -> int:
        """Return the time below which a table's events are dropped. The policy does not limit local writes."""
        if not self._scope.contains(entry.schema, entry.name):
            return NEVER
        return 0 if self._local else self._context.policy.oldest_ms(entry.table_class, self.now_ms)

    def judge(self, event: Event, signer: Signer, target: Target) -> ValidationResult:
        """Return the verdict for one verified event."""
        reason = self._membership.judge(event.site, event.hlc)
        # The signer was not allowed to write at that time. A retired device still writes for itself.
        if reason is not None and not (self._local and signer.retired and self._context.keeps(event.site, event.hlc)):
            return ValidationResult(Verdict.DROPPED, reason)
        # This device's own events are exempt, because its clock may have stepped back since it signed them.
        if not signer.own and beyond_skew(event.hlc.physical, self.now_ms):
            return REJECTED_SKEW
        if event.hlc.physical < target.oldest_ms:  # this device's scope or replay budget excludes it
            return SCOPE
        entry = target.entry
        if entry.reserved:
            return RESERVED_NAME
        key = event.key
        if not key:
            return EMPTY_KEY
        if not may_sign(event.site, key):  # the key names another device as the row's only writer
            return WRONG_ORIGIN
        if entry.forgotten and entry.no is not None and self._is_forgotten(entry.no, event.key_bytes, key):
            return FORGOTTEN
        if self.is_known(event, signer):
            return DUPLICATE
        # A sender that has yet to get the delete cannot withhold the values from this reader (protocol §8.14).
        if entry.no is not None and self._earlier_deletes.erases(entry.no, event):
            return FORGOTTEN
        if event.hlc < entry.horizon:
            return BELOW_HORIZON
        if target.destination is None:
            return HELD if self._may_hold(event, signer, target) else REJECTED_QUOTA
        # A key resolves if it has exactly the table's key columns, with values that they store unchanged.
        return APPLIED if target.destination.resolves(key) else UNRESOLVED_KEY

    def retain_run(self, events: Sequence[Event], signer: Signer, target: Target) -> bool:
        """Track one author's events in one table, if all are applied and need no notice. Return whether they are.

        If the clocks rise, and the author's permissions do not change among them, the first event's verdict holds for
        the others. Only the skew limit and their keys remain to be checked.
        """
        clocks, table = [event.hlc for event in events], target.destination
        if not (
            (signer.newest is None or signer.newest < clocks[0])  # so none is a duplicate
            and all(map(lt, clocks, clocks[1:], strict=False))
            and not beyond_skew(clocks[-1].physical, self.now_ms)
            and self._membership.is_settled(signer.site, clocks[0])
            and clocks[0] > self._reader_admitted_at
            and table is not None
            and not (table.has_origin or target.entry.forgotten)
            and self.judge(events[0], signer, target) is APPLIED
            and all(event.key and table.resolves(event.key) for event in events)
        ):
            return False
        signer.newest = clocks[-1]
        signer.appended.update({event.hlc: (event.event_id,) for event in events})
        return True

    def retain(self, event: Event, signer: Signer) -> bool:
        """Track an event that this batch appends. Return whether another event has the same clock (protocol §4)."""
        hlc = event.hlc
        if signer.newest is None or hlc > signer.newest:
            signer.newest = hlc
            signer.appended[hlc] = (event.event_id,)
            return False
        same_clock = signer.appended.get(hlc, ())
        signer.appended[hlc] = (*same_clock, event.event_id)
        if same_clock:
            return True
        if signer.empty_range[0] <= hlc < signer.empty_range[1]:  # known from the lookup below, for an earlier event
            return False
        # A whole backlog may be older than one event that was sent ahead of it. Remember that the log has nothing
        # from here to its next event, to avoid one lookup per event.
        next_logged = event_log.clock_from(self._tx, signer.no, hlc)
        signer.empty_range = (hlc, next_logged or signer.newest)
        return next_logged == hlc

    def finish(self) -> None:
        """Cache the highest clock of each signer for which this batch logged events, for later batches."""
        for signer in self._signers.values():
            if signer.newest is not None and signer.appended:
                self._context.newest.observe(signer.no, signer.newest)

    def is_known(self, event: Event, signer: Signer) -> bool:
        """Return whether the event is already in this batch or in the log (SSP/1 §12, step 4)."""
        if signer.newest is None or event.hlc > signer.newest:  # it is newer than all its author's logged events
            return False
        if event.event_id in signer.appended.get(event.hlc, ()):
            return True
        # The log is known to have no event in this range.
        if signer.empty_range[0] <= event.hlc < signer.empty_range[1]:
            return False
        return any(data == event.data for _, data in event_log.find(self._tx, signer.no, event.hlc, event.event_id))

    def _is_forgotten(self, table_no: int, key_bytes: bytes, key: Mapping[str, KeyValue]) -> bool:
        """Return whether the user has erased the row with `forget`.

        If the key includes the *origin*, the device that owns the row, it may have been erased for all origins at once.
        """
        return held.is_forgotten(self._tx, table_no, key_bytes) or (
            ORIGIN in key and held.is_forgotten(self._tx, table_no, cbor.encode(without_origin(key)))
        )

    def _may_hold(self, event: Event, signer: Signer, target: Target) -> bool:
        """Return whether an event for a missing table fits in its author's quotas of bytes and of unknown tables."""
        if signer.held_bytes < 0:  # not looked up yet in this batch
            signer.held_bytes = held.held_bytes(self._tx, signer.no)
        fits = signer.held_bytes + len(event.data) <= HELD_BYTES_PER_SITE
        return fits and self._watermarks.may_track(signer, target)
