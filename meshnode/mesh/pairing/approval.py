"""List, approve and deny joiners whose invite requires confirmation (protocol §10.3)."""

from typing import TYPE_CHECKING

from meshnode.api.views.pairing import CandidateView
from meshnode.errors import CloseCode, NotFoundError, PairingError, UsageError
from meshnode.mesh.pairing import invite_store
from meshnode.mesh.pairing.invite_store import StoredInvite
from meshnode.model.formatting import quoted
from meshnode.model.problems import Problem, Remedy
from meshnode.model.site import short_text, site_id_of, site_text
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:  # keeps read-only commands fast
    from meshnode.engine.core.context import Context


def candidate_of(invite: StoredInvite) -> CandidateView | None:
    """Describe the joiner that proved it holds an invite, whether pending or decided. Its name is self-reported."""
    if invite.candidate is None:
        return None
    site, name = site_id_of(invite.candidate), invite.candidate_name
    return CandidateView(
        site=site_text(site),
        short=short_text(site),
        name=name,
        since_ms=invite.candidate_ms,
        expires_ms=invite.expires_ms,
    )


def candidates(tx: Tx, now_ms: int) -> list[CandidateView]:
    return list(filter(None, map(candidate_of, invite_store.awaiting_approval(tx, now_ms))))


def decide(context: Context, tx: Tx, named: str, *, approve: bool) -> CandidateView:
    """Approve or deny the candidate with this site id, short id or name.

    Approval consumes the invite and vouches. Denial invalidates the invite, since its holder could otherwise retry.
    """
    from meshnode.mesh.pairing.invite_validation import cannot_admit_reason, consume  # loads the engine

    invite, candidate = _find_candidate(invite_store.awaiting_approval(tx, context.env.wall_ms()), named)
    assert invite.candidate is not None
    if not approve:
        invite_store.invalidate(tx, invite.invite_id)
        return candidate
    rejection = cannot_admit_reason(context, invite.candidate)
    if rejection is not None:
        why = (
            "it was retired from the mesh" if rejection is CloseCode.RETIRED else "this device is not allowed to add it"
        )
        raise PairingError(f"cannot approve {candidate.short}: {why}")
    consume(context, tx, invite.invite_id, invite.candidate, candidate.name)
    return candidate


def _find_candidate(invites: list[StoredInvite], named: str) -> tuple[StoredInvite, CandidateView]:
    waiting = [(invite, who) for invite in invites if (who := candidate_of(invite))]
    # Match ids first: a joiner chooses its name, and must not be able to shadow another's id.
    found = [(invite, who) for invite, who in waiting if named in (who.short, who.site)]
    found = found or [(invite, who) for invite, who in waiting if who.name == named]
    if len({who.site for _, who in found}) > 1:
        raise UsageError(f"several waiting devices are named {quoted(named)}: use the id instead")
    if not found:
        text = f"no device named {quoted(named)} is waiting for approval"
        raise NotFoundError(Problem("no-join-request", text, Remedy("status", "", "lists those that are")))
    return found[0]
