"""Garbage collector tuning for standalone nodes. An embedding program keeps its own settings."""

import gc
from typing import Final

YOUNG_OBJECTS: Final = 20_000  # generation 0 threshold; Python's default of 700 is a few rows of one batch


def tune_gc() -> None:
    """Freeze the objects loaded so far, and let a batch's objects be freed before a collection scans them."""
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS, 2, 2)  # keeps older generations collected about as often per allocation
