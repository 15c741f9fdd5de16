"""Issue the membership records that add, promote, demote and retire devices (protocol §9)."""

import asyncio
import os
from collections.abc import Callable, Container, Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from meshnode.api.views.common import PeerView
from meshnode.api.views.members import LeaveView, RecordView
from meshnode.codec.ed25519 import PUBLIC_KEY_BYTES
from meshnode.engine.members.authority import (
    issue_retirement,
    issue_role,
    issue_vouch,
    membership_with,
    own_key,
    was_always_reader,
)
from meshnode.engine.members.membership import stored_records
from meshnode.errors import MembershipError, UsageError
from meshnode.home.passphrase import Passphrase
from meshnode.home.recovery_key import read_recovery
from meshnode.model.authorization import check_role
from meshnode.model.hlc import Hlc
from meshnode.model.membership import Membership
from meshnode.model.record import Retirement, Role, Vouch, parse_record_untrusted, split_record_untrusted
from meshnode.model.site import SiteKey, short_text, site_id_of, site_text
from meshnode.runtime.site_lookup import NamedSite, find_site, named_sites
from meshnode.store.delivery.site_names import site_label, site_name
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:  # keeps read-only commands fast
    from meshnode.engine.core.context import Context
    from meshnode.runtime.engine import Engine

_KINDS: Final = {Vouch: "vouch", Role: "role", Retirement: "retirement"}


async def recovery_signer(file: str | None, passphrase: str | None) -> SiteKey | None:
    """Load the recovery key from a file. Without a file, return None: the device's own key signs."""
    if file is None:
        return None
    return await asyncio.to_thread(lambda: read_recovery(Path(os.path.expanduser(file)), Passphrase(passphrase)))


def vouch(engine: Engine, subject: str, name: str, recovery: SiteKey | None) -> RecordView:
    """Add a device by its public key, or re-add one whose vouch is no longer valid."""

    def issue(context: Context, tx: Tx) -> bytes:
        public_key, called = _vouched(context, tx, subject)
        # A reader must stay one, even if the authority that gave it that role has been retired.
        reader = was_always_reader(context, tx, site_id_of(public_key))
        return issue_vouch(context, tx, public_key, name or called, signer=recovery, reader=reader)

    return _signed(engine, recovery, issue)


def set_role(engine: Engine, subject: str, role: str, recovery: SiteKey | None) -> RecordView:
    check_role(role)
    return _signed(
        engine,
        recovery,
        lambda context, tx: issue_role(context, tx, _member(context, tx, subject), role, signer=recovery),
    )


def retire(
    engine: Engine, subject: str, at_ms: int | None, recovery: SiteKey | None, *, alone: bool = True
) -> RecordView:
    """Retire a member as of `at_ms` or now. With `alone`, refuse if others would lose their membership too."""
    now_ms = engine.context.env.wall_ms()
    if at_ms is not None and at_ms > now_ms:
        raise UsageError("the retirement time must not be in the future: a retired device is refused at once")
    cutoff = None if at_ms is None else Hlc(at_ms, 0)

    def issue(context: Context, tx: Tx, *, store: bool = True) -> bytes:
        site = _member(context, tx, subject)
        return issue_retirement(context, tx, site, cutoff=cutoff, signer=recovery, alone=alone, store=store)

    context = engine.context
    _check_recovery_key(context, recovery)
    after = context.transact(lambda tx: membership_with(context, tx, issue(context, tx, store=False)))
    from meshnode.engine.members.corrections import correct_merged_values  # lazy: loads the engine

    correct_merged_values(context, after, cutoff or context.clock)
    return _signed(engine, recovery, issue)


def leave(engine: Engine) -> LeaveView:
    view = _signed(engine, None, lambda context, tx: issue_retirement(context, tx, own_key(context).site, signer=None))
    assert view.cutoff is not None
    return LeaveView(site=view.site, short=view.short, name=view.name, cutoff=view.cutoff)


def with_told(left: LeaveView, peers: Iterable[PeerView], told: Container[str]) -> LeaveView:
    names = {peer.site: peer.name or peer.short for peer in peers if not peer.retired}
    return msgspec.structs.replace(
        left,
        told=tuple(name for site, name in names.items() if site in told),
        untold=tuple(name for site, name in names.items() if site not in told),
    )


def _signed(engine: Engine, recovery: SiteKey | None, issue: Callable[[Context, Tx], bytes]) -> RecordView:
    """Run `issue`, which signs and stores a record, and describe the result. A `recovery` key is checked first."""
    context = engine.context
    _check_recovery_key(context, recovery)
    before = context.membership
    return context.transact(lambda tx: _record_view(context, tx, issue(context, tx), before))


def _check_recovery_key(context: Context, recovery: SiteKey | None) -> None:
    if recovery is not None and recovery.public_key != context.founder:
        raise MembershipError("nothing was signed: the key in that file is not the recovery key of this mesh")


def _record_view(context: Context, tx: Tx, data: bytes, before: Membership) -> RecordView:
    record = parse_record_untrusted(split_record_untrusted(data), data)
    after = context.membership
    body = record.body
    assert isinstance(body, Vouch | Role | Retirement)
    member = after.by_site[body.site]
    # A record can invalidate the vouches by which other devices had joined.
    lost_members = [site for site in sorted(before.by_site) if site not in after.by_site]
    signer = after.by_site.get(record.signer)
    return RecordView(
        record=record.record_id.hex(),
        kind=_KINDS[type(body)],
        site=site_text(member.site),
        short=short_text(member.site),
        name=site_name(tx, member.site, member),
        by=site_name(tx, signer.site, signer) if signer is not None else "the recovery key",
        by_site=site_text(record.signer),
        issued=record.issued[:],
        role=body.role if isinstance(body, Role) else "",
        cutoff=body.cutoff[:] if isinstance(body, Retirement) else None,
        lost=tuple(site_label(tx, before, site) for site in lost_members),
    )


def _member(context: Context, tx: Tx, subject: str) -> bytes:
    return find_site(subject, named_sites(tx, context.membership.members()))


def _vouched(context: Context, tx: Tx, subject: str) -> tuple[bytes, str]:
    """Resolve a public key, site id or name to a public key and the device's known name."""
    try:
        public_key = bytes.fromhex(subject)
    except ValueError:
        public_key = b""
    if len(public_key) == PUBLIC_KEY_BYTES:
        member = context.membership.by_site.get(site_id_of(public_key))
        return public_key, member.name if member is not None else short_text(site_id_of(public_key))
    seen = _ever_vouched(context, tx)
    site = find_site(subject, _known(context, tx, seen.values()), "device")
    return seen[site].public_key, seen[site].name


def _ever_vouched(context: Context, tx: Tx) -> dict[bytes, Vouch]:
    """Return a vouch (the record that adds a device) for every site that has one, preferring one in effect."""
    seen: dict[bytes, Vouch] = {}
    for record in stored_records(tx):
        body = record.body
        # A vouch is invalid if its site id is not the one derived from its public key.
        if not isinstance(body, Vouch) or site_id_of(body.public_key) != body.site:
            continue
        if body.site not in seen or record.record_id in context.membership.counted:
            seen[body.site] = body
    return seen


def _known(context: Context, tx: Tx, vouches: Iterable[Vouch]) -> list[NamedSite]:
    """Return the devices that a user can name: the members, and those whose vouch is not in effect."""
    members = named_sites(tx, context.membership.members())
    others = [each for each in vouches if each.site not in context.membership.by_site]
    return [*members, *(NamedSite(each.site, each.name) for each in others)]
