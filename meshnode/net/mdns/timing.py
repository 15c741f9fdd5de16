"""The timing settings and reported state of mDNS discovery (profile §11)."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class DiscoveryTiming:
    """Intervals and timeouts, in seconds."""

    rescan_s: float = 5.0  # between interface scans
    sweep_s: float = 30.0  # between checks for instances that expired without a goodbye
    heard_s: float = 5.0  # wait for our own announcement before reporting blocked multicast
    resolve_s: float = 3.0  # for an instance to answer
    browse_s: float = 10.0  # minimum interval between queries
    requery_s: float = 120.0  # between periodic queries, since an outage may change no address
    retry_s: float = 1.0  # first backoff after a failure; doubles
    retry_cap_s: float = 60.0
    ignored_s: float = 60.0  # between notices about rejected announcements
    ttl_s: int = 120  # lifetime of our host records (RFC 6762 §10)


@dataclass(frozen=True, slots=True)
class DiscoveryState:
    """Whether discovery is working. `reason` describes any failure or limitation."""

    working: bool
    reason: str
