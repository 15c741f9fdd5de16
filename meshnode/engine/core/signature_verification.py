"""The first, pure stage of ingest: check envelope, signer, signature and payload shape (profile §6, SSP/1 §4)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, TypeAlias

import msgspec

from meshnode.model.event import Event, open_events_untrusted
from meshnode.model.hlc import Hlc


class Keyring(Protocol):
    """An immutable snapshot of the sites' keys and write permissions. Thread-safe."""

    def key_of(self, site: bytes) -> bytes | None:
        """Return the site's public key, or None if it was never vouched for (`unknown-signer`)."""

    def judge(self, site: bytes, hlc: Hlc) -> str | None:
        """Return the reason to drop this site's event at this HLC, or None if it is acceptable."""

    def retired(self, site: bytes) -> Hlc | None:
        """Return the site's cutoff, or None if it is not retired."""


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


VerificationResult: TypeAlias = VerifiedEvent | InvalidEvent


def verify_untrusted(
    events: Sequence[bytes], *, mesh_id: bytes, keyring: Keyring, generation: int
) -> list[VerificationResult]:
    """Verify each event independently. Thread-safe; never raises for bad input."""
    return [
        VerifiedEvent(event_or_error, generation)
        if isinstance(event_or_error, Event)
        else InvalidEvent(data, event_or_error.reason, str(event_or_error), generation)
        for data, event_or_error in zip(
            events, open_events_untrusted(events, mesh_id=mesh_id, key_of=keyring.key_of), strict=True
        )
    ]


def accept_worker_results(
    events: Sequence[bytes], opened: Sequence[Event | None], *, mesh_id: bytes, keyring: Keyring, generation: int
) -> list[VerificationResult]:
    """Build the result of `verify_untrusted` from the events that a worker process has verified.

    Events that failed in the worker are verified again here, to confirm the failure and find its reason.
    """
    failed = [data for data, event in zip(events, opened, strict=True) if event is None]
    rechecked = iter(verify_untrusted(failed, mesh_id=mesh_id, keyring=keyring, generation=generation))
    return [next(rechecked) if event is None else VerifiedEvent(event, generation) for event in opened]
