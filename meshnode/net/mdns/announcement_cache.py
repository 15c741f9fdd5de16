"""Track and verify the announcements on the network, and merge them by site. No I/O (protocol §11)."""

from collections.abc import Iterable

import msgspec

from meshnode.errors import BadSignatureError, EnvelopeError, UnknownSignerError
from meshnode.limits import ADDRESSES_PER_SITE, ANNOUNCEMENTS_PER_SITE, REFUSED_ANNOUNCEMENTS, SEEN_SITES
from meshnode.net.mdns.announcement import Announcement, AnnouncementStatus, OpenAttestation, SeenAnnouncement

FORGED = "its attestation is forged or damaged: the device that it names did not sign it for this mesh"
_UNVERIFIABLE = {
    AnnouncementStatus.UNKNOWN_SITE: "not announced by a member, so it cannot be verified",
    AnnouncementStatus.OTHER_MESH: "it announces another mesh",
}


class DiscoveredSite(msgspec.Struct, frozen=True):
    """A site announced on this network. It is dialed only if it is `verified` or named by an invite."""

    site: bytes
    tag: bytes
    port: int
    addresses: tuple[str, ...]
    attestation: bytes
    verified: bool
    boot: bytes  # empty if unverified
    nearby: int = 0  # its unauthenticated nearby pairing port, or 0
    name: str = ""  # the device name announced for nearby pairing


class SiteLost(msgspec.Struct, frozen=True):
    site: bytes


class IgnoredAnnouncement(msgspec.Struct, frozen=True):
    """An announcement that was rejected as malformed, forged or inconsistent with its attestation."""

    site: bytes | None  # the site that it claims to be, if any
    reason: str


DiscoveryEvent = DiscoveredSite | SiteLost | IgnoredAnnouncement


class _Entry(msgspec.Struct, frozen=True):
    announcement: Announcement
    status: AnnouncementStatus
    reason: str = ""
    boot: bytes = b""  # empty if unverified
    issued: int = 0  # 0 if unverified

    @property
    def is_accepted(self) -> bool:
        return self.status is AnnouncementStatus.VERIFIED or self.status in _UNVERIFIABLE

    def seen(self) -> SeenAnnouncement:
        claim = self.announcement
        reason = self.reason or _UNVERIFIABLE.get(self.status, "")
        return SeenAnnouncement(claim.instance, self.status, reason, claim.site, claim.tag, claim.port, claim.addresses)

    @property
    def rank(self) -> tuple[int, bytes]:
        """The sort key that prefers a site's newest boot. `issued` is never compared with the local clock."""
        return (self.issued, self.boot)


