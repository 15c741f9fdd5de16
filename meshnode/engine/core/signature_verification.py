"""The first, pure stage of ingest: check envelope, signer, signature and payload shape (protocol §6, SSP/1 §4)."""

from collections.abc import Sequence

import msgspec

from meshnode.engine.core.writer_state import Snapshot
from meshnode.model.event import Event, open_events_untrusted


class VerifiedEvent(msgspec.Struct, frozen=True, gc=False):
    """An event whose signature is valid under the keyring of `generation`."""

    event: Event
    generation: int


class InvalidEvent(msgspec.Struct, frozen=True, gc=False):
    """An event that failed verification and is dropped for `reason`. Its payload is never used."""

    data: bytes
    reason: str
    detail: str
    generation: int


type VerificationResult = VerifiedEvent | InvalidEvent


def verify_untrusted(events: Sequence[bytes], snapshot: Snapshot) -> list[VerificationResult]:
    """Verify each event independently. Thread-safe; never raises for bad input."""
    opened = open_events_untrusted(events, mesh_id=snapshot.mesh_id, key_of=snapshot.membership.key_of)
    return [
        VerifiedEvent(event_or_error, snapshot.generation)
        if isinstance(event_or_error, Event)
        else InvalidEvent(data, event_or_error.reason, str(event_or_error), snapshot.generation)
        for data, event_or_error in zip(events, opened, strict=True)
    ]


def accept_worker_results(
    events: Sequence[bytes], opened: Sequence[Event | None], snapshot: Snapshot
) -> list[VerificationResult]:
    """Build the result of `verify_untrusted` from the events that a worker process has verified.

    Events that failed in the worker are verified again here, to confirm the failure and find its reason.
    """
    failed = [data for data, event in zip(events, opened, strict=True) if event is None]
    rechecked = iter(verify_untrusted(failed, snapshot))
    return [next(rechecked) if event is None else VerifiedEvent(event, snapshot.generation) for event in opened]
