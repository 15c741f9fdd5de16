"""Create, validate and redeem invites. Each step runs in one write transaction (protocol §10)."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import msgspec

from meshnode import limits
from meshnode.codec.digest import blake3_256
from meshnode.engine.members.authority import HOW_TO_REPAIR, MAX_NAMED, issue_role, issue_vouch, own_key
from meshnode.engine.members.membership import all_records, load_introduction
from meshnode.errors import CloseCode, ErrorText, MembershipError, NotFoundError, UsageError
from meshnode.mesh.clock.recovery import is_ahead
from meshnode.mesh.pairing import invite_store, mesh_app
from meshnode.mesh.pairing.invite_format import SECRET_BYTES, Invite
from meshnode.mesh.pairing.invite_store import StoredInvite
from meshnode.mesh.pairing.proofs import Proof, inviter_mac
from meshnode.model.authorization import RETIRED_HERE, authorities, check_role
from meshnode.model.problems import Problem, Remedy
from meshnode.model.record import AUTHORITY, MEMBER, READER
from meshnode.model.site import short_text, site_id_of
from meshnode.store.delivery.site_names import site_label
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:  # keeps read-only commands fast
    from meshnode.engine.core.context import Context

PAIRED_RECORDS_BYTES = limits.FRAME_BYTES - limits.KIB  # limit for `paired`; other records follow over ssp/1
_ITEM_HEAD_BYTES = 5  # the largest CBOR header of a record


@dataclass(frozen=True, slots=True)
class InviterReply:
    mac: bytes = field(repr=False)
    records: tuple[bytes, ...]


class PendingApproval(msgspec.Struct, frozen=True):
    """The proof is valid, but the user has not yet approved the joiner."""


def create_invite(
    context: Context,
    tx: Tx,
    *,
    addrs: Sequence[str],
    ttl_ms: int = limits.INVITE_TTL_MS,
    confirm: bool = False,
    role: str = MEMBER,
) -> Invite:
    """Create and store an invite. Raises MembershipError unless this device is an authority.

    With `confirm`, the user must approve the joiner before it becomes a member.
    """
    now_ms = context.env.wall_ms()
    key = own_key(context)
    if ttl_ms <= 0:
        raise UsageError(f"invite TTL must be positive, got {ttl_ms} ms")
    check_role(role)
    if not may_admit(context):
        raise no_authority_error(context, tx)
    if is_ahead(context):
        raise MembershipError(
            f"this device dates its changes in the future, so no device could join. {HOW_TO_REPAIR}",
            text=ErrorText.WRONG_CLOCK,
        )
    invite_store.remove_expired(tx, now_ms)
    if invite_store.open_count(tx, now_ms) >= limits.OPEN_INVITES:
        raise UsageError(f"the limit of {limits.OPEN_INVITES} open invites is reached: withdraw one first")
    secret = context.env.random_bytes(SECRET_BYTES)
    kept = tuple(addrs[: limits.ADDRESSES_PER_SITE])
    invite = Invite(context.mesh_id, key.site, context.founder, secret, kept, now_ms + ttl_ms)
    invite_store.add(tx, invite.invite_id, secret, invite.expires_ms, confirm=confirm, role=role)
    return invite


def withdraw(context: Context, tx: Tx, invite_id: bytes) -> StoredInvite:
    """Withdraw an invite, which also refuses its pending candidate. Raises NotFoundError if it is not open."""
    invite = invite_store.get(tx, invite_id)
    if invite is not None and invite.open(context.env.wall_ms()):
        invite_store.withdraw(tx, invite_id)
        return invite
    if invite is not None and invite.consumed_by is not None:
        joined = short_text(site_id_of(invite.consumed_by))
        retire = Remedy(f"retire {joined}", "to remove that device, run")
        raise NotFoundError(Problem("invite-used", f"invite {invite_id.hex()} was already used by {joined}", retire))
    if invite is not None and invite.withdrawn:
        raise NotFoundError(f"invite {invite_id.hex()} was already withdrawn")
    text = f"no open invite has the id {invite_id.hex()}"
    raise NotFoundError(Problem("no-invite", text, Remedy("invite list", "see")))


def invite_rejection_reason(context: Context, tx: Tx, invite_id: bytes, public_key: bytes) -> CloseCode | None:
    """Return why this joiner may not use the invite, or None. Unusable and unknown invites get the same code."""
    key_rejection = cannot_admit_reason(context, public_key)
    if key_rejection is CloseCode.RETIRED:  # a retired device is told so, whatever its invite
        return key_rejection
    invite = invite_store.get(tx, invite_id)
    if invite is None or not invite.is_valid_for(public_key, context.env.wall_ms()):
        return CloseCode.NOT_AUTHENTICATED
    return key_rejection


def redeem_invite(
    context: Context, tx: Tx, invite_id: bytes, proof: Proof, name: str, app: str = "", own_app: str = ""
) -> InviterReply | PendingApproval | CloseCode:
    """Check the proof, then either consume the invite and vouch, or count a failed attempt.

    The key that consumed an invite gets the reply again without a second vouch, in case the first reply was lost. If
    the invite requires approval, the first proven key becomes the candidate and is answered once approved.
    `app` is the joiner's application, and `own_app` this node's.
    """
    public_key = proof.ends.joiner_public_key
    refused = invite_rejection_reason(context, tx, invite_id, public_key)
    invite = invite_store.get(tx, invite_id)
    if refused is not None or invite is None:
        return refused or CloseCode.NOT_AUTHENTICATED
    if not proof.holds(invite.secret):
        invite_store.record_failed_attempt(tx, invite_id)
        context.record_notice(
            tx, "pairing-refused", site_id_of(public_key), "a wrong proof was given for an open invite"
        )
        return CloseCode.NOT_AUTHENTICATED
    if is_other_app(tx, app, own_app):
        return CloseCode.OTHER_APP
    if invite.consumed_by is None and invite.confirm:
        if invite.candidate is None:
            invite_store.request_approval(tx, invite_id, public_key, name, context.env.wall_ms())
        return PendingApproval()
    if invite.consumed_by is None:
        consume(context, tx, invite_id, public_key, name)
    records = records_for(context, tx, public_key, app or own_app)
    return InviterReply(inviter_mac(invite.secret, proof.transcript), records)


def consume(context: Context, tx: Tx, invite_id: bytes, public_key: bytes, name: str) -> None:
    invite = invite_store.get(tx, invite_id)
    assert invite is not None
    invite_store.consume(tx, invite_id, public_key)
    admit(context, tx, public_key, name, "with an invite", invite.role)


def admit(context: Context, tx: Tx, public_key: bytes, name: str, how: str, role: str = MEMBER) -> None:
    """Vouch for the site, unless it is already a member and is retrying after a lost reply.

    `how` completes the notice "NAME joined ...", as in "nearby".
    """
    site = site_id_of(public_key)
    if not context.membership.is_peer(site, public_key):
        issue_vouch(context, tx, public_key, name, reader=role == READER)
        if role == AUTHORITY:  # a vouch admits only a member or a reader
            issue_role(context, tx, site, role)
    context.record_notice(tx, "joined", site, f"{name} ({short_text(site)}) joined {how}")


def cannot_admit_reason(context: Context, public_key: bytes) -> CloseCode | None:
    site = site_id_of(public_key)
    if context.membership.retired(site) is not None:
        return CloseCode.RETIRED
    # Neither a copy of the inviter's own key nor the recovery key can be admitted.
    if site in (own_key(context).site, context.membership.founder) or not may_admit(context):
        return CloseCode.NOT_AUTHENTICATED
    return None


def is_other_app(tx: Tx, app: str, own_app: str) -> bool:
    """Return whether a joiner's `app` differs from the mesh's. A side without a name fits any other."""
    ours = mesh_app.read(tx, own_app)
    return bool(app and ours) and app != ours


def may_admit(context: Context) -> bool:
    # Authority depends on the time, so check it at the clock that a new vouch would have.
    issued = context.next_hlc(context.env.wall_ms())
    return context.membership.may_sign(own_key(context).site, issued)


def no_authority_error(context: Context, tx: Tx) -> MembershipError:
    if context.membership.retired(context.site) is not None:
        problem = Problem("retired", "a retired device cannot invite others", detail=RETIRED_HERE)
        return MembershipError(problem, text=ErrorText.RETIRED)
    able = [site_label(tx, context.membership, each.site) for each in authorities(context.membership)]
    where = f"add devices from {', '.join(able[:MAX_NAMED])}" if able else "the mesh currently has none"
    problem = Problem("not-an-authority", f"this device is not an authority of the mesh: {where}")
    return MembershipError(problem, text=ErrorText.MAY_NOT_INVITE)


def records_for(context: Context, tx: Tx, public_key: bytes, app: str = "") -> tuple[bytes, ...]:
    """Return a new member's first records. If either side has an `app`, the mesh belongs to that from now on."""
    naming = mesh_app.publish(context, tx, mesh_app.read(tx, app))
    # The joiner may not support void records (protocol §16), so those follow on the first sync connection.
    unsendable = context.membership.voids_and_voided()
    others = (data for data in all_records(tx) if blake3_256(data) not in unsendable)
    return _records_that_fit([*load_introduction(context, tx, site_id_of(public_key)), *naming, *others])


def _records_that_fit(records: Sequence[bytes]) -> tuple[bytes, ...]:
    """Truncate to one frame. The joiner's own membership chain comes first, so it is always included."""
    kept: list[bytes] = []
    free = PAIRED_RECORDS_BYTES
    for data in dict.fromkeys(records):
        free -= len(data) + _ITEM_HEAD_BYTES
        if free < 0:
            break
        kept.append(data)
    return tuple(kept)
