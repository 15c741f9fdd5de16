"""The two kinds of stored conflict."""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, ClassVar, Literal

from meshnode.model.conflict import COMPUTED_TOTAL, INCOMPLETE, VALUE, WRITE, Detail, Kind, Side, Status, Version
from meshnode.model.conflict import conflict_id as derive_id
from meshnode.model.hlc import Rank
from meshnode.model.tokens import is_part_list
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables.pending_rows import RowId


class Effect(IntEnum):
    """What a conflict does to its row in an adopted file. The column `active` stores it."""

    NONE = 0
    HIDES = 1  # the row is hidden, or shown in another version than the store's
    AWAITS_REPAIR = 2  # likewise, and a repair of the row has been postponed


@dataclass(frozen=True, slots=True)
class _Record(ABC):
    """What every conflict has. Both sides may be other devices' writes. If a row is hidden, it is `ours`."""

    id: bytes
    table_no: int
    key_bytes: bytes
    column: str | None  # None for a conflict about a whole row
    ours: Side
    theirs: Side
    status: Status
    recorded_ms: int
    change: int = 0  # sequence number of its last change
    joined: bytes | None = None  # the ID of the conflict that is listed in its place (`repeats.py`)

    @property
    @abstractmethod
    def detail(self) -> Detail: ...

    @property
    def kind(self) -> Kind:
        if (kind := self.detail.kind) in (WRITE, VALUE, INCOMPLETE):
            return Kind.DELETE if self.column is None else Kind.CELL
        return Kind(kind)

    @property
    def row(self) -> RowId:
        return RowId(self.table_no, self.key_bytes)

    @property
    def rival(self) -> RowId:
        """The other row in the conflict, such as the one with the same unique value, or else the row itself."""
        return RowId(self.table_no, self.detail.rival or self.key_bytes)

    @property
    def sides(self) -> tuple[Side, Side]:
        return self.ours, self.theirs

    @property
    def write(self) -> Side:
        """The side that is not the delete."""
        return self.ours if self.ours.is_write else self.theirs

    @property
    def delete(self) -> Side:
        """The side that deletes the row, in a conflict between a write and a delete."""
        return self.theirs if self.ours.is_write else self.ours

    @property
    def is_open(self) -> bool:
        return self.status is Status.OPEN

    @property
    def is_dismissed(self) -> bool:
        """Whether this device has decided that the losing value is not needed."""
        return self.status not in (Status.OPEN, Status.UNLISTED)

    @property
    def is_unconverted(self) -> bool:
        """Whether it is about a value that a migration has missed. Both sides are then that one write."""
        return self.kind is Kind.CELL and bool(self.detail.text) and self.ours.rank == self.theirs.rank

    @property
    def is_part_list(self) -> bool:
        """Whether it is between two versions of its row's parts."""
        return is_part_list(self.column)

    @property
    def is_computed_total(self) -> bool:
        """Whether its first side is what the application's triggers give for a total, which no device has written."""
        return self.detail.text == COMPUTED_TOTAL

    @property
    def is_suspected_delete(self) -> bool:
        """Whether a file merely lacked the row. `missed_deletes` stores that supposed delete first, with a text."""
        return self.kind is Kind.DELETE and not self.ours.is_write and bool(self.detail.text)

    @property
    def cells(self) -> Mapping[str, Rank]:
        """The event of each cell in conflict with a delete. Older conflicts have these only in place of values."""
        return self.ours.cells or self.theirs.cells or {}


@dataclass(frozen=True, slots=True)
class EventConflict(_Record):
    """Two concurrent events have written one cell, or one has deleted the other's row."""

    position: int = 0  # of our event in the log
    their_no: int = 0  # site number of the author of `theirs`
    certain: bool = True  # False if that author may have seen our write, which only an old event leaves open
    reason: str = ""  # why it was closed
    watched: bool = False  # a later write to the row may still end it
    derived: bool = False  # it follows from ancestry, so every device with its events has it

    between_events: ClassVar[Literal[True]] = True
    active: ClassVar = False
    is_incomplete_row: ClassVar = False

    @property
    def detail(self) -> Detail:
        ours, theirs = (Version(each.rank, each.value) for each in self.sides)
        return Detail(WRITE, ours, theirs, self.column)

    @property
    def is_undecided(self) -> bool:
        return self.watched

    def identifying_ranks(self, entry: TableEntry) -> tuple[Rank, Rank] | None:
        """Return the two ranks from which the ID was computed, or None if the record is damaged.

        A derived conflict's ID uses one side twice, because the other may change. Any other's uses both sides.
        """
        ours, theirs = self.ours.rank, self.theirs.rank
        subject = entry.schema, entry.name, self.key_bytes, self.column
        pairs = (ours, theirs), (ours, ours), (theirs, theirs)
        return next((each for each in pairs if derive_id(*subject, *each) == self.id), None)


@dataclass(frozen=True, slots=True, kw_only=True)
class RowConflict(_Record):
    """An adopted file hides a row or could not keep a value, or two origins have different versions of a row."""

    stored_detail: Detail
    effect: Effect = Effect.NONE

    between_events: ClassVar[Literal[False]] = False
    certain: ClassVar = True
    reason: ClassVar = ""
    watched: ClassVar[Literal[False]] = False
    derived: ClassVar[Literal[False]] = False

    @classmethod
    def of(
        cls, conflict_id: bytes, row: RowId, detail: Detail, status: Status, now_ms: int, **more: Any
    ) -> RowConflict:
        """Return the conflict that a detail describes."""
        first, second = (Side(each.rank, each.value) for each in (detail.first, detail.second))
        return cls(conflict_id, *row, detail.column, first, second, status, now_ms, stored_detail=detail, **more)

    @property
    def detail(self) -> Detail:
        return self.stored_detail

    @property
    def active(self) -> bool:
        """Whether it still keeps the store's version of its row out of the file."""
        return self.effect is not Effect.NONE

    @property
    def is_undecided(self) -> bool:
        """Whether a side can still be chosen: even in a resolved conflict, if it hides a row that is no duplicate."""
        return self.status is not Status.RESOLVED or (self.active and self.kind is not Kind.DUPLICATE)

    @property
    def is_incomplete_row(self) -> bool:
        return self.active and self.detail.kind == INCOMPLETE


type Conflict = EventConflict | RowConflict
