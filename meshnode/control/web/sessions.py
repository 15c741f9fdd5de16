"""Single-use login tickets and the browser sessions that they are exchanged for.

Both are stored as digests, so that memory holds no usable secret, and are compared in constant time.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable
from typing import Final

from meshnode.codec.digest import blake3_256

TICKET_S: Final = 60.0  # ticket lifetime
TICKETS: Final = 8  # most open tickets; the oldest is evicted
SESSION_IDLE_S: Final = 12 * 3600.0  # idle timeout
SESSIONS: Final = 16  # most sessions; the least recently used is evicted


class SessionStore:
    """Tickets and sessions. `now` is a monotonic clock in seconds, and `secret` generates unguessable text."""

    def __init__(self, now: Callable[[], float], secret: Callable[[], str]) -> None:
        self._now = now
        self._secret = secret
        self._tickets: dict[bytes, float] = {}  # digest to expiry time, oldest first
        self._sessions: dict[bytes, float] = {}  # digest to idle deadline, oldest first

    def ticket(self) -> str:
        text = self._secret()
        _store(self._tickets, _digest(text), self._now() + TICKET_S, TICKETS)
        return text

    def redeem(self, ticket: str) -> str | None:
        """Consume a ticket and return a new session, or None if the ticket is invalid."""
        digest = self._find_digest(self._tickets, ticket)
        if digest is None:
            return None
        del self._tickets[digest]
        session = self._secret()
        _store(self._sessions, _digest(session), self._now() + SESSION_IDLE_S, SESSIONS)
        return session

    def renew(self, session: str) -> bool:
        digest = self._find_digest(self._sessions, session)
        if digest is None:
            return False
        del self._sessions[digest]  # storing it again makes it the most recently used
        _store(self._sessions, digest, self._now() + SESSION_IDLE_S, SESSIONS)
        return True

    def _find_digest(self, expiries: dict[bytes, float], text: str) -> bytes | None:
        """Drop the expired entries, and return the digest of the secret `text` if it is among the rest."""
        now = self._now()
        for digest in [digest for digest, ends in expiries.items() if ends <= now]:
            del expiries[digest]
        given, found = _digest(text), None
        for digest in expiries:  # no early exit, so that timing reveals nothing
            if hmac.compare_digest(digest, given):
                found = digest
        return found


def _store(expiries: dict[bytes, float], digest: bytes, ends: float, most: int) -> None:
    expiries[digest] = ends
    while len(expiries) > most:
        del expiries[next(iter(expiries))]


def _digest(text: str) -> bytes:
    return blake3_256(text.encode("utf-8", "replace"))
