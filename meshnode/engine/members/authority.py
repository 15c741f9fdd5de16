"""Issue membership records: vouches, roles and retirements (protocol §9).

A `signer` key is the mesh's recovery key, and defaults to this device's own.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from meshnode.codec.digest import blake3_256
from meshnode.engine.members.membership import add_records, stored_records
from meshnode.errors import ErrorText, MembershipError, UsageError
from meshnode.limits import HONOURED_RECORDS, LABEL_BYTES
from meshnode.model.authorization import (
    RETIRED_HERE,
    RecordBody,
    cannot_issue_reason,
    eligible_signers,
)
from meshnode.model.hlc import Hlc, future_limit
from meshnode.model.membership import Member, Membership, evaluate_membership
from meshnode.model.record import (
    AUTHORITY,
    READER,
    Retirement,
    Role,
    Vouch,
    parse_record_untrusted,
    seal_record,
    split_record_untrusted,
)
from meshnode.model.site import SiteKey, site_id_of
from meshnode.store.delivery.site_names import site_label
from meshnode.store.log import notices
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:  # read-only commands must not load the engine
    from meshnode.engine.core.context import Context

CLOCK_AHEAD: Final = "clock-ahead"  # notice: a peer confirmed the time, but recovery needs the user's decision
HOW_TO_REPAIR: Final = "If the system clock is right, run `meshnode clock --repair`"
MAX_NAMED: Final = 5  # devices listed in one error message


def issue_initial_records(context: Context, tx: Tx, recovery: SiteKey, name: str) -> None:
    """Use the recovery key to make this device the first member and authority of a new mesh."""
    device = own_key(context)
    issue_vouch(context, tx, device.public_key, name, signer=recovery)
    issue_role(context, tx, device.site, AUTHORITY, signer=recovery)


def issue_vouch(
    context: Context, tx: Tx, public_key: bytes, name: str, *, signer: SiteKey | None = None, reader: bool = False
) -> bytes:
    """Admit the site of `public_key` and return the record. Raises MembershipError if it would have no effect.

    With `reader`, a new site is a reader at every HLC, so it cannot write by backdating.
    """
    if len(name.encode()) > LABEL_BYTES:
        raise UsageError(f"a device name must be at most {LABEL_BYTES} bytes")
    site = site_id_of(public_key)
    return _issue(context, tx, signer, site, lambda issued: Vouch(site, public_key, name, issued), reader=reader)


def was_always_reader(context: Context, tx: Tx, site: bytes) -> bool:
    """Return whether the authorities, including retired ones, have only ever admitted `site` as a reader.

    A new vouch must then keep it a reader, even if the authority that gave it that role has been retired.
    """
    membership = context.membership
    if member := membership.by_site.get(site):
        return {member.initial_role, *member.roles} == {READER}
    # It is no longer a member, so look at the old records. A reader's role has the same clock as its vouch.
    authorities = {membership.founder, *(each.site for each in membership.members() if each.path is not None)}
    bodies = [each.body for each in stored_records(tx) if each.signer in authorities]
    vouches = [each for each in bodies if isinstance(each, Vouch) and each.site == site]
    roles = {(each.issued, each.role) for each in bodies if isinstance(each, Role) and each.site == site}
    return bool(vouches) and roles == {(each.issued, READER) for each in vouches}


def issue_role(context: Context, tx: Tx, site: bytes, role: str, *, signer: SiteKey | None = None) -> bytes:
    """Give `site` a role for HLCs above the record's."""
    return _issue(context, tx, signer, site, lambda issued: Role(site, role, issued))


def issue_retirement(
    context: Context,
    tx: Tx,
    site: bytes,
    *,
    cutoff: Hlc | None = None,
    signer: SiteKey | None = None,
    alone: bool = False,
    store: bool = True,
) -> bytes:
    """Retire `site` at `cutoff` (default: now) and return the record. Without `store`, only check and sign it.

    The site's records that `honoured` selects stay valid. With `alone`, raises MembershipError if other devices
    would lose their membership, and so their writes, too.
    """

    def body_at(issued: Hlc) -> Retirement:
        end = issued if cutoff is None else cutoff
        kept = honoured(context, tx, site, end)
        return Retirement(site, end, tuple(sorted(kept)), issued)

    return _issue(context, tx, signer, site, body_at, alone=alone, store=store)


def membership_with(context: Context, tx: Tx, data: bytes) -> Membership:
    record = parse_record_untrusted(split_record_untrusted(data), data)
    return evaluate_membership([*stored_records(tx), record], context.founder)


def ended_with(context: Context, tx: Tx, data: bytes) -> list[Member]:
    """Return the unretired members whose vouches would stop counting if the record `data` were added (protocol §9)."""
    after = membership_with(context, tx, data)
    return [each for each in context.membership.members() if each.cutoff is None and each.site not in after.by_site]


