"""The verification status of announcements, as shown to users (profile §11)."""

from __future__ import annotations

from enum import StrEnum

import msgspec


class AnnouncementStatus(StrEnum):
    VERIFIED = "verified"  # signed by a member, so its addresses are dialed
    UNKNOWN_SITE = "unknown-site"  # not from a member, so it cannot be verified
    OTHER_MESH = "other-mesh"  # not from a member, and has another mesh's tag
    NO_ATTESTATION = "no-attestation"
    WRONG_PORT = "wrong-port"  # its attestation is for a different port
    BAD_ATTESTATION = "bad-attestation"  # it does not verify, or is by another site
    MALFORMED = "malformed"
    OWN = "own"


class SeenAnnouncement(msgspec.Struct, frozen=True):
    """An announcement's contents and status. `reason` explains why it is not verified."""

    instance: str
    standing: AnnouncementStatus
    reason: str
    site: bytes | None = None
    tag: bytes | None = None
    port: int = 0
    addresses: tuple[str, ...] = ()
