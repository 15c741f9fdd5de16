"""Seeded randomness in named branches, so that an extra draw in one branch does not affect the others."""

import math
import random
from collections.abc import Sequence

from meshnode.codec.digest import derive_key

CONTEXT = "meshnode tests/sim"


class Chance:
    """One branch of random numbers."""

    def __init__(self, seed: int, name: str = "") -> None:
        self._name = f"{seed}/{name}"
        self._seed = seed
        self._branch = name
        self._random = random.Random(self.bytes_of("random", 16))

    def branch(self, name: str) -> Chance:
        """Return a sub-branch that depends on its name, not on earlier draws."""
        return Chance(self._seed, f"{self._branch}/{name}")

    def bytes_of(self, label: str, length: int) -> bytes:
        """Derive bytes from the branch name and `label`."""
        return derive_key(CONTEXT, f"{self._name}:{label}".encode(), length)

    def hit(self, probability: float) -> bool:
        """Return True with the given probability."""
        return self._random.random() < probability

    def between(self, low: int, high: int) -> int:
        """Return an integer from `low` to `high`, inclusive."""
        return low + int(self._random.random() * (high - low + 1))

    def spread(self, mean: float) -> float:
        """Return an exponentially distributed delay."""
        return -mean * math.log(1.0 - self._random.random())

    def pick[T](self, choices: Sequence[T]) -> T:
        """Return one random choice."""
        return choices[self.between(0, len(choices) - 1)]

    def some[T](self, choices: Sequence[T], probability: float) -> list[T]:
        """Keep each choice with the given probability, preserving order."""
        return [each for each in choices if self.hit(probability)]

    def shuffled[T](self, choices: Sequence[T]) -> list[T]:
        """Return the choices in random order."""
        left, found = list(choices), []
        while left:
            found.append(left.pop(self.between(0, len(left) - 1)))
        return found

    def data(self, length: int) -> bytes:
        """Return random bytes."""
        return bytes(self.between(0, 255) for _ in range(length))
