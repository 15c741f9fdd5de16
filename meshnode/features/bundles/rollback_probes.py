"""Let a device that syncs by bundle notice that its store was set back (profile §8.12).

Watermarks reveal lost events only until the device writes again, since its new events have higher clocks. So when a
bundle brings newer events by its writer, the reader keeps the clock of the one that was newest until then. It repeats
this *probe* in its bundles until one is acknowledged. A device that has never had the event requests its own history.

That covers any rollback, but only between two devices. If either the lost or the new events came through a third, the
author's published pauses reveal the lost ones (`store/log/pauses.py`), whose clocks are then sent as probes too.
A *pause* is a range of clocks in which a device's store has never had an event of its own.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from meshnode.engine.core.context import Context
from meshnode.errors import ProtocolError
from meshnode.features.bundles.bundle_format import PROBE_SITE, BundleRequests
from meshnode.limits import REQUESTS_PER_PEER
from meshnode.model.hlc import CLOCK_BYTES, Hlc, clock_bytes, hlc_of_rank
from meshnode.model.schema_records import PAUSES_TABLE
from meshnode.store.log import event_log, own_events, pauses, schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import EPOCH_BYTES

_KEPT: Final = 64  # probes for one peer
_STORED: Final = struct.Struct(f">{CLOCK_BYTES}s{EPOCH_BYTES}sQ")


class _Probe(NamedTuple):
    clock: bytes
    epoch: bytes  # of the bundle that brought newer events
    position: int  # where the log continued with that bundle


def add(tx: Tx, peer: bytes, newest: Hlc, epoch: bytes, position: int) -> None:
    """Keep the clock of the peer's `newest` event before the bundle `epoch`, unless that bundle has a probe already."""
    probes = _load(tx, peer)
    if all(each.epoch != epoch for each in probes):
        _store(tx, peer, [*probes, _Probe(clock_bytes(newest, peer), epoch, position)][-_KEPT:])


def acknowledge(tx: Tx, peer: bytes, cursor: int) -> None:
    """Drop the probes that the peer has read, in a bundle that covered the log up to `cursor`."""
    if probes := _load(tx, peer):
        _store(tx, peer, [each for each in probes if each.position > cursor])


def frames_for(context: Context, tx: Tx, cursors: Mapping[bytes, tuple[int, int]]) -> tuple[BundleRequests, ...]:
    """Return the frame with the recipients' probes, if any. `cursors` has the positions that each has acknowledged."""
    entries = []
    for peer, acknowledged in cursors.items():
        clocks = [*(each.clock for each in _load(tx, peer)), *_lost_clocks(context, tx, peer, *acknowledged)]
        if clocks:
            entries.append(b"".join(clocks[-_KEPT:]))
    # Probes have no frame of their own. They travel as requests under a reserved site id.
    return (BundleRequests(PROBE_SITE, tuple(entries[:REQUESTS_PER_PEER])),) if entries else ()


def _lost_clocks(context: Context, tx: Tx, peer: bytes, cursor: int, record_cursor: int) -> Iterator[bytes]:
    """Yield the clocks of events in a peer's pauses, unless it has acknowledged a bundle that had these probes.

    Without that limit a probe could repeat forever: a peer that refuses the event, as it does below a horizon, keeps
    publishing the pause.
    """
    for _, hlc in pauses.with_lost_events(tx, context.sites, peer):
        # The (signer, schema, table) of each unacknowledged record.
        new_subjects = (each[1:4] for each in schema_records.subjects(tx, record_cursor))
        position = event_log.position_up_to(tx, context.sites.number(tx, peer), hlc) or 0
        # The probe is new if the event, or the record with the peer's pauses, arrived after the acknowledged positions.
        if position > cursor or (peer, *PAUSES_TABLE) in new_subjects:
            yield clock_bytes(hlc, peer)


def detect_rollback_untrusted(context: Context, tx: Tx, asks: Iterable[BundleRequests]) -> bool:
    """Return whether a bundle's probes name an event of this site that this store has never had."""
    # Probes travel as requests to the pseudo site PROBE_SITE. Each clock ends with its author's site id.
    entries = next((each.requests for each in asks if each.site == PROBE_SITE), ())
    if any(len(each) % CLOCK_BYTES or len(each) > _KEPT * CLOCK_BYTES for each in entries):
        raise ProtocolError(f"a list of probes must consist of at most {_KEPT} clocks of {CLOCK_BYTES} bytes")
    clocks = (each[at : at + CLOCK_BYTES] for each in entries for at in range(0, len(each), CLOCK_BYTES))
    own = (hlc_of_rank(each) for each in clocks if each.endswith(context.site))
    site_no, removed_up_to = context.sites.number(tx, context.site), own_events.removed_up_to(tx)
    published = pauses.of_site(tx, context.site)
    # An older event may be missing only because it has left the log, unless it lies in a pause.
    never_removed = (each for each in own if each > removed_up_to or pauses.containing(published, each))
    return any(not event_log.has_clock(tx, site_no, each) for each in never_removed)


def _load(tx: Tx, peer: bytes) -> list[_Probe]:
    packed = meta.read(tx, _meta_key(peer))
    is_valid = isinstance(packed, bytes) and len(packed) % _STORED.size == 0
    return [_Probe(*each) for each in _STORED.iter_unpack(packed)] if is_valid else []


def _store(tx: Tx, peer: bytes, probes: Iterable[_Probe]) -> None:
    meta.write(tx, _meta_key(peer), b"".join(_STORED.pack(*each) for each in probes))


def _meta_key(peer: bytes) -> str:
    return f"rollback_probes_{peer.hex()}"
