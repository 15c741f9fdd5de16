"""Display names for this node and the members that it knows."""

from __future__ import annotations

from dataclasses import dataclass

from meshnode.api.views.common import Status


@dataclass(frozen=True, slots=True)
class SiteLabel:
    site: str
    short: str
    name: str
    own: bool = False


class SiteLabels:
    def __init__(self, status: Status) -> None:
        own = SiteLabel(status.site, status.short, status.name, own=True)
        self.all = [own, *(SiteLabel(peer.site, peer.short, peer.name) for peer in status.peers)]
        self._by_site = {each.site: each for each in self.all}

    def of(self, site: str) -> SiteLabel:
        """Return a site's label. A site that was never a member has no name."""
        return self._by_site.get(site) or SiteLabel(site, site[:8], "")
