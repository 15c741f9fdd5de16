"""Matches the column names in a file to those of a table, and finds the header with them below any titles."""

import re
import unicodedata
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final

from meshnode.api.column_values import suggestion
from meshnode.api.views.common import ColumnView, TableView
from meshnode.api.views.table_files import ImportOptions
from meshnode.limits import PAYLOAD_COLUMNS
from meshnode.review.table_files.cell_text import FORMULA, MARK
from meshnode.review.table_files.records import BadCell, BadRow, FileRecord, UnreadableError

HEADER_RECORDS: Final = 100  # how far down the header may be
GENERATED_KEY: Final = ColumnView(name="row_uuid", type="TEXT")  # of a table that is created without --key
_FOLDED_CHARACTERS: Final = 4096  # the search for a header also tries cells of data, which can be huge
_IGNORED: Final = re.compile(r"^['#]|[\s_\-\u200b\ufeff]")


def folded(name: str) -> str:
    """Return a name without case, spaces, underscores and hyphens."""
    if len(name) > _FOLDED_CHARACTERS:
        return name
    return _IGNORED.sub("", unicodedata.normalize("NFKC", name).casefold())


def names_in(record: FileRecord) -> list[str]:
    return ["" if isinstance(cell, BadCell) else str(cell) for cell in record.cells]


class ColumnMatcher:
    """Finds a table's columns by name. With `growing`, an unknown name becomes a new untyped column."""

    def __init__(self, table: TableView, options: ImportOptions, *, growing: bool = False) -> None:
        self.table = table
        self.growing = growing
        self.generates_key = [(column.name, column.type) for column in table.key] == [(GENERATED_KEY.name, "TEXT")]
        self.key_names = [] if self.generates_key else [column.name for column in table.key]  # that a file must have
        self.by_name = {column.name: column for column in (*table.key, *table.columns)}
        self._ignore_unknown, self._header_line = options.ignore_unknown, options.header
        self._renamed = {folded(old): new for old, new in (options.rename or {}).items()}
        self._by_folded: dict[str, ColumnView | None] = {}  # None if several columns fold to the name
        for name, column in self.by_name.items():
            self._by_folded[folded(name)] = None if folded(name) in self._by_folded else column

    def find(self, name: str) -> ColumnView | None:
        """Return the column that a name in the file stands for, or None."""
        name = self.renamed(name)
        return self.by_name.get(name) or self.by_name.get(name.removeprefix(MARK)) or self._by_folded.get(folded(name))

    def missing_key(self, names: Iterable[str]) -> str | None:
        found = {column.name for name in names if (column := self.find(name))}
        return next((name for name in self.key_names if name not in found), None)

    def rank(self, record: FileRecord) -> tuple[int, int, int]:
        """Rate a record as the header: by naming the key, by the columns that it names, and by having several cells."""
        names, filled = names_in(record), len(record.filled())
        known = sum(self.find(name) is not None for name in names)
        return filled > 0 and not self.missing_key(names), known, min(filled, 2)

    def header(self, records: Iterable[FileRecord | BadRow]) -> FileRecord:
        """Return the first of the best candidates for the header. It is blank if there is none."""
        candidates = (record for record in islice(records, HEADER_RECORDS) if isinstance(record, FileRecord))
        if self._header_line is not None:
            candidates = (record for record in candidates if record.line == self._header_line)
        return max(candidates, key=self.rank, default=FileRecord(1, []))

    def match(self, line: int, names: Sequence[str]) -> list[ColumnView | None]:
        """Return each name's column, or None to ignore it. Raises UnreadableError for an unknown or repeated name."""
        found = [self.find(name) or self._unknown(line, name) for name in names]
        seen = set()
        for column in filter(None, found):
            if column.name in seen:
                raise UnreadableError(
                    line, f"the column {column.name!r} is named twice: rename or remove one in the file"
                )
            seen.add(column.name)
        return found

    def renamed(self, name: str) -> str:
        return self._renamed.get(folded(name), name) if self._renamed else name

    def _unknown(self, line: int, name: str) -> ColumnView | None:
        """Handle a name that matches no column: add it to a new table, ignore it, or raise UnreadableError."""
        if self.growing and self.renamed(name).strip():
            return self._add(line, self.renamed(name).strip())
        if self._ignore_unknown:
            return None
        problem = f"{name[:40]!r} is not a column of {self.table.table}{suggestion(name[:200], self.by_name) or '.'}"
        raise UnreadableError(line, f"{problem} Pass --rename NAME=COLUMN or --ignore-unknown")

    def _add(self, line: int, name: str) -> ColumnView:
        if len(self.by_name) - len(self.table.key) >= PAYLOAD_COLUMNS:
            raise UnreadableError(line, f"a table can have at most {PAYLOAD_COLUMNS} columns besides its key")
        # `export` puts an apostrophe before a name that looks like a formula.
        name = name[1:] if name.startswith(MARK) and FORMULA.match(name, 1) else name
        column = self.by_name[name] = self._by_folded[folded(name)] = ColumnView(name=name)
        return column
