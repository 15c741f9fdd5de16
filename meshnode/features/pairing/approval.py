"""List, approve and deny joiners whose invite requires confirmation (profile §10.3)."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from meshnode.errors import CloseCode, NotFoundError, PairingError, UsageError
from meshnode.features.pairing import invite_store
from meshnode.features.pairing.invite_store import StoredInvite
from meshnode.model.formatting import quoted
from meshnode.model.site import short_text, site_id_of, site_text
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:  # keeps read-only commands fast
    from meshnode.engine.core.context import Context


class Candidate(msgspec.Struct, frozen=True):
    """A joiner that proved it holds an invite. `name` is self-reported."""

    invite_id: bytes
    public_key: bytes
    site: bytes
    name: str
    since_ms: int
    expires_ms: int

    @classmethod
    def of(cls, invite: StoredInvite) -> Candidate | None:
        """Return an invite's candidate, whether pending or decided, or None."""
        key = invite.candidate
        if key is None:
            return None
        name, since_ms = invite.candidate_name, invite.candidate_ms
        return cls(invite.invite_id, key, site_id_of(key), name, since_ms, invite.expires_ms)


def candidates(tx: Tx, now_ms: int) -> list[Candidate]:
    return [each for each in map(Candidate.of, invite_store.awaiting_approval(tx, now_ms)) if each is not None]


def decide(context: Context, tx: Tx, named: str, *, approve: bool) -> Candidate:
    """Approve or deny the candidate with this site id, short id or name.

    Approval consumes the invite and vouches. Denial invalidates the invite, since its holder could otherwise retry.
    """
    from meshnode.features.pairing.invite_validation import cannot_admit_reason, consume  # loads the engine

    candidate = _find_candidate(candidates(tx, context.env.wall_ms()), named)
    if not approve:
        invite_store.invalidate(tx, candidate.invite_id)
        return candidate
    rejection = cannot_admit_reason(context, candidate.public_key)
    if rejection is not None:
        why = (
            "it was retired from the mesh" if rejection is CloseCode.RETIRED else "this device is not allowed to add it"
        )
        raise PairingError(f"cannot approve {short_text(candidate.site)}: {why}")
    consume(context, tx, candidate.invite_id, candidate.public_key, candidate.name)
    return candidate


def _find_candidate(waiting: list[Candidate], named: str) -> Candidate:
    """Return the candidate with this id or name. Raises NotFoundError, or UsageError if several devices match."""
    # Match ids first: a joiner chooses its name, and must not be able to shadow another's id.
    found = [each for each in waiting if named in (short_text(each.site), site_text(each.site))]
    found = found or [each for each in waiting if each.name == named]
    if len({each.site for each in found}) > 1:
        raise UsageError(f"several waiting devices are named {quoted(named)}: use the site id instead")
    if not found:
        raise NotFoundError(
            f"no device named {quoted(named)} is waiting for approval: `meshnode status` lists those that are"
        )
    return found[0]
