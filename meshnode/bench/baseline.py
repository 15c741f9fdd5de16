"""The single-core signature rates to which the scenarios are compared.

A machine's speed drifts, so a baseline is sampled in turn with its scenario. It is the median of many short samples:
a mean would count the time in which another process had the core, and flatter every ratio.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from statistics import median
from typing import Final

import nacl.bindings

from meshnode.bench.workload import signed_events
from meshnode.codec.cose import signature_input
from meshnode.limits import BATCH_EVENTS
from meshnode.model.event import split_event_untrusted
from meshnode.model.site import SiteKey

SHARE: Final = 0.25  # of a scenario's time, for which its baseline is sampled
_SAMPLE_CALLS: Final = 16  # about a millisecond, which is less than a scheduler's time slice

Call = Callable[[int], object]
"""Performs one operation on the input with the given index."""


class Signatures:
    """Calls libsodium on the workload's events, and does no other work."""

    def __init__(self, now_ms: int) -> None:
        self._key, mesh_id = SiteKey.from_seed(bytes(32)), bytes(16)
        self.events = signed_events(self._key, mesh_id, 0, BATCH_EVENTS, now_ms)
        self._messages = [signature_input(split_event_untrusted(each), mesh_id) for each in self.events]
        self._signed = list(map(self.sign, range(BATCH_EVENTS)))

    def sign(self, number: int) -> bytes:
        return nacl.bindings.crypto_sign(self._messages[number % BATCH_EVENTS], self._key.secret)

    def verify(self, number: int) -> bytes:
        return nacl.bindings.crypto_sign_open(self._signed[number % BATCH_EVENTS], self._key.public_key)


class Baseline:
    def __init__(self, call: Call, now: Callable[[], float] = time.perf_counter) -> None:
        self._call = call
        self._now = now
        self._samples: list[float] = []

    @property
    def per_s(self) -> float:
        """The median rate of the samples so far."""
        return _SAMPLE_CALLS / median(self._samples)

    def sample(self, seconds: float) -> None:
        while seconds > 0:
            first, begun = len(self._samples) * _SAMPLE_CALLS, self._now()
            for number in range(first, first + _SAMPLE_CALLS):
                self._call(number)
            self._samples.append(self._now() - begun)
            seconds -= self._samples[-1]
