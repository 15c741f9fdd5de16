"""Find keys inside text and blobs, as in JSON or a pickled list, where sync cannot update them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, Final

LONG: Final = 12  # bytes or digits; a shorter key could occur by chance
_FEW: Final = 64  # keys for which a search each is faster than the index
_PIECE: Final = 8
_STRIDE: Final = LONG - _PIECE + 1  # so that one of the pieces that are looked up lies within a key's last LONG bytes


class KeyFinder:
    """Searches values for the long ones of some keys, in a time that hardly depends on their number."""

    def __init__(self, keys: Iterable[Any]) -> None:
        self.keys = {data: key for key in keys if len(data := _as_bytes(key)) >= LONG}
        self._by_piece: dict[bytes, list[bytes]] = defaultdict(list)
        for data in self.keys:
            for at in range(_STRIDE):
                self._by_piece[data[-LONG:][at : at + _PIECE]].append(data)

    def inside(self, values: Iterable[Any]) -> Iterator[Any]:
        """Yield the keys that occur in any of these values."""
        for data in (_as_bytes(each) for each in values if self.keys and isinstance(each, str | bytes)):
            candidates: Iterable[bytes] = self.keys
            if len(self.keys) > _FEW:
                pieces = self._by_piece.keys() & (data[at : at + _PIECE] for at in range(0, len(data), _STRIDE))
                candidates = (each for piece in pieces for each in self._by_piece[piece])
            yield from (self.keys[each] for each in candidates if each in data)


def _as_bytes(value: Any) -> bytes:
    return value if isinstance(value, bytes) else str(value).encode()
