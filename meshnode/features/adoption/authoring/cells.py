"""Decide between the value that a file has written to a cell and the store's.

| The file's value | Store's is shown | Store's is generated | Store's is migrated  | Store's is edited    |
|------------------|------------------|----------------------|----------------------|----------------------|
| Edited           | Replaces it      | Replaces it          | Wins                 | The later edit wins  |
| Migrated         | Replaces it      | Replaces it          | The newer input wins | Loses                |
| Found            | Replaces it      | Replaces it          | Loses                | Loses                |
| Generated        | Replaces it      | Yields               | Yields               | Yields               |

Whatever loses is kept as a conflict. A value is dropped only if it is shown or generated, and both need proof. All else
is a guess, which only picks the winner. `comparison` finds the source of each value.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final


class Source(Enum):
    """Where a value comes from."""

    SHOWN = auto()  # the file showed this write when the application wrote, or no event has written the cell
    GENERATED = auto()  # nothing a user could lose: a filler, an initial value, or the repeat of another write
    MIGRATED = auto()  # it was captured together with a migration, although a user may have typed it
    EDITED = auto()
    FOUND = auto()  # it was in a file without a base, and may be old or new


class Outcome(Enum):
    """What becomes of the file's value."""

    REPLACES = auto()
    WINS = auto()
    LOSES = auto()
    YIELDS = auto()

    @property
    def is_signed(self) -> bool:
        return self in (Outcome.REPLACES, Outcome.WINS)

    @property
    def is_conflict(self) -> bool:
        return self in (Outcome.WINS, Outcome.LOSES)


_THEIRS: Final = (Source.SHOWN, Source.GENERATED, Source.MIGRATED, Source.EDITED)
_TABLE: Final = {  # None if the newer value wins
    Source.EDITED: (Outcome.REPLACES, Outcome.REPLACES, Outcome.WINS, None),
    Source.MIGRATED: (Outcome.REPLACES, Outcome.REPLACES, None, Outcome.LOSES),
    Source.FOUND: (Outcome.REPLACES, Outcome.REPLACES, Outcome.LOSES, Outcome.LOSES),
    Source.GENERATED: (Outcome.REPLACES, Outcome.YIELDS, Outcome.YIELDS, Outcome.YIELDS),
}


def decide(ours: Source, theirs: Source, *, is_newer: bool) -> Outcome:
    """Return the table's entry. `is_newer` says that the file's value is the later edit, or has the newer input."""
    return _TABLE[ours][_THEIRS.index(theirs)] or (Outcome.WINS if is_newer else Outcome.LOSES)
