"""Result types of the history, revert and query operations."""

from msgspec import Struct

from meshnode.api.views.common import RowView, Value, Values
from meshnode.api.views.conflicts import CardField
from meshnode.model.formatting import pluralize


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
    merged: bool = False  # a merge rule combined earlier entries; `site` only signed the result, and `name` is empty


class RowHistory(Struct, frozen=True, kw_only=True):
    """A page of a row's history, newest first."""

    table: str
    key: Values
    entries: list[HistoryEntry]
    more: bool = False  # there are older entries: pass the last `event` as `before`
    warnings: list[str] = []  # why entries may be missing


class ChangedRow(Struct, frozen=True, kw_only=True):
    """A row that a transaction wrote."""

    table: str  # empty for a whole file
    key: Values
    label: str  # a readable value of the row, or else its key
    action: str  # "insert", "update" or "delete", or "version" for a whole file
    columns: list[str] = []  # those that an update changed


class FileChanges(Struct, frozen=True, kw_only=True):
    """How a version of a whole file differs from another. All text is untrusted, so escape it for display."""

    version: str
    since: str = ""  # the other version; empty if there is none
    summary: str  # as on a conflict's card, such as "2 rows added and 1 row changed."
    highlights: list[CardField] = []  # a few changes from each of the most readable tables
    removals: list[str] = []  # one for each table that has lost half of its rows or more
    is_pending: bool = False  # only the numbers of rows were compared: `explain_version` compares the rest


class FileVersionView(Struct, frozen=True, kw_only=True):
    """A version's place in the history of a whole file."""

    changes: FileChanges  # since the version before it
    note: str = ""  # where the changes come from, unless they are one edit
    is_current: bool = False
    has_lost: bool = False  # it was on the side of a conflict that was not chosen
    goes_back_to: str = ""  # for `revert`: its id, or if it is current, the one before; empty if that changes nothing


class TransactionView(Struct, frozen=True, kw_only=True):
    """The writes that one device made together."""

    id: str  # pass it to `revert` as `transaction`
    time_ms: int  # by the author's clock
    site: str
    name: str = ""  # the author's device name
    tables: list[str]
    rows: list[ChangedRow]  # the first few
    count: int  # of all its rows
    version: FileVersionView | None = None  # only for a whole file

    @property
    def rest(self) -> str:
        """A line about the rows that are not listed, or an empty string."""
        if self.count == len(self.rows):
            return ""
        return f"and {pluralize(self.count - len(self.rows), 'more row')}"


class ActivityPage(Struct, frozen=True, kw_only=True):
    """A page of transactions, newest first."""

    transactions: list[TransactionView]
    more: bool = False  # there are older ones: pass the last `id` as `before`
    warnings: list[str] = []  # the adopted files whose latest writes may be missing


class RowPage(Struct, frozen=True, kw_only=True):
    """A page of the rows that `find_rows` selects."""

    rows: list[RowView]
    uncertain: list[int] = []  # indexes of the past rows that may be wrong because history is missing
    warnings: list[str] = []  # why past rows may be wrong or missing; the same on every page
    total: int | None = None  # with `count`, the number of matching rows, whatever the limit and offset


class FileRevertView(Struct, frozen=True, kw_only=True):
    """What bringing back a version of a whole file would do."""

    time_ms: int  # when that version was written
    name: str  # of the device that wrote it
    changes: FileChanges  # from the current version to that one
    replaced: list[TransactionView]  # the later versions whose edits the file loses, newest first and at most 10
    replaced_more: int = 0  # number omitted from `replaced`


class RevertedRow(Struct, frozen=True, kw_only=True):
    """What a revert does to one row."""

    key: Values
    action: str  # "restore", "update", "delete" or "skip"
    changes: list[CellChange] = []  # `old` is the current value
    reason: str = ""  # why the row is skipped
    table: str = ""
    label: str = ""  # as in `ChangedRow`; empty if the row could not be read
    file: FileRevertView | None = None  # only in the preview for a whole file


class RevertReport(Struct, frozen=True, kw_only=True):
    """What a revert would change, or has changed."""

    table: str  # empty if no table was named
    to_ms: int
    restored: int = 0
    updated: int = 0
    deleted: int = 0
    skipped: int = 0  # rows that are left as they are, although they may have been different
    rows: list[RevertedRow] = []  # at most 100 rows and about 1 MiB
    position: int  # the end of the log; pass it to `revert` as `previewed`
    warnings: list[str] = []
    files: int = 0  # whole files that get another version; each also counts as an updated row

    @property
    def changed(self) -> int:
        """The number of rows that are restored, updated or deleted."""
        return self.restored + self.updated + self.deleted

    @property
    def changed_text(self) -> str:
        """What is changed, such as "3 rows" or "1 file and 2 rows"."""
        rows = self.changed - self.files
        files = [pluralize(self.files, "file")] if self.files else []
        return " and ".join([*files, *([pluralize(rows, "row")] if rows or not files else [])])


class QueryResult(Struct, frozen=True, kw_only=True):
    """The result of a SELECT."""

    columns: list[str]
    rows: list[Values]
