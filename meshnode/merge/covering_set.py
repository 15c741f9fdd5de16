"""Select the events of a row that can still affect its state, whatever arrives later (protocol §5; extends SSP/1).

Events are examined from the highest rank down. An event E is redundant if the kept events above it include:

- (1) a delete, or
- (2) if E is an upsert: another upsert and, for each column of E, a value that every column type accepting E's value
  also accepts. The last condition matters because a STRICT column may reject the later value (see `Acceptance`).

A delete is therefore kept exactly if no delete ranks above it.

Proof that omitting E never changes the state, for any further events, local schema, horizon and membership:

- The highest event decides whether the row exists. In both cases a kept event ranks above E, so it is not E.
- The tombstone T is the highest delete. A redundant delete has a kept delete above it, so E is not T.
- Column c takes its value from the highest upsert that sets c, is accepted by c and ranks above T. In case 1, T is
  above E. In case 2, a kept E' above E sets c, is accepted wherever E is, and ranks above T if E does. Either way, E is
  not that upsert.
- Whether a column is cleared or unmaterialized depends only on T.
- Horizons compare clocks, and the clock of E' is not below that of E, so E' counts whenever E does.

Only kept events supersede others, so any number of redundant events can be omitted together. The proof assumes that
kept events stay: if one is purged later (protocol §9), the events that it superseded do not come back.
"""

from collections.abc import Callable, Mapping

from meshnode.model.event import Cell

type Acceptance = Callable[[Cell], int]
"""Maps a value to a bitmask of the column types that accept it."""


class CoveringSet:
    """Filters the events of one row, which must be given from the highest rank down."""

    __slots__ = ("_acceptance", "_columns", "_deleted", "_upserted")

    def __init__(self, acceptance: Acceptance) -> None:
        self._acceptance = acceptance
        self._columns: dict[str, list[int]] = {}  # acceptance masks of the values kept so far
        self._deleted = False
        self._upserted = False

    def needs(self, columns: Mapping[str, Cell] | None) -> bool:
        """Return whether the next lower event must be kept, and if so record it. `columns` is None for a delete."""
        if self._deleted:
            return False
        if columns is None:
            self._deleted = True
            return True
        # Each mask has a bit for every column type that accepts the value.
        masks = {name: self._acceptance(value) for name, value in columns.items()}
        uncovered = [name for name, mask in masks.items() if not self._covered(name, mask)]
        if self._upserted and not uncovered:
            return False
        self._upserted = True
        for name in uncovered:
            self._columns.setdefault(name, []).append(masks[name])
        return True

    def supersedes(self, name: str, value: Cell) -> bool:
        """Return whether this cell of the next lower event can never win, even if the event is kept."""
        return self._deleted or self._covered(name, self._acceptance(value))

    def _covered(self, name: str, mask: int) -> bool:
        """Return whether a kept value of this column is accepted by every column type in `mask`."""
        return any(mask & ~kept_mask == 0 for kept_mask in self._columns.get(name, ()))