class AnnouncementCache:
    """A bounded set of current announcements. Each update returns the resulting changes, without repeats."""

    def __init__(self, own_site: bytes | None, open_attestation: OpenAttestation, own_tag: bytes | None = None) -> None:
        self._own_site, self._own_tag = own_site, own_tag
        self._open = open_attestation
        self._instances: dict[str, _Entry] = {}
        self._instances_by_site: dict[bytes, dict[str, None]] = {}  # in the order in which they were first seen
        self._reported: dict[bytes, DiscoveredSite] = {}
        self._rejected: dict[str, SeenAnnouncement] = {}  # kept for display

    def sightings(self) -> list[DiscoveredSite]:
        return list(self._reported.values())

    def instances(self) -> list[str]:
        return list(self._instances)

    def seen(self) -> list[SeenAnnouncement]:
        return [*(entry.seen() for entry in self._instances.values()), *self._rejected.values()]

    def contains(self, instance: str) -> bool:
        return instance in self._instances or instance in self._rejected

    def would_keep(self, announcement: Announcement) -> bool:
        """Return whether `add` would cache it, so that the caller can skip the expensive address lookup."""
        entry = self._verify(announcement)
        if not entry.is_accepted:
            return self.can_list_rejected(announcement.instance)
        return announcement.instance in self._instances or self._evictions_for(entry) is not None

    def can_list_rejected(self, instance: str) -> bool:
        return instance in self._rejected or len(self._rejected) < REFUSED_ANNOUNCEMENTS

    def add_malformed(self, instance: str, port: int, addresses: tuple[str, ...], reason: str) -> list[DiscoveryEvent]:
        changes = self.remove(instance)
        self._list_rejected(
            SeenAnnouncement(instance, AnnouncementStatus.MALFORMED, reason, port=port, addresses=addresses)
        )
        return [*changes, IgnoredAnnouncement(None, reason)]

    def add(self, announcement: Announcement) -> list[DiscoveryEvent]:
        instance, site = announcement.instance, announcement.site
        affected_sites = {site}
        known = self._instances.get(instance)
        entry = self._verify(announcement)
        if not entry.is_accepted:
            affected_sites |= self._reject(entry)
            # Hearing this node's own announcement is normal, and is not reported.
            ignored = [] if entry.status is AnnouncementStatus.OWN else [IgnoredAnnouncement(site, entry.reason)]
            return [*ignored, *self._changes(affected_sites)]
        self._rejected.pop(instance, None)
        if known is not None and known.announcement.site != site:  # another site has taken over the instance name
            affected_sites |= self._forget(instance)
        if instance not in self._instances:
            evicted = self._evictions_for(entry)
            if evicted is None:  # the cache is full
                return self._changes(affected_sites)
            for other in evicted:
                affected_sites |= self._forget(other)
        self._instances[instance] = entry
        self._instances_by_site.setdefault(site, {})[instance] = None
        return self._changes(affected_sites)

    def remove(self, instance: str) -> list[DiscoveryEvent]:
        self._rejected.pop(instance, None)
        return self._changes(self._forget(instance))

    def recheck(self) -> list[DiscoveryEvent]:
        affected_sites = set(self._instances_by_site)
        for instance, before in list(self._instances.items()):
            entry = self._verify(before.announcement)
            if entry.is_accepted:
                self._instances[instance] = entry
            else:
                self._reject(entry)
        return self._changes(affected_sites)

    def _verify(self, claim: Announcement) -> _Entry:
        """Check that an announcement is signed by the site that it names, for the port that it names."""
        if claim.site == self._own_site:
            return _Entry(claim, AnnouncementStatus.OWN, "this node, or a copy of it")
        if not claim.attestation:
            return _Entry(claim, AnnouncementStatus.NO_ATTESTATION, "the announcement has no attestation")
        try:
            attested = self._open(claim.attestation)
        except (UnknownSignerError, BadSignatureError) as error:
            # A tag is a mesh's public id. Without its own, this node cannot tell meshes apart.
            if self._own_tag not in (None, claim.tag):  # a device that has just joined may still announce its old mesh
                return _Entry(claim, AnnouncementStatus.OTHER_MESH)
            if isinstance(error, UnknownSignerError):
                return _Entry(claim, AnnouncementStatus.UNKNOWN_SITE)
            return _Entry(claim, AnnouncementStatus.BAD_ATTESTATION, FORGED)
        except EnvelopeError as error:
            return _Entry(claim, AnnouncementStatus.BAD_ATTESTATION, f"its attestation cannot be read: {error}")
        if attested.signer != claim.site:
            why = "the attestation was not signed by the announced site"
            return _Entry(claim, AnnouncementStatus.BAD_ATTESTATION, why)
        if attested.port != claim.port:
            return _Entry(claim, AnnouncementStatus.WRONG_PORT, "the attested port differs from the announced port")
        return _Entry(claim, AnnouncementStatus.VERIFIED, "", attested.boot, attested.issued)

    def _reject(self, entry: _Entry) -> set[bytes]:
        """Move an instance to the rejected list. Return the site that it belonged to, if any."""
        self._list_rejected(entry.seen())
        return self._forget(entry.announcement.instance)

    def _list_rejected(self, seen: SeenAnnouncement) -> None:
        if self.can_list_rejected(seen.instance):  # when full, ignore new ones, so that a flood cannot displace any
            self._rejected[seen.instance] = seen

    def _evictions_for(self, entry: _Entry) -> list[str] | None:
        """Return the instances to evict for a new one, or None if it cannot be cached (protocol §12).

        Members evict non-members; non-members evict nothing. Within a site, a newer boot evicts an older one, so that
        replayed attestations cannot hide the site.
        """
        same_site = self._instances_by_site.get(entry.announcement.site)
        if same_site is not None:
            if len(same_site) < ANNOUNCEMENTS_PER_SITE:
                return []
            oldest = min(same_site, key=lambda instance: self._instances[instance].rank)
            return [oldest] if self._instances[oldest].rank < entry.rank else None
        if len(self._instances_by_site) < SEEN_SITES:
            return []
        is_member = bool(entry.boot)  # only a verified announcement has a boot id
        non_member = next((site for site, sighting in self._reported.items() if not sighting.verified), None)
        return list(self._instances_by_site[non_member]) if is_member and non_member is not None else None

    def _forget(self, instance: str) -> set[bytes]:
        """Remove an instance. Return the site that it belonged to, if any."""
        entry = self._instances.pop(instance, None)
        if entry is None:
            return set()
        site = entry.announcement.site
        del self._instances_by_site[site][instance]
        if not self._instances_by_site[site]:
            del self._instances_by_site[site]
        return {site}

    def _changes(self, affected_sites: Iterable[bytes]) -> list[DiscoveryEvent]:
        changes: list[DiscoveryEvent] = []
        for site in sorted(affected_sites):
            before = self._reported.get(site)
            now = self._merge_instances(site) if site in self._instances_by_site else None
            if now == before:
                continue
            if now is None:
                del self._reported[site]
                changes.append(SiteLost(site))
            else:
                self._reported[site] = now
                changes.append(now)
        return changes

    def _merge_instances(self, site: bytes) -> DiscoveredSite:
        """Merge the instances of a site's newest boot, taking their addresses round-robin."""
        entries = [self._instances[instance] for instance in self._instances_by_site[site]]
        newest = max(entries, key=lambda entry: entry.rank)
        claim = newest.announcement
        same_boot = [
            one.announcement for one in entries if one.rank == newest.rank and one.announcement.port == claim.port
        ]
        interleaved: dict[str, None] = {}
        for turn in range(max(len(one.addresses) for one in same_boot)):
            interleaved.update((one.addresses[turn], None) for one in same_boot if turn < len(one.addresses))
        addresses = tuple(interleaved)[:ADDRESSES_PER_SITE]
        return DiscoveredSite(
            site,
            claim.tag,
            claim.port,
            addresses,
            claim.attestation,
            bool(newest.boot),  # only a verified announcement has a boot id
            newest.boot,
            claim.nearby,
            claim.name,
        )
