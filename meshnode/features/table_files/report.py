"""The counts, problems and warnings of an import."""

from __future__ import annotations

from typing import Final

import msgspec

from meshnode.api.views.table_files import ImportProblem, TableImport
from meshnode.features.table_files.records import BadRow

PROBLEMS_LISTED: Final = 1000  # further bad rows are only counted
DUPLICATES_LISTED: Final = 10


class TableImportBuilder(msgspec.Struct):
    table: str
    checked: int = 0  # rows read by the check that precedes writing
    total: int = 0  # valid rows in the file
    rows: int = 0  # rows written so far
    refused: int = 0
    duplicates: int = 0
    created: dict[str, str] = {}  # the columns and types of a new table
    _problems: list[ImportProblem] = []
    _listed: set[str] = set()
    _warnings: dict[str, int] = {}  # the first line of each message

    def refuse(self, row: BadRow) -> None:
        """Count a bad row, and list it if there is room. A problem marked `once` is listed only for its first row."""
        self.refused += 1
        if len(self._problems) < PROBLEMS_LISTED and not (row.once and row.problem in self._listed):
            self._problems.append(ImportProblem(line=row.line, message=row.problem))
            self._listed.add(row.problem)

    def warn(self, line: int, message: str) -> None:
        if len(self._warnings) < PROBLEMS_LISTED:
            self._warnings.setdefault(message, line)

    def duplicate(self, line: int, key: str, first: int) -> None:
        """Count a row whose key first appeared on the line `first`."""
        self.duplicates += 1
        if self.duplicates <= DUPLICATES_LISTED:
            self.warn(line, f"duplicate key {key}, first on line {first}: the later values win")

    def view(self, *, done: bool = False) -> TableImport:
        """Return the progress, or with `done` the result."""
        return TableImport(
            table=self.table,
            done=done,
            checked=self.checked,
            total=self.total,
            rows=self.rows,
            refused=self.refused,
            duplicates=self.duplicates,
            created=self.created,
            problems=sorted(self._problems, key=lambda each: each.line) if done else [],
            warnings=[ImportProblem(line=line, message=text) for text, line in self._warnings.items()] if done else [],
        )
