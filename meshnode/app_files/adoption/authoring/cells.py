"""Decide between what a file has written and what the store has. `comparison` finds the facts, and the rules are here.

The source of the file's value picks a line of this table, and the source of the store's picks a column:

|           | Shown    | Generated | Migrated    | Edited         | Maybe cleared | Wrong input |
|-----------|----------|-----------|-------------|----------------|---------------|-------------|
| Edited    | Replaces | Replaces  | Wins        | The later wins | Replaces      | Replaces    |
| Migrated  | Replaces | Replaces  | The newer * | Loses          | Replaces      | Loses       |
| Found     | Replaces | Replaces  | Loses       | Loses          | Loses         | Replaces    |
| Generated | Replaces | Yields    | Yields *    | Yields         | Replaces      | Replaces    |

`decide_migrations` refines the entries marked *. A delete, on either side, counts as an edit of the whole row.

Suppose that the file's migration has converted a price of 5 to 500, while `lap`'s user has changed it to 6. The file's
value is migrated and the store's is edited, so the 500 loses: the 6 stays, and the 500 is kept as a conflict.

Whatever loses is kept as a conflict. A value is dropped only if it is shown or generated, and both need proof. All else
is a guess, which only picks the winner.
"""

from enum import Enum, auto
from typing import Final, NamedTuple


class Source(Enum):
    """Where a value comes from."""

    SHOWN = auto()  # the file showed this write when the application wrote, or no event has written the cell
    GENERATED = auto()  # nothing a user could lose: a filler, an initial value, or the repeat of another write
    MIGRATED = auto()  # it was captured together with a migration, although a user may have typed it
    EDITED = auto()
    FOUND = auto()  # it was in a file without a base, and may be old or new


class Doubt(Enum):
    """Why the store's value may matter, although the file has missed no write to the cell."""

    MAYBE_CLEARED = auto()  # no event has written it, but an insert omits its nulls, and a delete clears the row
    WRONG_INPUT = auto()  # the file's migration has converted it a second time, or from too old a version


class Outcome(Enum):
    """What becomes of the file's value."""

    REPLACES = auto()  # it is signed, and the store's is dropped
    WINS = auto()  # it is signed, and the store's becomes a conflict
    LOSES = auto()  # the store's stays, and this one becomes a conflict
    YIELDS = auto()  # the store's stays, and this one is dropped

    @property
    def is_signed(self) -> bool:
        return self in (Outcome.REPLACES, Outcome.WINS)

    @property
    def is_conflict(self) -> bool:
        return self in (Outcome.WINS, Outcome.LOSES)


class Migrations(NamedTuple):
    """What is known about a cell that the file's migration and another device's have given different values."""

    are_arbitrary: bool  # both are random ids or times that follow from nothing else in the row
    seem_generated: bool  # both look like such values, but may follow from an edit
    has_their_input: bool  # the file has shown the row's edits from before their declared migration
    has_latest_input: bool  # this device made the last edit from which the value follows
    was_used_between: bool  # this device wrote something between their migration and its own
    has_unsigned_edit: bool  # the row has an edit that has not left this device, so their migration has missed it
    seems_typed: bool  # both converted the same value, so ours differs because a user has changed it since
    is_repeat: bool  # yet another migration has computed our value too
    is_their_filler: bool  # theirs looks like the value that every row got


_THEIRS: Final = (Source.SHOWN, Source.GENERATED, Source.MIGRATED, Source.EDITED, *Doubt)
_REPLACES, _WINS, _LOSES, _YIELDS = Outcome
_TABLE: Final = {  # None if the newer value wins
    Source.EDITED: (_REPLACES, _REPLACES, _WINS, None, _REPLACES, _REPLACES),
    Source.MIGRATED: (_REPLACES, _REPLACES, None, _LOSES, _REPLACES, _LOSES),
    Source.FOUND: (_REPLACES, _REPLACES, _LOSES, _LOSES, _LOSES, _REPLACES),
    Source.GENERATED: (_REPLACES, _YIELDS, _YIELDS, _YIELDS, _REPLACES, _REPLACES),
}


def decide(ours: Source, theirs: Source | Doubt, *, is_newer: bool) -> Outcome:
    """Return the table's entry. `is_newer` says that the file's value is the later edit, or has the newer input."""
    return _TABLE[ours][_THEIRS.index(theirs)] or (Outcome.WINS if is_newer else Outcome.LOSES)


def decide_migrations(ours: Source, facts: Migrations) -> Outcome:
    """Decide between the file's migrated or generated value and the store's migrated one."""
    if facts.are_arbitrary:
        return Outcome.YIELDS
    if facts.seem_generated and facts.has_their_input:
        return Outcome.REPLACES  # ours may follow from an edit that theirs has missed, but not the reverse
    if facts.has_latest_input and not (facts.is_their_filler or facts.is_repeat):
        return Outcome.WINS  # even if ours looks like a filler, it may be computed from this device's edit
    has_more_input = facts.has_their_input and (facts.was_used_between or facts.has_unsigned_edit)
    has_newer_input = facts.has_latest_input or has_more_input
    return decide(ours, Source.MIGRATED, is_newer=has_newer_input or facts.seems_typed or facts.is_their_filler)


def decide_delete(ours: Source, theirs: Source, *, is_newer: bool, is_listed: bool, is_whole: bool) -> Outcome:
    """Decide between the file's delete and the writes that it has not seen.

    The delete beats even a later edit in two cases. If `is_listed`, every device will list their conflict, and no file
    would show the row had the delete been signed in time. Unless `is_whole`, the store has only part of a row, which no
    file can show.
    """
    return decide(ours, theirs, is_newer=is_newer or is_listed or not is_whole)


def decide_deleted_row(ours: Source, *, is_newer: bool, can_return: bool) -> Outcome:
    """Decide between the file's row and the store's delete. Only a later edit wins, if the row `can_return` intact."""
    return decide(ours, Source.EDITED, is_newer=is_newer and can_return)
