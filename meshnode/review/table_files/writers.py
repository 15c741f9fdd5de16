"""Turns rows into the text of a CSV, TSV, JSON or JSONL file."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from meshnode.api.json_values import to_json
from meshnode.api.views.common import ColumnView, RowView, TableView
from meshnode.review.table_files.cell_text import FORMULA, MARK, may_need_marks, needs_mark
from meshnode.store.tables.queries import presentable, presentable_column

DELIMITERS: Final = {"csv": ",", "tsv": "\t"}


def render_json(rows: Iterable[RowView], format: str) -> Iterator[str]:
    """Yield the text of a JSON or JSONL file, about one row at a time."""
    if format == "jsonl":
        yield from (to_json(row.flat()) + "\n" for row in rows)
    else:
        yield "["
        yield from ((",\n" if number else "\n") + to_json(row.flat()) for number, row in enumerate(rows))
        yield "\n]\n"


def render_delimited(
    table: TableView, pages: Iterable[Sequence[Sequence[Any]]], format: str, *, bom: bool
) -> Iterator[str]:
    """Yield the text of a CSV or TSV file, a page at a time. Each row has its key first, then the other columns.

    All text is quoted and nothing else, so that null differs from empty text.
    """
    delimiter, columns = DELIMITERS[format], (*table.key, *table.columns)
    names = (column.name for column in columns)
    yield "\ufeff" if bom else ""
    # MARK, an apostrophe, keeps a spreadsheet from running a column's name as a formula.
    yield delimiter.join(_quote(MARK + name if FORMULA.match(name) else name) for name in names) + "\r\n"
    in_key = [column in table.key for column in columns]
    for page in filter(None, pages):
        cells = map(_column, zip(*page, strict=True), columns, in_key, strict=False)
        yield "\r\n".join(map(delimiter.join, zip(*cells, strict=True))) + "\r\n"


def _column(values: Sequence[Any], column: ColumnView, is_key: bool) -> Iterable[str]:
    """Format a column's cells like `_cell`, all at once if they are numbers or text that needs no mark."""
    kinds = set(map(type, values))
    if kinds <= {int, float} and presentable_column(values, kinds) is values:
        return map(repr, values)
    if kinds == {str} and not may_need_marks(values, column, is_key=is_key):
        return map(_quote, values) if '"' in "".join(values) else [f'"{text}"' for text in values]
    return [_cell(value, column, is_key) for value in values]


def _cell(value: Any, column: ColumnView, is_key: bool) -> str:
    """Format a CSV or TSV cell. Text that a spreadsheet would run or `import` would misread gets an apostrophe."""
    if type(value) is float:
        value = presentable(value)  # an infinity becomes text
    if isinstance(value, str):
        return _quote(MARK + value if needs_mark(value, column, is_key=is_key) else value)
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"  # bare hex digits could pass for a number, and an empty blob for null
    return "" if value is None else repr(value)


def _quote(text: str) -> str:
    return '"' + text.replace('"', '""') + '"'
