"""Counters and histograms for runtime metrics.

Each object has one writing thread. Readers on other threads see valid numbers, but not an atomic snapshot.
"""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from typing import Final

type Labels = tuple[str, ...]

OTHER: Final = "other"
SERIES: Final = 256  # label combinations per counter; further ones are counted under OTHER


class Counts:
    __slots__ = ("_most", "_numbers")

    def __init__(self, most: int = SERIES) -> None:
        self._numbers: dict[Labels, int] = {}
        self._most = most

    def add(self, *labels: str, number: int = 1) -> None:
        """Add `number` to the counter with these labels. Beyond the limit, new labels share the counter OTHER."""
        numbers = self._numbers
        if labels not in numbers and len(numbers) >= self._most:
            labels = (OTHER,) * len(labels)
        numbers[labels] = numbers.get(labels, 0) + number

    def read(self) -> dict[Labels, int]:
        return dict(self._numbers)


class Histogram:
    __slots__ = ("_counts", "_sum", "bounds")

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = tuple(bounds)
        self._counts = [0] * (len(self.bounds) + 1)
        self._sum = 0.0

    def observe(self, value: float) -> None:
        self._counts[bisect_left(self.bounds, value)] += 1
        self._sum += value

    @property
    def count(self) -> int:
        return sum(self._counts)

    def read(self) -> tuple[list[int], float]:
        """Return the cumulative bucket counts, ending with the total count, and the sum of all measurements."""
        return list(accumulate(self._counts[:])), self._sum
