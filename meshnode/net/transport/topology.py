"""Choose which links to keep when there are more members than allowed links. No I/O (protocol §7.5, §12).

Sites form a ring ordered by id. Each node prefers its nearest reachable neighbour in each direction, and evicts a more
distant link to make room for one. These local decisions close the ring, so every write reaches every member, provided
that members can reach each other and allow at least two links.
"""

from collections.abc import Collection, Iterable


def ring_neighbours(own: bytes, sites: Iterable[bytes]) -> frozenset[bytes]:
    """Return the nearest site in each direction from `own`: at most two sites."""
    others = sorted(site for site in set(sites) if site != own)
    if not others:
        return frozenset()
    after = next((site for site in others if site > own), others[0])
    before = next((site for site in reversed(others) if site < own), others[-1])
    return frozenset((before, after))


def link_to_evict(own: bytes, linked: Collection[bytes], new: bytes, most: int) -> bytes | None:
    """Return the site to drop when `new` connects, or None if fewer than `most` are linked.

    Only a ring neighbour displaces another site, the most distant non-neighbour. Otherwise `new` itself is dropped.
    """
    if len(linked) < most:
        return None
    neighbours = ring_neighbours(own, (*linked, new))
    evictable = [site for site in linked if site not in neighbours]
    if new not in neighbours or not evictable:
        return new
    steps = distances(own, (*linked, new))
    return max(evictable, key=lambda site: (steps[site], site))


def excess_links(own: bytes, linked: Collection[bytes], most: int) -> list[bytes]:
    """Return the sites to disconnect so that `most` remain, keeping ring neighbours and then the nearest."""
    near, steps = ring_neighbours(own, linked), distances(own, linked)
    return sorted(linked, key=lambda site: (site not in near, steps[site], site))[most:]


def distances(own: bytes, sites: Iterable[bytes]) -> dict[bytes, int]:
    ring = sorted({own, *sites})
    at = ring.index(own)
    return {site: min(abs(at - place), len(ring) - abs(at - place)) for place, site in enumerate(ring)}
