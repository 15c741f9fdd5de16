"""Lays out a table for the width of a terminal.

Cells wrap only at spaces, so that ids and times can be read and copied; rich's `Table` cuts through them. A table that
still does not fit is printed as records: one block per row, with one line per column.
"""

from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import Final

from rich.cells import cell_len, set_cell_size
from rich.console import Console
from rich.text import Text

GAP: Final = "  "
PROSE_WIDTH: Final = 20  # least width for text that is more than twice as long

Cells = Sequence[str]


class TerminalTable:
    """Formats batches of rows. The header is repeated if a later batch needs other column widths."""

    def __init__(self, names: Cells, width: int) -> None:
        self._names = names
        self._width = width
        self._console = Console(width=width)
        self._widths: list[int] = []  # 0 for a hidden column
        self._as_records = False
        self._started = False

    def lines(self, rows: Sequence[Cells]) -> Iterator[str]:
        """Yield the lines for more rows, whose text must already be escaped.

        Rows that do not fit the current columns get a new header with new widths. If no widths fit the terminal, this
        and all later rows are printed as one block each.
        """
        if not self._as_records and not self._fits(rows):
            widths = column_widths(self._names, rows, self._width)
            if widths is None:
                self._as_records = True
            else:
                self._widths = widths
                yield from self._row(self._names, widths)
                yield from self._row(["─" * width for width in widths], widths)
        if self._as_records and not rows and not self._started:  # an empty table still shows its column names
            yield from self._wrap(GAP.join(self._names), self._width)
        for row in rows:
            yield from self._record(row) if self._as_records else self._row(row, self._widths)
            self._started = True

    def _fits(self, rows: Sequence[Cells]) -> bool:
        """Return whether column widths have been chosen and these rows fit them without splitting a word."""
        return bool(self._widths) and all(
            _least_width(text) <= width for row in rows for text, width in zip(row, self._widths, strict=True)
        )

    def _row(self, cells: Cells, widths: Sequence[int]) -> Iterator[str]:
        """Yield the lines of one row, wrapping each cell. A column of width 0 is hidden."""
        columns = [(self._wrap(text, width), width) for text, width in zip(cells, widths, strict=True) if width]
        for parts in zip_longest(*(lines for lines, _ in columns), fillvalue=""):
            yield GAP.join(set_cell_size(part, width) for part, (_, width) in zip(parts, columns, strict=True)).rstrip()

    def _record(self, row: Cells) -> Iterator[str]:
        """Yield a row as a block of names and values. The names take at most a third of the width."""
        if self._started:
            yield ""
        name_width = max(min(max(map(cell_len, self._names)), self._width // 3), 2)
        for name, text in zip(self._names, row, strict=True):
            if text:
                yield from self._row((name, text), (name_width, max(self._width - name_width - len(GAP), 2)))

    def _wrap(self, text: str, width: int) -> list[str]:
        if cell_len(text) <= width:
            return [text]
        return [line.plain.rstrip() for line in Text(text).wrap(self._console, width, overflow="fold")]


def column_widths(names: Cells, rows: Sequence[Cells], width: int) -> list[int] | None:
    """Return widths that split no word, or None if there are none. Empty columns are hidden if space is short."""
    columns = list(zip(names, *rows, strict=True))
    full = [max(map(cell_len, column)) for column in columns]
    if _total(full) <= width:
        return full
    widths = [max(map(_least_width, column)) if any(column[1:]) else 0 for column in columns]
    if not any(widths) or _total(widths) > width:
        return None
    # Columns that need the least get their full width first, which keeps dates and short phrases on one line.
    for at in sorted((at for at, each in enumerate(widths) if each), key=lambda at: full[at] - widths[at]):
        widths[at] = min(full[at], widths[at] + width - _total(widths))
    return widths


def _least_width(text: str) -> int:
    """Return the narrowest column that splits no word, and does not squeeze long text into a thin strip."""
    word = max(map(cell_len, text.split(" ")))
    return max(word, PROSE_WIDTH) if len(text) > 2 * PROSE_WIDTH else max(word, min(len(text), 1))


def _total(widths: Sequence[int]) -> int:
    """Return the table's width, with the gaps between columns. A column of width 0 is not shown."""
    return sum(each + len(GAP) for each in widths if each) - len(GAP)
