"""Turns rows into the text of a CSV, TSV, JSON or JSONL file."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from meshnode.api.json_values import to_json
from meshnode.api.views.common import ColumnView, RowView, TableView
from meshnode.errors import UsageError
from meshnode.features.table_files.formats import EXPORT_FORMATS
from meshnode.features.table_files.text_marks import FORMULA, MARK, needs_mark

DELIMITERS: Final = {"csv": ",", "tsv": "\t"}


def check_format(format: str) -> None:
    """Raise UsageError unless a table can be exported in this format."""
    if format not in EXPORT_FORMATS:
        raise UsageError(f"cannot export as {format!r}: choose one of {', '.join(EXPORT_FORMATS)}")


def render(table: TableView, rows: Iterable[RowView], format: str, *, bom: bool) -> Iterator[str]:
    """Yield the text of a file, about one row at a time."""
    if format in DELIMITERS:
        yield "\ufeff" if bom else ""
        yield from _delimited(table, rows, DELIMITERS[format])
    elif format == "jsonl":
        yield from (to_json(row.flat()) + "\n" for row in rows)
    else:
        yield "["
        yield from ((",\n" if number else "\n") + to_json(row.flat()) for number, row in enumerate(rows))
        yield "\n]\n"


def _delimited(table: TableView, rows: Iterable[RowView], delimiter: str) -> Iterator[str]:
    """Quote all text and nothing else, so that null differs from empty text. Python 3.11's `csv` cannot do this."""
    names = (column.name for column in (*table.key, *table.columns))
    yield delimiter.join(_quote(MARK + name if FORMULA.match(name) else name) for name in names) + "\r\n"
    for row in rows:
        cells = [_cell(row.key[column.name], column, is_key=True) for column in table.key]
        cells += [_cell(row.columns.get(column.name), column, is_key=False) for column in table.columns]
        yield delimiter.join(cells) + "\r\n"


def _cell(value: Any, column: ColumnView, *, is_key: bool) -> str:
    if isinstance(value, str):
        return _quote(MARK + value if needs_mark(value, column, is_key=is_key) else value)
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"  # bare hex digits could pass for a number, and an empty blob for null
    return "" if value is None else repr(value)


def _quote(text: str) -> str:
    return '"' + text.replace('"', '""') + '"'
