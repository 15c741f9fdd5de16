"""Ingest membership and schema records: store the valid ones, then re-evaluate the membership (protocol §9, §21).

Records are untrusted input. An unusable one is dropped or rejected, and never raises.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from meshnode import limits
from meshnode.codec.cose import Envelope, check_envelope, check_signature
from meshnode.codec.digest import blake3_256
from meshnode.engine.core.schema_signing import store_within_quota
from meshnode.engine.members.history_cuts import record_cut
from meshnode.errors import REPAIR_ADVICE, CorruptStateError, EnvelopeError, MalformedError
from meshnode.model.hlc import beyond_skew
from meshnode.model.introduction import evaluate_records_untrusted, introduction, retirement_proof
from meshnode.model.membership import Membership, evaluate_membership
from meshnode.model.record import Record, Retirement, Void, parse_record_untrusted, split_record_untrusted
from meshnode.model.schema_records import (
    HistoryCut,
    TableDefinition,
    is_schema_record,
    parse_schema_record_untrusted,
    split_schema_record_untrusted,
)
from meshnode.store.log import records as rows
from meshnode.store.log import schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:  # read-only commands must not load the engine
    from meshnode.engine.core.context import Context


class RecordsOutcome(msgspec.Struct, frozen=True):
    """The result of ingesting a batch of records, as reported in its ack."""

    added: int = 0
    dropped: int = 0
    rejected: tuple[int, ...] = ()  # indexes of the records that the peer should resend
    changed: bool = False  # whether any site's membership changed


def load_membership(tx: Tx, founder_key: bytes) -> Membership:
    return evaluate_membership(stored_records(tx), founder_key)


def stored_membership(tx: Tx) -> Membership:
    """Load the membership without an engine, taking the founder's key from the store too."""
    return load_membership(tx, meta.read_bytes(tx, meta.FOUNDER))


def all_records(tx: Tx) -> list[bytes]:
    """Return the bytes of every stored record, effective records first."""
    return rows.counting_first(tx)


def load_introduction(context: Context, tx: Tx, site: bytes) -> list[bytes]:
    """Return the records that prove `site`'s membership to a peer that does not know it (protocol §7)."""
    stored = {record.record_id: record for record in stored_records(tx)}
    return [record.data for record in introduction(context.membership, stored, site)]


def accept_introduction_untrusted(
    context: Context, tx: Tx, records: Sequence[bytes], *, site: bytes, public_key: bytes
) -> bool:
    """Store the records only if they make an authenticated non-member a peer. Return whether it is one."""
    if _preview_untrusted(context, tx, records).is_peer(site, public_key):
        add_records(context, tx, records, peer=site)
    return context.membership.is_peer(site, public_key)


def load_retirement_proof(context: Context, tx: Tx, site: bytes) -> list[bytes]:
    """Return the records that prove to a site that it is retired (protocol §9.5)."""
    stored = {record.record_id: record for record in stored_records(tx)}
    return [record.data for record in retirement_proof(context.membership, stored, site)]


def accept_retirement_untrusted(
    context: Context, tx: Tx, records: Sequence[bytes], *, site: bytes, peer: bytes
) -> bool:
    """Store a peer's records only if they retire `site`. Return whether it is retired."""
    if context.membership.retired(site) is None and _preview_untrusted(context, tx, records).retired(site) is not None:
        add_records(context, tx, records, peer=peer)
    return context.membership.retired(site) is not None


def _preview_untrusted(context: Context, tx: Tx, records: Sequence[bytes]) -> Membership:
    """Return the membership that these records would lead to, without storing them."""
    stored = [each.data for each in rows.verified(tx)]
    return evaluate_records_untrusted([*stored, *records], mesh_id=context.mesh_id, founder_key=context.founder)


def add_records(context: Context, tx: Tx, records: Sequence[bytes], *, peer: bytes | None) -> RecordsOutcome:
    """Store records from a peer (None for this node) and apply any resulting membership change.

    Schema records are stored last, because the others may admit their signers.
    """
    batch = _RecordBatch(context, tx, peer)
    for index, data in enumerate(records):
        if not is_schema_record(data):
            batch.admit_untrusted(index, data)
    outcome = batch.finish()
    added, dropped = add_schema_records_untrusted(context, tx, filter(is_schema_record, records), peer=peer)
    return replace(outcome, added=outcome.added + added, dropped=outcome.dropped + dropped)


class _Candidate(msgspec.Struct):
    """A record of this batch that is not stored yet."""

    index: int  # in the batch
    envelope: Envelope
    record: Record
    verified: bool  # False while the signer's key is unknown


