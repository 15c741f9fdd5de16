"""The door's first step (profile §6, SSP/1 §4): envelope, signer, signature, then the payload's shape. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias

import msgspec

from meshnode.engine.core.keyring import Keyring
from meshnode.model.event import Event, open_events_untrusted


class VerifiedEvent(msgspec.Struct, frozen=True, gc=False):
    """An event whose signature holds under a key of the keyring of `generation`."""

    event: Event
    generation: int


class InvalidEvent(msgspec.Struct, frozen=True, gc=False):
    """Bytes that are dropped before anything of their payload counts; `reason` is the verdict's."""

    data: bytes
    reason: str
    detail: str
    generation: int


VerificationResult: TypeAlias = VerifiedEvent | InvalidEvent


def verify_untrusted(
    events: Sequence[bytes], *, mesh_id: bytes, keyring: Keyring, generation: int
) -> list[VerificationResult]:
    """Check every event by itself; never raises for what is in one. Any thread may run it."""
    return [
        VerifiedEvent(each, generation)
        if isinstance(each, Event)
        else InvalidEvent(data, each.reason, str(each), generation)
        for data, each in zip(
            events, open_events_untrusted(events, mesh_id=mesh_id, key_of=keyring.key_of), strict=True
        )
    ]


def accept_worker_results(
    events: Sequence[bytes], opened: Sequence[Event | None], *, mesh_id: bytes, keyring: Keyring, generation: int
) -> list[VerificationResult]:
    """What `verify_untrusted` finds, where another process opened the events that pass every check of it.

    Whatever did not pass there is checked here, which gives the reason: nothing is refused on another's word.
    """
    others = [data for data, event in zip(events, opened, strict=True) if event is None]
    checked = iter(verify_untrusted(others, mesh_id=mesh_id, keyring=keyring, generation=generation))
    return [next(checked) if event is None else VerifiedEvent(event, generation) for event in opened]
