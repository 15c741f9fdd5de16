"""Result types of the history, revert and query operations."""

from __future__ import annotations

from msgspec import Struct

from meshnode.api.views.common import RowView, Value, Values


class CellChange(Struct, frozen=True, kw_only=True):
    """A column's value before and after a change. A column without a value is null."""

    column: str
    old: Value = None
    new: Value = None


class HistoryEntry(Struct, frozen=True, kw_only=True):
    """One write to a row, or its deletion."""

    event: str  # event id
    time_ms: int  # by the author's clock
    site: str
    name: str = ""  # the author's device name
    action: str  # "insert", "update" or "delete"
    changes: list[CellChange] = []  # for a delete, the values that the row had
    certain: bool = True  # False if earlier events may be missing, which would change `action` and the old values
    incarnation: int = 1  # tells apart the rows of an adopted table that have had the same id, oldest first


class RowHistory(Struct, frozen=True, kw_only=True):
    """A page of a row's history, newest first."""

    table: str
    key: Values
    entries: list[HistoryEntry]
    more: bool = False  # there are older entries: pass the last `event` as `before`
    warnings: list[str] = []  # why entries may be missing


class RowPage(Struct, frozen=True, kw_only=True):
    """A page of the rows that `find_rows` selects."""

    rows: list[RowView]
    uncertain: list[int] = []  # indexes of the past rows that may be wrong because history is missing
    warnings: list[str] = []  # why past rows may be wrong or missing; the same on every page


class RevertedRow(Struct, frozen=True, kw_only=True):
    """What a revert does to one row."""

    key: Values
    action: str  # "restore", "update", "delete" or "skip"
    changes: list[CellChange] = []  # `old` is the current value
    reason: str = ""  # why the row is skipped


class RevertReport(Struct, frozen=True, kw_only=True):
    """What a revert would change, or has changed."""

    table: str
    to_ms: int
    restored: int = 0
    updated: int = 0
    deleted: int = 0
    skipped: int = 0  # rows that are left as they are, although they may have been different
    rows: list[RevertedRow] = []  # at most 100 rows and about 1 MiB
    position: int  # the end of the log; pass it to `revert` as `previewed`
    warnings: list[str] = []

    @property
    def changed(self) -> int:
        """The number of rows that are restored, updated or deleted."""
        return self.restored + self.updated + self.deleted


class QueryResult(Struct, frozen=True, kw_only=True):
    """The result of a SELECT."""

    columns: list[str]
    rows: list[Values]