def stored_records(tx: Tx) -> list[Record]:
    """Return all verified records. Raises CorruptStateError rather than skip an unreadable one."""
    try:
        return [parse_record_untrusted(split_record_untrusted(data), data) for _, data in rows.verified(tx)]
    except EnvelopeError as error:
        raise CorruptStateError(
            f"a membership record in the database cannot be read: {error}; {REPAIR_ADVICE}"
        ) from error


class _RecordBatch:
    """One call of `add_records`; lives within one transaction."""

    def __init__(self, context: Context, tx: Tx, peer: bytes | None) -> None:
        self._context = context
        self._tx = tx
        self._peer = peer
        self._before = context.membership
        self._membership = context.membership
        self._new: dict[bytes, _Candidate] = {}
        self._rejected: list[int] = []
        self._dropped = 0
        self._now_ms = context.env.wall_ms()

    def admit_untrusted(self, index: int, data: bytes) -> None:
        """Add a new record to the candidates for storing. Drop an invalid one, and reject a future-dated one.

        The sender retries a rejected record, which the ack identifies by its `index` in the batch.
        """
        record_id = blake3_256(data)
        if record_id in self._new or rows.is_stored(self._tx, record_id):
            return
        try:
            envelope, record, verified = self._open_untrusted(data)
        except EnvelopeError as error:
            self._dropped += 1
            self._record_notice(error.reason, str(error))
            return
        if not self._is_own(record, verified) and beyond_skew(record.issued.physical, self._now_ms):
            self._reject(index, "skew", record.signer if verified else None)
            return
        self._new[record_id] = _Candidate(index, envelope, record, verified)

    def _is_own(self, record: Record, verified: bool) -> bool:
        """Return whether the record is ours. Ours skip the skew check, as the clock may step back (protocol §6)."""
        key = self._context.key
        # `_peer` is None if no peer sent the batch. A peer can also send one of our own records back.
        return self._peer is None or (verified and key is not None and record.signer == key.site)

    def _open_untrusted(self, data: bytes) -> tuple[Envelope, Record, bool]:
        """Return a record's envelope, its content, and whether it is verified, which needs a known signer."""
        if len(data) > limits.RECORD_BYTES:
            raise MalformedError(f"a record of {len(data)} bytes is larger than {limits.RECORD_BYTES}")
        envelope = split_record_untrusted(data)
        public_key = self._membership.key_of(envelope.kid)
        if public_key is not None:
            check_signature(envelope, self._context.mesh_id, public_key)
        return envelope, parse_record_untrusted(envelope, data), public_key is not None

    def finish(self) -> RecordsOutcome:
        """Evaluate the membership, enforce the quotas, store the records and apply the changes."""
        if any(self._may_have_effect(candidate) for candidate in self._new.values()):
            self._evaluate()
        self._enforce_signer_quota()
        self._enforce_unverified_quota()
        for record_id, candidate in self._new.items():
            record = candidate.record
            rows.insert(self._tx, record_id, record.signer, record.data, verified=candidate.verified)
        # The set of effective records can change without affecting any member or cancelled write.
        changed = (self._before.by_site, self._before.voids) != (self._membership.by_site, self._membership.voids)
        if self._membership != self._before:
            rows.mark_counting(self._tx, self._before.counted, self._membership.counted)
            self._context.set_membership(self._membership)
        if changed:
            from meshnode.engine.members.transitions import apply_membership_change  # lazy: loads the engine

            apply_membership_change(self._context, self._tx, self._before, self._membership)
        return RecordsOutcome(len(self._new), self._dropped, tuple(sorted(self._rejected)), changed)

    def _may_have_effect(self, candidate: _Candidate) -> bool:
        """Return whether a record can change the membership.

        An ordinary member can only retire itself, or void its own wrongly dated writes.
        """
        record = candidate.record
        member = self._before.by_site.get(record.signer)
        if member is None or member.path is not None:  # the founder, an unknown signer or an authority
            return candidate.verified
        body = record.body
        return isinstance(body, Void) or (isinstance(body, Retirement) and body.site == record.signer)

    def _evaluate(self) -> None:
        """Evaluate to a fixed point: a new member's key can verify waiting records, which can admit others."""
        stored = stored_records(self._tx)
        unknown_signers = rows.unverified_signers(self._tx)
        unknown_signers.update(each.record.signer for each in self._new.values() if not each.verified)
        while True:
            fresh = [each.record for each in self._new.values() if each.verified]
            self._membership = evaluate_membership([*stored, *fresh], self._context.founder)
            now_known = [site for site in unknown_signers if self._membership.key_of(site) is not None]
            if not now_known:
                return
            for site in sorted(now_known):
                unknown_signers.discard(site)
                self._verify_waiting(site, stored)

    def _verify_waiting(self, site: bytes, stored: list[Record]) -> None:
        """Check the records that arrived before their signer's key. Add the valid stored ones to `stored`."""
        public_key = self._membership.key_of(site)
        assert public_key is not None
        for record_id, data in rows.unverified_by(self._tx, site):
            envelope = split_record_untrusted(data)
            if self._has_valid_signature(envelope, public_key):
                rows.mark_verified(self._tx, record_id)
                stored.append(parse_record_untrusted(envelope, data))
            else:
                rows.remove(self._tx, record_id)
        for record_id, candidate in list(self._new.items()):
            if candidate.record.signer == site and not candidate.verified:
                if self._has_valid_signature(candidate.envelope, public_key):
                    candidate.verified = True
                else:
                    del self._new[record_id]
                    self._dropped += 1

    def _has_valid_signature(self, envelope: Envelope, public_key: bytes) -> bool:
        try:
            check_signature(envelope, self._context.mesh_id, public_key)
        except EnvelopeError as error:
            self._record_notice(error.reason, str(error))
            return False
        return True

    def _enforce_signer_quota(self) -> None:
        """Enforce the per-signer quota on records that have no effect and can safely be left out.

        A non-authority's effective records use the quota too, because it could retire itself any number of times.
        """
        quota_used: Counter[bytes] = Counter()
        rejected_effective = False
        for record_id, candidate in list(self._new.items()):
            signer = candidate.record.signer
            is_effective = record_id in self._membership.counted
            if not candidate.verified or (is_effective and self._is_authority(signer)):
                continue
            if signer not in quota_used:
                quota_used[signer] = rows.kept_count(self._tx, signer, counting=not self._is_authority(signer))
            if quota_used[signer] >= limits.PENDING_RECORDS_PER_SIGNER:
                self._reject(candidate.index, "quota", signer)
                del self._new[record_id]
                rejected_effective = rejected_effective or is_effective
            quota_used[signer] += 1
        if rejected_effective:  # the membership was evaluated with a record that will not be stored
            self._evaluate()

    def _is_authority(self, signer: bytes) -> bool:
        """Return whether the signer is the founder or has ever been an authority."""
        member = self._membership.by_site.get(signer)
        # The founder is the only verified signer that is not a member, and only authorities have a path.
        return member is None or member.path is not None

    def _enforce_unverified_quota(self) -> None:
        """Reject the records of unknown signers that exceed the limit. Their sender tries again later."""
        unverified = [item for item in self._new.items() if not item[1].verified]
        if not unverified:
            return
        free = limits.UNVERIFIED_RECORDS - rows.unverified_count(self._tx)
        for record_id, candidate in unverified[max(free, 0) :]:
            self._reject(candidate.index, "quota", None)
            del self._new[record_id]

    def _reject(self, index: int, reason: str, site: bytes | None) -> None:
        self._rejected.append(index)
        self._record_notice(reason, f"record {index} of a batch was rejected ({reason})", site)

    def _record_notice(self, kind: str, sample: str, site: bytes | None = None) -> None:
        """Attribute a notice to `site`, which must be a verified signer, or else to the sending peer."""
        self._context.record_notice(self._tx, kind, site if site is not None else self._peer, sample)


