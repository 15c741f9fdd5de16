"""Select and verify the records that prove membership, for introductions and pairing (protocol §7, §10)."""

from collections.abc import Iterable, Mapping

from meshnode.codec.cose import Envelope, check_envelope
from meshnode.errors import EnvelopeError
from meshnode.model.membership import Membership, evaluate_membership
from meshnode.model.record import AUTHORITY, READER, Record, Retirement, parse_record_untrusted, split_record_untrusted


def introduction(membership: Membership, records: Mapping[bytes, Record], site: bytes) -> list[Record]:
    """Return the vouch for `site` and the records that make each signer in its chain an authority.

    `records` holds the effective records by id. The result is empty if `site` is not a member.
    """
    return list(_record_chains(membership, records, [site], signing=False).values())


def retirement_proof(membership: Membership, records: Mapping[bytes, Record], site: bytes) -> list[Record]:
    """Return the effective retirements of `site`, with the records that it needs to verify their signers."""
    retirements = [
        each
        for each in records.values()
        if isinstance(each.body, Retirement) and each.body.site == site and each.record_id in membership.counted
    ]
    # A site that retired itself needs no proof of its own key.
    signers = [each.signer for each in retirements if each.signer != site]
    return [*_record_chains(membership, records, signers, signing=True).values(), *retirements]


def _record_chains(
    membership: Membership, records: Mapping[bytes, Record], sites: Iterable[bytes], *, signing: bool
) -> dict[bytes, Record]:
    """Return the records that admitted `sites`, and those that admitted and promoted their signers, up to the founder.

    With `signing`, also include the promotions of `sites` themselves, which prove that they may sign records.
    """
    chain: dict[bytes, Record] = {}
    waiting, seen = list(sites), {membership.founder}  # the founder needs no introduction
    without_promotions = set() if signing else set(waiting)
    while waiting:
        member = membership.by_site.get(waiting.pop())
        if member is None or member.site in seen:
            continue
        seen.add(member.site)
        promotions = [each for each, role in zip(member.role_ids, member.roles, strict=True) if role == AUTHORITY]
        # The vouch alone would present an invited reader as a member.
        reader_role_ids = member.role_ids[:1] if member.initial_role == member.role == READER else ()
        if member.site in without_promotions:
            promotions = []
        for record_id in (*reader_role_ids, member.admitted, *promotions):
            record = records[record_id]
            chain[record_id] = record
            waiting.append(record.signer)
    return chain


def evaluate_records_untrusted(records: Iterable[bytes], *, mesh_id: bytes, founder_key: bytes) -> Membership:
    """Evaluate membership from signed records, ignoring malformed and forged ones."""
    waiting = [each for each in map(_read_untrusted, records) if each is not None]
    verified: list[Record] = []
    # Each pass can verify the records of the members that the one before has admitted.
    while True:
        membership = evaluate_membership(verified, founder_key)
        ready = [(envelope, record) for envelope, record in waiting if membership.key_of(record.signer) is not None]
        if not ready:
            return membership
        waiting = [(envelope, record) for envelope, record in waiting if membership.key_of(record.signer) is None]
        verified += [record for envelope, record in ready if _has_valid_signature(envelope, mesh_id, membership)]


def _read_untrusted(data: bytes) -> tuple[Envelope, Record] | None:
    try:
        envelope = split_record_untrusted(data)
        return envelope, parse_record_untrusted(envelope, data)
    except EnvelopeError:
        return None


def _has_valid_signature(envelope: Envelope, mesh_id: bytes, membership: Membership) -> bool:
    try:
        check_envelope(envelope, external_aad=mesh_id, key_of=membership.key_of)
    except EnvelopeError:
        return False
    return True
