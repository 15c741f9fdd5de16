"""Identify offered events by author, HLC and the first half of the event id (protocol §14).

The HLC lets the receiver look events up in index order. A match needs the same author and HLC, and only the author can
sign such an event, so no member can suppress another's events. Two events with one author and HLC differ in 128 bits of
their ids. A collision takes 2^64 attempts, and only keeps one of the author's own events from some devices.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from meshnode.errors import CloseCode, ProtocolError
from meshnode.limits import OFFER_EVENTS
from meshnode.model.hlc import U64_MAX, Hlc
from meshnode.model.site import SITE_BYTES
from meshnode.wire import field_decoder
from meshnode.wire.frames import OFFERED_ID_BYTES

_FIELDS_PER_EVENT: Final = 3  # list entries per event: physical, logical, id
_SITE: Final = field_decoder.byte_string(SITE_BYTES)
_SHORT_ID: Final = field_decoder.byte_string(OFFERED_ID_BYTES)


class OfferedEvent(NamedTuple):
    """An entry of an offer. Entries are indexed in the sort order of this tuple."""

    site: bytes
    hlc: Hlc
    short_id: bytes


def pack(named: Iterable[OfferedEvent]) -> dict[bytes, tuple[int | bytes, ...]]:
    """Group events by author and delta-encode their physical times."""
    packed: dict[bytes, list[int | bytes]] = {}
    before: dict[bytes, int] = {}
    for site, (physical, logical), short_id in sorted(named):
        packed.setdefault(site, []).extend((physical - before.get(site, 0), logical, short_id))
        before[site] = physical
    return {site: tuple(entries) for site, entries in packed.items()}


def unpack(events: Mapping[bytes, tuple[Any, ...]]) -> Iterator[OfferedEvent]:
    """Yield an offer's events by author and clock. The peer's ack names those that it wants by index in this order."""
    for site in sorted(events):
        physical = 0
        entries = events[site]
        for start in range(0, len(entries), _FIELDS_PER_EVENT):
            delta_ms, logical, short_id = entries[start : start + _FIELDS_PER_EVENT]
            physical += delta_ms
            yield OfferedEvent(site, Hlc(physical, logical), short_id)


def offered_untrusted(value: Any) -> dict[bytes, tuple[Any, ...]]:
    """Validate an offer's `events`: 1 to `OFFER_EVENTS` entries, strictly ascending per author."""
    if type(value) is not dict or not value:
        raise ProtocolError("not a map of authors to events")
    if sum(len(entries) for entries in value.values() if type(entries) is list) > OFFER_EVENTS * _FIELDS_PER_EVENT:
        raise ProtocolError(f"more than {OFFER_EVENTS} events", CloseCode.LIMIT)
    return {_SITE(site): _entries(entries) for site, entries in value.items()}


def _entries(value: Any) -> tuple[Any, ...]:
    """Validate one author's flat list of events. Each physical time is the difference from the one before."""
    if type(value) is not list or not value or len(value) % _FIELDS_PER_EVENT:
        raise ProtocolError("not a list of physical time, logical time and id for each event")
    physical, previous = 0, None
    for start in range(0, len(value), _FIELDS_PER_EVENT):
        physical += field_decoder.u64(value[start])
        event = (physical, field_decoder.u64(value[start + 1]), _SHORT_ID(value[start + 2]))
        if physical > U64_MAX or (previous is not None and event <= previous):
            raise ProtocolError("events of one author are not in ascending order")
        previous = event
    return tuple(value)