def add_schema_records_untrusted(
    context: Context, tx: Tx, records: Iterable[bytes], *, peer: bytes | None
) -> tuple[int, int]:
    """Store the valid records that are new. Return how many were stored and how many were dropped.

    The peer is never asked to retry a record. An unknown signer's records are dropped, and arrive again when this node
    requests that signer's events.
    """
    added = dropped = about_tables = 0
    for data in records:
        if schema_records.is_stored(tx, blake3_256(data)):
            continue
        try:
            envelope = split_schema_record_untrusted(data)
            check_envelope(envelope, external_aad=context.mesh_id, key_of=context.membership.key_of)
            record = parse_schema_record_untrusted(envelope, data)
        except EnvelopeError as error:
            context.record_notice(tx, error.reason, peer, str(error))
            dropped += 1
            continue
        if schema_records.is_superseded(tx, record):
            continue
        if not store_within_quota(context, tx, record):
            dropped += 1
            continue
        added += 1
        about_tables += record.is_about_tables
        if isinstance(record.body, TableDefinition) and any(column.former_names for column in record.body.columns):
            context.schema.changed = context.pending.schema_update = True  # the next job learns the renames
        # Without a peer, a repair is only restoring old records.
        if isinstance(record.body, HistoryCut) and peer is not None:
            record_cut(context, tx, record.signer, record.body)
    if about_tables:
        # Adopted files watch the counter, and the hook applies the members' definitions to this device's tables.
        context.schema_records_added += about_tables
        context.on_definitions(context, tx)
    return added, dropped
