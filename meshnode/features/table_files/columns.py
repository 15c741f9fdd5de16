"""Matches the column names in a file to those of a table."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Sequence
from typing import Final

from meshnode.api.column_values import suggestion
from meshnode.api.views.common import ColumnView, TableView
from meshnode.api.views.table_files import ImportOptions
from meshnode.errors import UsageError
from meshnode.features.table_files.text_input import check_decoded
from meshnode.features.table_files.text_marks import FORMULA, MARK
from meshnode.limits import PAYLOAD_COLUMNS

_FOLDED_CHARACTERS: Final = 4096  # the search for a header also tries cells of data, which can be huge
_IGNORED: Final = re.compile(r"^['#]|[\s_\-\u200b\ufeff]")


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
