"""Storage for the invites that this node created (protocol §10)."""

from dataclasses import dataclass, field

from meshnode import limits
from meshnode.model.record import MEMBER
from meshnode.store.sqlite.database import Tx

_WITHDRAWN = limits.INVITE_TRIES + 1  # a value of `tries` that wrong proofs cannot reach
_COLUMNS = "invite_id, secret, expires_ms, tries, consumed_by, confirm, candidate, candidate_name, candidate_ms, role"


@dataclass(frozen=True, slots=True)
class StoredInvite:
    """A stored invite. With `confirm`, the first joiner to prove that it holds it becomes the `candidate`."""

    invite_id: bytes
    secret: bytes = field(repr=False)
    expires_ms: int
    tries: int  # wrong proofs; denying or withdrawing the invite uses them all up
    consumed_by: bytes | None  # the public key of the device that joined
    confirm: bool
    candidate: bytes | None  # the public key of the device that asked for approval
    candidate_name: str
    candidate_ms: int
    role: str

    def alive(self, now_ms: int) -> bool:
        return now_ms <= self.expires_ms and self.tries < limits.INVITE_TRIES

    def is_valid_for(self, public_key: bytes, now_ms: int) -> bool:
        """Return whether this joiner may use the invite. The reason for a refusal is not disclosed."""
        taken_by_another = self.consumed_by not in (None, public_key) or self.candidate not in (None, public_key)
        return self.alive(now_ms) and not taken_by_another

    def open(self, now_ms: int) -> bool:
        return self.alive(now_ms) and self.consumed_by is None

    @property
    def withdrawn(self) -> bool:
        return self.tries >= _WITHDRAWN

    def awaits_approval(self, now_ms: int) -> bool:
        return self.open(now_ms) and self.candidate is not None


def add(tx: Tx, invite_id: bytes, secret: bytes, expires_ms: int, *, confirm: bool = False, role: str = MEMBER) -> None:
    tx.execute(
        "INSERT INTO meshnode_invites (invite_id, secret, expires_ms, confirm, role) VALUES (?, ?, ?, ?, ?)",
        (invite_id, secret, expires_ms, confirm, role),
    )


def get(tx: Tx, invite_id: bytes) -> StoredInvite | None:
    row = tx.execute(f"SELECT {_COLUMNS} FROM meshnode_invites WHERE invite_id = ?", (invite_id,)).fetchone()  # noqa: S608
    return StoredInvite(*row) if row else None


def record_failed_attempt(tx: Tx, invite_id: bytes) -> None:
    tx.execute("UPDATE meshnode_invites SET tries = tries + 1 WHERE invite_id = ?", (invite_id,))


def invalidate(tx: Tx, invite_id: bytes) -> None:
    tx.execute("UPDATE meshnode_invites SET tries = ? WHERE invite_id = ?", (limits.INVITE_TRIES, invite_id))


def withdraw(tx: Tx, invite_id: bytes) -> None:
    tx.execute("UPDATE meshnode_invites SET tries = ? WHERE invite_id = ?", (_WITHDRAWN, invite_id))


def list_open(tx: Tx, now_ms: int) -> list[StoredInvite]:
    return [invite for invite in _read_all(tx) if invite.open(now_ms)]


def _read_all(tx: Tx) -> list[StoredInvite]:
    rows = tx.execute(f"SELECT {_COLUMNS} FROM meshnode_invites ORDER BY expires_ms, invite_id")  # noqa: S608
    return [StoredInvite(*row) for row in rows]


def request_approval(tx: Tx, invite_id: bytes, public_key: bytes, name: str, now_ms: int) -> None:
    tx.execute(
        "UPDATE meshnode_invites SET candidate = ?, candidate_name = ?, candidate_ms = ? WHERE invite_id = ?",
        (public_key, name, now_ms, invite_id),
    )


def awaiting_approval(tx: Tx, now_ms: int) -> list[StoredInvite]:
    waiting = (invite for invite in _read_all(tx) if invite.awaits_approval(now_ms))
    return sorted(waiting, key=lambda invite: (invite.candidate_ms, invite.invite_id))


def consume(tx: Tx, invite_id: bytes, public_key: bytes) -> None:
    tx.execute("UPDATE meshnode_invites SET consumed_by = ? WHERE invite_id = ?", (public_key, invite_id))


def remove_expired(tx: Tx, now_ms: int) -> None:
    """Delete expired invites. A joiner cannot tell them from unknown ones."""
    tx.execute("DELETE FROM meshnode_invites WHERE expires_ms < ?", (now_ms,))


def open_count(tx: Tx, now_ms: int) -> int:
    return sum(invite.open(now_ms) for invite in _read_all(tx))


def expired_count(tx: Tx, now_ms: int) -> int:
    """Count the invites that were open until they expired."""
    return sum(invite.expires_ms < now_ms and invite.open(invite.expires_ms) for invite in _read_all(tx))


def answered_until(tx: Tx) -> int | None:
    """Return when the last live invite expires. Used invites count, since the joiner may have lost the reply."""
    row = tx.execute("SELECT max(expires_ms) FROM meshnode_invites WHERE tries < ?", (limits.INVITE_TRIES,)).fetchone()
    return None if row[0] is None else int(row[0])
