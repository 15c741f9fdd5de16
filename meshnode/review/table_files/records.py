"""The values that pass from a file's reader to the importer."""

from collections.abc import Callable
from typing import Any, Final

import msgspec

from meshnode.errors import UsageError

ROW_CELLS: Final = 16_384  # Excel's limit

Warn = Callable[[int, str], None]
"""Reports a part of the file that was left out. A repeated message is recorded once."""


class UnreadableError(UsageError):
    """The file cannot be read, or can be read in more than one way. `line` is 1-based."""

    def __init__(self, line: int, message: str) -> None:
        super().__init__(message)
        self.line = line


class FileRecord(msgspec.Struct):
    line: int  # on which it starts
    cells: list[Any]
    quoted: list[bool] | None = None  # which cells were in quotes, if any was

    def filled(self) -> list[Any]:
        return [cell for cell in self.cells if not isinstance(cell, str) or cell.strip()]


class RawRow(msgspec.Struct):
    """A row's values by column name, before conversion to the columns' types."""

    line: int
    values: dict[str, Any]
    typed: bool = False  # as in JSON, a string is meant as text


class BadRow(msgspec.Struct, frozen=True):
    line: int
    problem: str


class MarkedText(msgspec.Struct, frozen=True):
    """Text that is stored as it is, whatever the column's type."""

    text: str


class BadCell(msgspec.Struct, frozen=True):
    """A worksheet cell without a usable value."""

    problem: str


def is_blank(cell: Any) -> bool:
    return cell is None or (isinstance(cell, str) and not cell.strip())
