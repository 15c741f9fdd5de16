"""Merge events into a row: per-column last-writer-wins, bounded by the tombstone (SSP/1 §13.1 to §13.3, protocol §5).

The state keeps only the ranks that can still matter. A column ranked below the tombstone is dropped, since the
tombstone alone defeats late writes below it. A row therefore exists exactly if it has a rank above its tombstone.
Columns ranked above a delete keep their ranks, so resurrecting a row needs no rebuild from the log.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from meshnode.model.event import Cell
from meshnode.model.hlc import RANK_BYTES, Rank

ONE_WRITE: Final = bytes.fromhex("92 c0 91 92 c4 40")
"""How the packed state of a row starts if one upsert wrote all of it. Its rank and the column names follow."""
AFTER_ONE_RANK: Final = len(ONE_WRITE) + RANK_BYTES

_LOWEST: Final = b""
_NO_COLUMNS: Final = frozenset[str]()
_encode = msgspec.msgpack.Encoder().encode
_ARRAY_32: Final = b"\xdd"  # MessagePack's array header; a 4-byte length follows
_decode_all = msgspec.msgpack.Decoder(list[tuple[bytes | None, list[tuple[bytes, list[str]]]]]).decode
_decode = msgspec.msgpack.Decoder(tuple[bytes | None, list[tuple[bytes, list[str]]]]).decode


class RowState(msgspec.Struct, gc=False):
    """The ranks of one row: its highest delete and, above that, its highest upsert and each column's winning write."""

    tombstone: Rank | None = None
    upsert: Rank | None = None
    columns: dict[str, Rank] = {}

    @property
    def exists(self) -> bool:
        """Whether the highest existence event is an upsert (SSP/1 §13.2)."""
        return self.upsert is not None

    def ranks(self) -> set[Rank]:
        """Return the ranks of the events that the state names."""
        return set(filter(None, (self.tombstone, self.upsert, *self.columns.values())))

    def copy(self) -> RowState:
        return RowState(self.tombstone, self.upsert, self.columns.copy())

    def cleared(self, names: Iterable[str]) -> list[str]:
        """Return the columns among `names` that a delete cleared and that were not written since (protocol §5)."""
        return [] if self.tombstone is None else [name for name in names if name not in self.columns]

    def unmaterialized(self, names: Iterable[str]) -> list[str]:
        """Return the columns among `names` that were never written or cleared (SSP/1 §13.6)."""
        return [] if self.tombstone is not None else [name for name in names if name not in self.columns]

    def pack(self) -> bytes:
        """Serialize the state, grouping columns by rank."""
        upsert = self.upsert
        # A deleted row has only its tombstone. Otherwise the first group is the highest upsert, even without columns.
        if upsert is None:
            return _encode((self.tombstone, ()))
        groups: dict[Rank, list[str]] = {upsert: []}
        for name, rank in self.columns.items():
            if rank in groups:
                groups[rank].append(name)
            else:
                groups[rank] = [name]
        return _encode((self.tombstone, list(groups.items())))

    @classmethod
    def unpack(cls, data: bytes) -> RowState:
        """Deserialize a state. Raises msgspec.DecodeError if it is malformed."""
        tombstone, groups = _decode(data)
        if not groups:
            return cls(tombstone)
        columns: dict[str, Rank] = {}
        for rank, names in groups:
            for name in names:
                columns[name] = rank
        return cls(tombstone, groups[0][0], columns)


def pack_upserted(before: RowState | None, rank: Rank, names: tuple[str, ...]) -> bytes:
    """Return the packed state of a row without a tombstone, after an upsert that outranks all its earlier writes."""
    if before is None or tuple(before.columns) == names:
        return _encode((None, ((rank, names),)))
    return RowState(None, rank, before.columns | dict.fromkeys(names, rank)).pack()


def clock_groups(states: Sequence[bytes]) -> list[tuple[Rank | None, list[tuple[Rank, list[str]]]]]:
    """Decode each packed state into its tombstone and `(rank, columns)` groups, highest upsert first.

    This is faster than building a `RowState` for each. Raises msgspec.DecodeError if a state is malformed.
    """
    return _decode_all(_ARRAY_32 + len(states).to_bytes(4, "big") + b"".join(states))


class RowMerge:
    __slots__ = ("_upsert_before", "cleared", "existed", "state", "tombstone_before", "tombstone_moved", "values")

    def __init__(self, state: RowState | None) -> None:
        self.state = RowState() if state is None else state
        self._upsert_before = self.state.upsert
        self.existed = self._upsert_before is not None
        self.tombstone_before = self.state.tombstone
        self.tombstone_moved = False
        self.values: dict[str, Cell] = {}
        """The winning values from the merged events, by column."""
        self.cleared = _NO_COLUMNS
        """The columns that a merged delete cleared."""

    def apply(self, rank: Rank, columns: Mapping[str, Cell] | None) -> None:
        """Merge an upsert of `columns`, or a delete if that is None."""
        if columns is None:
            self.delete(rank)
        else:
            self.upsert(rank, columns)

    def upsert(self, rank: Rank, columns: Mapping[str, Cell]) -> None:
        """Apply each column whose current rank is lower. The table must accept all of `columns`."""
        state = self.state
        if state.tombstone is not None and rank <= state.tombstone:
            return
        if state.upsert is None or rank > state.upsert:
            state.upsert = rank
        ranks, values = state.columns, self.values
        for name, value in columns.items():
            if rank > ranks.get(name, _LOWEST):
                ranks[name] = rank
                values[name] = value

    def delete(self, rank: Rank) -> None:
        """Advance the tombstone and clear the columns below it, even if a later upsert keeps the row (SSP/1 §13.3)."""
        state = self.state
        if state.tombstone is not None and rank <= state.tombstone:
            return
        state.tombstone = rank
        self.tombstone_moved = True
        if state.upsert is not None and state.upsert < rank:
            state.upsert = None
        cleared = {name for name, won in state.columns.items() if won < rank}
        self.cleared |= cleared
        for name in cleared:
            del state.columns[name]
            self.values.pop(name, None)

    @property
    def changed(self) -> bool:
        """Whether the visible row may have changed."""
        exists = self.state.upsert is not None
        # `values` are the cells that merged events won. A later tombstone may have cleared others.
        return exists != self.existed or (exists and bool(self.values or self.tombstone_moved))

    @property
    def touched(self) -> bool:
        """Whether the stored state differs from before."""
        return self.tombstone_moved or bool(self.values) or self.state.upsert != self._upsert_before

    @property
    def resurrected(self) -> bool:
        """Whether a row that had been deleted exists again."""
        return self.tombstone_before is not None and not self.existed and self.state.exists


def merge_events(state: RowState | None, events: Iterable[tuple[Rank, Mapping[str, Any] | None]]) -> RowMerge:
    """Merge `(rank, columns or None for a delete)` in any order."""
    result = RowMerge(state)
    for rank, columns in events:
        result.apply(rank, columns)
    return result
