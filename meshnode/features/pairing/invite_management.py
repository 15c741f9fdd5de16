"""The inviter's operations: create, list and withdraw invites, and approve joiners (profile §10)."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from meshnode.api.views.pairing import CandidateView, InvitedView, InviteView, OpenInviteView
from meshnode.errors import EnvelopeError, MembershipError, UsageError
from meshnode.features.pairing import approval, invite_store
from meshnode.features.pairing.invite_store import StoredInvite
from meshnode.home.config import Config
from meshnode.limits import INVITE_TRIES
from meshnode.model.formatting import quoted
from meshnode.model.iroh_address import IrohAddress, iroh_id, open_iroh_record_untrusted
from meshnode.model.membership import Membership
from meshnode.model.record import MEMBER
from meshnode.model.site import short_text, site_id_of, site_text
from meshnode.model.transports import PUBLIC_RELAYS
from meshnode.store.delivery import iroh_records
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import INVITE_ID_BYTES

if TYPE_CHECKING:  # keeps read-only commands fast
    from meshnode.runtime.engine import Engine

OPEN = "open"


def open_invite(
    engine: Engine,
    addresses: Sequence[str],
    ttl_ms: int,
    *,
    confirm: bool,
    role: str = MEMBER,
    iroh: IrohAddress | None = None,
) -> InviteView:
    from meshnode.features.pairing.invite_validation import create_invite  # loads the engine

    with engine.context.transaction() as tx:
        invite = create_invite(engine.context, tx, addrs=addresses, ttl_ms=ttl_ms, confirm=confirm, role=role)
    return InviteView(
        invite=replace(invite, iroh=iroh).text(),
        expires_ms=invite.expires_ms,
        addresses=list(invite.addrs),
        id=invite.invite_id.hex(),
        confirm=confirm,
        role=role,
    )


def stored_iroh_address(engine: Engine, config: Config) -> IrohAddress:
    """Return the iroh address of a node that is not online: the last one, or its id and first relay."""
    from meshnode.engine.members.authority import own_key  # loads the engine

    context = engine.context
    record = context.transact(lambda tx: iroh_records.read(tx, context.site))
    with suppress(EnvelopeError):
        if address := open_iroh_record_untrusted(record, context.mesh_id, context.membership.key_of).address:
            return address
    # No usable address was stored. PUBLIC_RELAYS is a keyword of the setting, not a URL.
    relay = next((url for url in config.iroh_relays if url != PUBLIC_RELAYS), "")
    return IrohAddress(iroh_id(own_key(context), context.mesh_id), relay)


def founder_public_key(engine: Engine) -> bytes:
    """Return the founder's public key for nearby pairing. Raises MembershipError on a non-authority."""
    from meshnode.features.pairing.invite_validation import (  # loads the engine
        may_admit,
        no_authority_message,
    )

    if not may_admit(engine.context):
        raise MembershipError(no_authority_message(engine.context))
    return engine.context.founder


def open_invites(tx: Tx, now_ms: int) -> list[OpenInviteView]:
    """Return the usable invites, soonest expiry first."""
    return [_open_view(each) for each in invite_store.list_open(tx, now_ms)]


def withdraw(engine: Engine, invite_id: str) -> OpenInviteView:
    """Withdraw an invite in a new transaction. Raises UsageError for a malformed id."""
    from meshnode.features.pairing.invite_validation import withdraw as withdraw_invite  # loads the engine

    context, raw_id = engine.context, _id_bytes(invite_id)
    return _open_view(context.transact(lambda tx: withdraw_invite(context, tx, raw_id)))


def invite_status(tx: Tx, membership: Membership, invite_id: str, now_ms: int) -> InvitedView:
    """Return the state of an invite. Raises UsageError for a malformed id."""
    invite = invite_store.get(tx, _id_bytes(invite_id))
    if invite is None:
        return InvitedView(state="expired")  # expired invites are deleted when a new one is created
    # The device that asked for approval, if any. Without one, "burnt" means too many wrong proofs.
    candidate = approval.candidate_of(invite)
    if invite.consumed_by is not None:
        return InvitedView(state="joined", who=_joined_view(membership, invite.consumed_by, invite))
    if invite.withdrawn:
        return InvitedView(state="withdrawn", who=candidate)
    if invite.tries >= INVITE_TRIES:  # denying a device uses up all the tries
        return InvitedView(state="burnt" if candidate is None else "denied", who=candidate)
    if now_ms > invite.expires_ms:
        return InvitedView(state="expired", who=candidate)
    return InvitedView(state=OPEN if candidate is None else "asks", who=candidate)


def _id_bytes(text: str) -> bytes:
    try:
        raw = bytes.fromhex(text)
    except ValueError:
        raw = b""
    if len(raw) != INVITE_ID_BYTES:
        raise UsageError(f"invalid invite id {quoted(text)}: expected {2 * INVITE_ID_BYTES} hex digits")
    return raw


def _joined_view(membership: Membership, public_key: bytes, invite: StoredInvite) -> CandidateView:
    """Describe the device that used an invite. It may have lost its membership since."""
    site = site_id_of(public_key)
    member = membership.by_site.get(site)
    name = member.name if member is not None else invite.candidate_name
    return CandidateView(site=site_text(site), short=short_text(site), name=name, expires_ms=invite.expires_ms)


def _open_view(invite: StoredInvite) -> OpenInviteView:
    hex_id, who = invite.invite_id.hex(), approval.candidate_of(invite)
    return OpenInviteView(
        id=hex_id, expires_ms=invite.expires_ms, confirm=bool(invite.confirm), who=who, role=invite.role
    )
