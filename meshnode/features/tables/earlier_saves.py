"""Remember what was saved from each `base`, so that saving from it again is no conflict with the first save.

Two callers that read a row at the same time have equal bases, so only the object's identity tells them apart. A save
that is no longer remembered counts as another caller's, which adds a conflict and loses nothing.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping
from operator import length_hint
from typing import Final, NamedTuple

from meshnode.limits import MIB
from meshnode.model.event import Scalar

_TOTAL_BYTES: Final = 4 * MIB  # the latest base is kept even if it is larger
_CELL_BYTES: Final = 128  # estimated, besides its text


class _Save(NamedTuple):
    base: object  # held, so that no other object gets its id
    columns: Mapping[str, Scalar]
    size: int


class EarlierSaves:
    """The latest saves of a process, from any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._by_base: dict[int, _Save] = {}  # oldest first
        self._size = 0

    def add(
        self, base: object, base_values: Mapping[str, Scalar], columns: Mapping[str, Scalar]
    ) -> Mapping[str, Scalar]:
        """Record a save of `columns`, and return the values that were last saved from the same base."""
        with self._lock:
            earlier = self._by_base.pop(id(base), _Save(base, {}, 0))
            saved = {**earlier.columns, **columns}
            values = *base_values.values(), *saved.values()
            size = _CELL_BYTES + sum(_CELL_BYTES + length_hint(each) for each in values)
            self._size += size - earlier.size
            while self._by_base and self._size > _TOTAL_BYTES:
                self._size -= self._by_base.pop(next(iter(self._by_base))).size
            self._by_base[id(base)] = _Save(base, saved, size)
        return earlier.columns