def check_can_leave(context: Context) -> None:
    """Raise MembershipError if this device is already retired or only a senior authority can retire it."""
    with context.transaction() as tx:
        site = own_key(context).site
        issued = next_issued(context, site, site)
        _check_can_issue(context, tx, site, Retirement(site, issued, (), issued))


def honoured(context: Context, tx: Tx, site: bytes, cutoff: Hlc) -> list[bytes]:
    """Return the IDs of the site's records that stay valid if it is retired at `cutoff`, as many as fit.

    The earliest received come first, so a stolen key can neither block its retirement nor displace legitimate records
    by signing thousands more.
    """
    effective_ids = context.membership.counted
    kept = [each for each in stored_records(tx) if each.signer == site and each.record_id in effective_ids]
    return [each.record_id for each in kept if each.issued <= cutoff][:HONOURED_RECORDS]


def own_key(context: Context) -> SiteKey:
    """Return this device's key. Raises UsageError if it is not loaded."""
    if context.key is None:
        raise UsageError("cannot sign: this device's key is not loaded")
    return context.key


def next_issued(context: Context, signer: bytes, subject: bytes) -> Hlc:
    """Advance the HLC past every effective record about the signer or the subject, and return it (protocol §9)."""
    membership = context.membership
    last = max(context.clock, membership.latest_about(signer), membership.latest_about(subject))
    issued = membership.skip_voids(signer, context.counters.stride.tick(last, context.env.wall_ms()))
    context.clock = issued  # saved with this transaction
    return issued


def _issue(
    context: Context,
    tx: Tx,
    signer: SiteKey | None,
    subject: bytes,
    body_at: Callable[[Hlc], RecordBody],
    *,
    alone: bool = False,
    reader: bool = False,
    store: bool = True,
) -> bytes:
    """Sign and store a record about `subject`. Raises MembershipError if it would have no effect.

    `signer` is the recovery key, or None for this device's. `body_at` builds the record, given its clock. `reader` adds
    that role to a vouch, and `alone` refuses a retirement that would remove other members too.
    """
    key = signer if signer is not None else own_key(context)
    # The recovery key could sign, but peers refuse a retired device's connections.
    if signer is not None and context.membership.retired(context.site) is not None:
        raise MembershipError(f"cannot publish a membership change: {RETIRED_HERE}", text=ErrorText.RETIRED)
    body = body_at(next_issued(context, key.site, subject))
    _check_can_issue(context, tx, key.site, body)
    # The notice means that a peer has confirmed the system time, so it is the HLC that is wrong.
    if body.issued > future_limit(context.env.wall_ms()) and notices.is_active(tx, CLOCK_AHEAD):
        raise MembershipError(
            f"this change would be dated in the future, and other devices would reject it. {HOW_TO_REPAIR}",
            text=ErrorText.WRONG_CLOCK,
        )
    data = seal_record(key, context.mesh_id, body)
    if alone:
        _check_no_cascade(context, tx, data)
    if not store:
        return data
    # The role is stored, and therefore sent, first: no peer receives the vouch without it.
    role = [seal_record(key, context.mesh_id, Role(subject, READER, body.issued))] if reader else []
    add_records(context, tx, [*role, data], peer=None)
    if blake3_256(data) not in context.membership.counted:
        raise MembershipError(
            f"membership not changed: a record by {site_label(tx, context.membership, key.site)} would have no effect"
        )
    return data


def _check_can_issue(context: Context, tx: Tx, signer: bytes, body: RecordBody) -> None:
    why = cannot_issue_reason(context.membership, signer, body, partial(site_label, tx, context.membership))
    if why is not None:
        raise MembershipError(f"membership not changed: {why}{_signers_hint(context, tx, body)}")


def _check_no_cascade(context: Context, tx: Tx, data: bytes) -> None:
    """Raise MembershipError if this retirement would also remove devices that the retired one had admitted."""
    ended = ended_with(context, tx, data)
    if ended:
        who = ", ".join(site_label(tx, context.membership, each.site) for each in ended[:MAX_NAMED])
        more = f" and {len(ended) - MAX_NAMED} others" if len(ended) > MAX_NAMED else ""
        raise MembershipError(
            f"retiring this device would also remove {who}{more} and revert their writes on every device, because "
            "only this device vouched for them, after the cutoff. To keep one, run `meshnode vouch DEVICE` on another "
            "authority (or here with --recovery FILE). To remove them too, choose `--and-whom-it-let-in`",
            cascades=True,
        )


def _signers_hint(context: Context, tx: Tx, body: RecordBody) -> str:
    membership = context.membership
    signers = [site_label(tx, membership, each.site) for each in eligible_signers(membership, body)][:MAX_NAMED]
    if cannot_issue_reason(membership, membership.founder, body) is None:  # the founder is the recovery key
        signers.append("the recovery key (--recovery FILE)")
    return f"; it can be done by {', '.join(signers)}" if signers else ""
