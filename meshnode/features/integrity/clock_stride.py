"""Keep a restored or rebuilt device from reusing the HLCs of events that it has lost."""

from __future__ import annotations

from meshnode.engine.core.environment import Environment
from meshnode.limits import SKEW_MS
from meshnode.model.hlc import Stride
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

_MIN_STEP = 2**24  # beyond any counter that counted up from zero
_RANDOM_STEP_BYTES = 3  # separates two restores of one backup


def start_stride(tx: Tx, env: Environment) -> None:
    """Make the HLC's logical counter advance in large random steps, so that new events miss the clocks of lost ones.

    A lost event may be dated up to the allowed clock skew ahead, so the steps last until that time has passed.
    """
    step = _MIN_STEP + int.from_bytes(env.random_bytes(_RANDOM_STEP_BYTES))
    meta.write_stride(tx, Stride(step, until_ms=max(meta.read_clock(tx).physical, env.wall_ms()) + SKEW_MS))
