"""Finds the header among the first records of a file, below any titles."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Final

import msgspec

from meshnode.features.table_files.columns import ColumnMatcher
from meshnode.features.table_files.records import BadCell, BadRow, FileRecord, UnreadableError

HEADER_RECORDS: Final = 100  # how far down the header may be
HEADER_CHARACTERS: Final = 2_000_000  # the same in a text file, which is searched once for each possible layout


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
