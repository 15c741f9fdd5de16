"""The verification status of announcements, as shown to users (profile §11)."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from meshnode.limits import REFUSED_ANNOUNCEMENTS


class AnnouncementStatus(StrEnum):
    """The result of verifying an announcement."""

    VERIFIED = "verified"  # signed by a member, so its addresses are dialed
    UNKNOWN_SITE = "unknown-site"  # not from a member, so it cannot be verified
    OTHER_MESH = "other-mesh"  # not from a member, and has another mesh's tag
    NO_ATTESTATION = "no-attestation"
    WRONG_PORT = "wrong-port"  # its attestation is for a different port
    BAD_ATTESTATION = "bad-attestation"  # it does not verify, or is by another site
    MALFORMED = "malformed"
    OWN = "own"


@dataclass(frozen=True, slots=True)
class SeenAnnouncement:
    """An announcement's contents and status. `reason` explains why it is not verified."""

    instance: str
    standing: AnnouncementStatus
    reason: str
    site: bytes | None = None
    tag: bytes | None = None
    port: int = 0
    addresses: tuple[str, ...] = ()


class RejectedAnnouncements:
    """Rejected announcements, kept for display. When full it ignores new ones, so a flood cannot displace any."""

    def __init__(self) -> None:
        self._kept: dict[str, SeenAnnouncement] = {}

    def keeps(self, instance: str) -> bool:
        """Return whether the instance is listed."""
        return instance in self._kept

    def has_room(self, instance: str) -> bool:
        """Return whether the instance is listed or could be added."""
        return instance in self._kept or len(self._kept) < REFUSED_ANNOUNCEMENTS

    def put(self, seen: SeenAnnouncement) -> None:
        """Add or update an announcement if there is room."""
        if self.has_room(seen.instance):
            self._kept[seen.instance] = seen

    def drop(self, instance: str) -> None:
        """Remove an instance if it is listed."""
        self._kept.pop(instance, None)

    def all(self) -> list[SeenAnnouncement]:
        """Return the listed announcements."""
        return list(self._kept.values())
