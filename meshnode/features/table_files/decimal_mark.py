"""Checks that a file's numbers can be read in only one way."""

from __future__ import annotations

from meshnode.api.column_values import affinity
from meshnode.api.views.common import TableView
from meshnode.features.table_files.cells import holds_numbers
from meshnode.features.table_files.numbers import plain_number, whole_part
from meshnode.features.table_files.records import RawRow, UnreadableError


class DecimalCheck:
    """Looks for numbers that may have a decimal comma, in columns where none is certain to have a decimal point.

    `1.234` is in doubt only in an INTEGER column or where commas are `likely`, as in a semicolon-separated file.
    """

    def __init__(self, table: TableView, *, likely: bool) -> None:
        columns = filter(holds_numbers, (*table.key, *table.columns))
        self._undecided = {column.name: affinity(column.type) for column in columns}
        self._doubts: dict[str, tuple[int, str]] = {}
        self._likely = likely

    def add(self, row: RawRow) -> None:
        """Read each number with both decimal marks, and note where a column may use the comma."""
        for name, kind in list(self._undecided.items()):
            text = row.values.get(name)
            if not isinstance(text, str) or ("," not in text and "." not in text):
                continue
            point, comma = plain_number(text, "."), plain_number(text, ",")
            if kind == "integer":
                point, comma = whole_part(point), whole_part(comma)
            if comma is None and point is not None:  # such as 1.5, which settles the whole column
                del self._undecided[name]
                self._doubts.pop(name, None)
            elif comma is None or (row.typed and kind == "numeric"):  # not a number, or JSON text that stays text
                continue
            elif point is None or "," in text or kind == "integer" or self._likely:
                # Such as 1,5 or 1,234, or 1.234 where it may mean 1234.
                self._doubts.setdefault(name, (row.line, text))

    def finish(self) -> None:
        """Raise UnreadableError for the first number that is still in doubt."""
        for name, (line, text) in self._doubts.items():
            raise UnreadableError(
                line,
                f"{text[:40]!r} in column {name!r} depends on the decimal mark: pass --decimal comma if the file "
                "writes 1.234,5 or --decimal point if it writes 1,234.5",
            )
