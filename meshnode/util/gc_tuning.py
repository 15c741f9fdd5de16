"""The garbage collector of a process that is a node's own; a program that embeds one keeps its settings."""

from __future__ import annotations

import gc
from typing import Final

YOUNG_OBJECTS: Final = 20_000  # until they are looked through; Python's 700 are a few rows of one batch


def tune_gc() -> None:
    """Leave what is loaded by now alone, and let what a batch needs be gone again before anybody looks at it."""
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS, 2, 2)  # older ones as often, by allocations, as ever
