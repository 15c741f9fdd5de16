"""Matches the column names in a file to those of a table, and finds the header with them below any titles."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final

import msgspec

from meshnode.api.column_values import suggestion
from meshnode.api.views.common import ColumnView, TableView
from meshnode.api.views.table_files import ImportOptions
from meshnode.errors import UsageError
from meshnode.features.table_files.cell_text import FORMULA, MARK
from meshnode.features.table_files.records import BadCell, BadRow, FileRecord, UnreadableError
from meshnode.features.table_files.text_input import check_decoded
from meshnode.limits import PAYLOAD_COLUMNS

_FOLDED_CHARACTERS: Final = 4096  # the search for a header also tries cells of data, which can be huge
_IGNORED: Final = re.compile(r"^['#]|[\s_\-\u200b\ufeff]")
HEADER_RECORDS: Final = 100  # how far down the header may be
HEADER_CHARACTERS: Final = 2_000_000  # the same in a text file, which is searched once for each possible layout


def folded(name: str) -> str:
    """Return a name without case, spaces, underscores and hyphens."""
    if len(name) > _FOLDED_CHARACTERS:
        return name
    return _IGNORED.sub("", unicodedata.normalize("NFKC", name).casefold())


class ColumnMatcher:
    """Finds a table's columns by name. With `growing`, an unknown name becomes a new untyped column."""

    def __init__(self, table: TableView, options: ImportOptions, *, growing: bool = False) -> None:
        self.table = table
        self.key_names = [column.name for column in table.key]
        self.by_name = {column.name: column for column in (*table.key, *table.columns)}
        self._growing = growing
        self._ignore_unknown = options.ignore_unknown
        self._renamed = {folded(old): new for old, new in (options.rename or {}).items()}
        self._by_folded: dict[str, ColumnView | None] = {}  # None if several columns fold to the name
        for name, column in self.by_name.items():
            self._by_folded[folded(name)] = None if folded(name) in self._by_folded else column

    def find(self, name: str) -> ColumnView | None:
        """Return the column that a name in the file stands for, or None."""
        name = self._rename(name)
        return self.by_name.get(name) or self.by_name.get(name.removeprefix(MARK)) or self._by_folded.get(folded(name))

    def missing_key(self, names: Iterable[str]) -> str | None:
        found = {column.name for name in names if (column := self.find(name))}
        return next((name for name in self.key_names if name not in found), None)

    def match(self, names: Sequence[str]) -> list[ColumnView | None]:
        """Return each name's column, or None to ignore it. Raises UsageError for an unknown or repeated name."""
        found = [self.find(name) or self._unknown(name) for name in names]
        seen = set()
        for column in filter(None, found):
            if column.name in seen:
                raise UsageError(f"the column {column.name!r} is named twice: rename or remove one in the file")
            seen.add(column.name)
        return found

    def _rename(self, name: str) -> str:
        return self._renamed.get(folded(name), name) if self._renamed else name

    def _unknown(self, name: str) -> ColumnView | None:
        """Handle a name that matches no column: add it to a new table, ignore it, or raise UsageError."""
        if self._growing and name.strip():
            return self._add(self._rename(name).strip())
        if self._ignore_unknown:
            return None
        shown = repr(name if len(name) <= 40 else name[:40] + "…")
        raise UsageError(
            f"{shown} is not a column of {self.table.table}{suggestion(name[:200], self.by_name) or '.'} "
            "Pass --rename NAME=COLUMN or --ignore-unknown"
        )

    def _add(self, name: str) -> ColumnView:
        """Add an untyped column. Raises UsageError if its name has undecodable bytes, or the table is full."""
        check_decoded(name)
        if len(self.by_name) - len(self.key_names) >= PAYLOAD_COLUMNS:
            raise UsageError(f"a table can have at most {PAYLOAD_COLUMNS} columns besides its key")
        # `export` puts an apostrophe before a name that looks like a formula.
        name = name[1:] if name.startswith(MARK) and FORMULA.match(name, 1) else name
        column = self.by_name[name] = self._by_folded[folded(name)] = ColumnView(name=name)
        return column


class Header(msgspec.Struct, frozen=True):
    """The record that is most likely the header."""

    record: FileRecord
    names: list[str]
    missing_key: str | None  # a key column that it does not name
    known: int  # names that are columns of the table
    titles: int  # records above it that are not blank

    @property
    def rank(self) -> tuple[bool, bool, int, int]:
        """The sort key of this candidate; the highest wins.

        Naming the whole key counts most. A lone cell that does so may be a title, so wider records come first. Next is
        the number of names `known` to the table, or of cells if there is none. The earlier line breaks ties.
        """
        if self.missing_key is None:
            return True, len(self.record.filled()) > 1, self.known, -self.record.line
        return False, self.known > 0, self.known or len(self.record.filled()), -self.record.line

    def check(self, columns: ColumnMatcher) -> None:
        """Raise UnreadableError unless the header names the table's key."""
        if self.missing_key is None:
            return
        shown = ", ".join(repr(name[:40]) for name in self.names[:8])
        # A single name that matches no column suggests that the line was not split at the right delimiter.
        hint = " or --delimiter CHARACTER" if len(self.names) == 1 and not self.known else ""
        raise UnreadableError(
            self.record.line,
            f"the header does not name the key column {self.missing_key!r} of {columns.table.table} (found {shown}): "
            f"add a header, or pass --rename NAME={self.missing_key}{hint}",
        )


def find_header(records: Iterable[FileRecord | BadRow], columns: ColumnMatcher) -> Header | BadRow | None:
    """Return the best candidate, or else the first unreadable record, or None if the file is blank."""
    best, bad, titles = None, None, 0
    for record in islice(records, HEADER_RECORDS):
        if isinstance(record, BadRow):
            bad = bad or record
        elif record.filled():
            names = ["" if isinstance(cell, BadCell) else str(cell) for cell in record.cells]
            known = sum(columns.find(name) is not None for name in names)
            header = Header(record, names, columns.missing_key(names), known, titles)
            # Once a record names the key, only one that names more of the table's columns replaces it.
            if best is None or (header.rank > best.rank and (best.missing_key is not None or known > best.known)):
                best = header
            if best.missing_key is None and best.known == len(best.record.filled()) > 1:
                break  # every cell names a column
        else:
            continue
        titles += 1
    return best or bad


def best_header(found: Iterable[Header | BadRow | None]) -> Header:
    """Return the best of the headers found with each delimiter or in each worksheet. Raises UnreadableError."""
    found = list(found)
    best = max((each for each in found if isinstance(each, Header)), key=lambda header: header.rank, default=None)
    bad = next((each for each in found if isinstance(each, BadRow)), None)
    # If the best names none of the table's columns, the unreadable record may be the real header.
    if best is not None and (best.known or bad is None):
        return best
    if bad is not None:
        raise UnreadableError(bad.line, f"no header: {bad.problem}")
    raise UnreadableError(1, "the file is empty: its first line must name the columns")
