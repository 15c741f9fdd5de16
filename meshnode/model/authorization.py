"""Check whether a membership record would take effect before signing it, and find who could sign it (protocol §9).

A record's *subject* is the site that it is about. `membership.py` explains paths and seniority.
"""

from collections.abc import Callable
from typing import Final

from meshnode.errors import UsageError
from meshnode.model.formatting import quoted
from meshnode.model.hlc import LAST
from meshnode.model.membership import Member, Membership
from meshnode.model.record import AUTHORITY, ROLES, Retirement, Role, Vouch
from meshnode.model.site import short_text, site_id_of

type RecordBody = Vouch | Role | Retirement
type _Label = Callable[[bytes], str]  # names a site in a message

RETIRED_HERE: Final = (
    "this device was retired from the mesh; rejoin as a new device with `meshnode join --merge INVITE` (`node.join`), "
    "or with `meshnode identity renew INVITE` to drop the changes that it has made since"
)
NO_MEMBER_HERE: Final = (
    "this device is no longer a member of the mesh because the device that admitted it was retired, so its "
    "writes are ignored; run `meshnode vouch DEVICE` on an authority to readmit it, or rejoin with "
    "`meshnode join --merge INVITE` (`node.join`)"
)
READER_HERE: Final = "this device is a reader of the mesh: it receives changes but cannot write"


def check_role(role: str) -> None:
    if role not in ROLES:
        raise UsageError(f"unknown role {quoted(role)}: choose one of {', '.join(sorted(ROLES))}")


def cannot_issue_reason(
    membership: Membership, signer: bytes, body: RecordBody, label: _Label = short_text
) -> str | None:
    """Return why this record would have no effect if `signer` issued it as the newest one, or None if it is valid."""
    if body.site == membership.founder:
        return "the recovery key cannot be retired, vouched for or given a role"
    if isinstance(body, Vouch) and site_id_of(body.public_key) != body.site:
        return "the public key does not match the site id"
    subject = membership.by_site.get(body.site)
    if subject is None and not isinstance(body, Vouch):
        return f"{short_text(body.site)} is not a member"
    problem = _signer_problem(membership, signer, body, label)
    return problem or _subject_problem(membership, signer, subject, body, label)


def eligible_signers(membership: Membership, body: RecordBody) -> list[Member]:
    """Return the authorities that could issue this record, most senior first."""
    return [each for each in authorities(membership) if cannot_issue_reason(membership, each.site, body) is None]


def lacks_authority_over(membership: Membership, signer: bytes, subject: bytes) -> bool:
    """Return whether `subject` is another active member, and `signer` may not retire it."""
    if subject == signer or membership.retired(subject) is not None:
        return False
    return cannot_issue_reason(membership, signer, Retirement(subject, LAST, (), LAST)) is not None


def authorities(membership: Membership) -> list[Member]:
    """Return the devices that can currently admit others, most senior first."""
    active = [
        each
        for each in membership.by_site.values()
        if each.path is not None and each.cutoff is None and each.role == AUTHORITY
    ]
    return sorted(active, key=lambda each: (each.path, each.site))


def _signer_problem(membership: Membership, signer: bytes, body: RecordBody, label: _Label) -> str | None:
    if signer == membership.founder:
        return None
    member = membership.by_site.get(signer)
    if member is None:
        return f"{short_text(signer)} is not a member"
    if member.cutoff is not None and body.issued > member.cutoff:
        return f"{label(signer)} was retired"
    retires_itself = isinstance(body, Retirement) and body.site == signer
    was_ever_authority = member.path is not None
    if retires_itself and not was_ever_authority:
        return None
    role = member.role_at(body.issued)
    if was_ever_authority and role == AUTHORITY:
        return None
    if retires_itself:
        return f"{label(signer)} is a former authority, so only a senior authority can retire it"
    return f"{label(signer)} is a {role}, not an authority"


def _subject_problem(
    membership: Membership, signer: bytes, subject: Member | None, body: RecordBody, label: _Label
) -> str | None:
    if subject is None:  # a vouch for a new site
        return None
    if isinstance(body, Retirement):
        if subject.cutoff is not None and body.cutoff >= subject.cutoff:  # only an earlier cutoff has an effect
            return f"{label(subject.site)} is already retired"
    elif subject.cutoff is not None:
        return f"{label(subject.site)} was retired permanently; it must join as a new device"
    # Seniority matters only when one authority retires another or changes its role.
    if isinstance(body, Vouch) or signer in (subject.site, membership.founder) or subject.path is None:
        return None
    path = membership.by_site[signer].path
    if path is not None and (path, signer) < (subject.path, subject.site):  # the path that sorts first is senior
        return None
    return f"{label(subject.site)} is senior to {label(signer)}, which therefore cannot retire it or change its role"
