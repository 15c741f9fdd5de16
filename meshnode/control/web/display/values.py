"""Formatting of row values and their changes, and the encoding of row keys in URLs (protocol §5)."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import urlencode

from meshnode.api.json_values import parse_json, to_json, validate_values
from meshnode.api.views.common import ColumnView, TableView, Values
from meshnode.api.views.history import CellChange
from meshnode.codec.digest import blake3_256
from meshnode.control.web.display.texts import shown, whole
from meshnode.errors import UsageError
from meshnode.model.blobs import Attachment, LargeValue
from meshnode.model.formatting import pluralize, size_text

CUT: Final = 60  # characters of a value in a table, and half as many bytes
LINES: Final = 5  # lines of a value in a table
ADDRESS: Final = 3500  # maximum URL length
_INTEGER: Final = re.compile(r"[+-]?[0-9]{1,19}", re.ASCII)
INSIDE: Final = 4000  # characters of the expanded values of one change together


@dataclass(frozen=True, slots=True)
class DisplayValue:
    kind: str  # text, empty, number, truth, bytes, attachment, null, cleared or unmaterialized
    text: str
    large: str = ""  # the full size, if `text` is truncated
    inside: str = ""  # the expanded text
    whole: bool = True  # whether `inside`, or else `text`, is complete
    href: str = ""  # the URL that downloads an attachment


CLEARED: Final = DisplayValue("cleared", "cleared")
UNMATERIALIZED: Final = DisplayValue("unmaterialized", "never written")
EVICTED: Final = DisplayValue("unmaterialized", "no longer in the log")
_NULL: Final = DisplayValue("null", "null")
_EMPTY: Final = DisplayValue("empty", "empty text")


def display_value(value: Any, inside: int = 0, most: int = CUT) -> DisplayValue:
    """Format a value as a preview of `most` characters, which the user can expand to `inside` characters."""
    if value is None:
        return _NULL
    if isinstance(value, bytes):
        return _bytes_shown(value, inside, most)
    if isinstance(value, LargeValue):  # an event has only the hash and size of a value that does not fit it
        return DisplayValue("unmaterialized", f"a large value of {size_text(value.blob.size)}")
    if isinstance(value, str) and (attachment := Attachment.parse(value)):
        href = address("/tables/attachment", attachment=value)
        return DisplayValue(
            "attachment", shown(attachment.name or "attachment", most), size_text(attachment.size), href=href
        )
    if value == "":
        return _EMPTY
    if isinstance(value, str):
        return _text_shown(value, inside, most)
    return DisplayValue("truth" if isinstance(value, bool) else "number", shown(str(value).lower(), most))


def _text_shown(value: str, inside: int, most: int) -> DisplayValue:
    preview = "".join(value[:most].splitlines(keepends=True)[:LINES])
    if preview == value:
        return DisplayValue("text", whole(value))  # `whole` escapes control characters but keeps line breaks
    more = whole(value, inside) if inside else ""
    text = whole(preview.rstrip("\r\n"))
    return DisplayValue("text", f"{text}…", pluralize(len(value), "character"), more, len(value) <= inside)


def _bytes_shown(value: bytes, inside: int, most: int) -> DisplayValue:
    """Format bytes in hex. A byte takes two of the preview's `most` characters, and three of the dump's `inside`."""
    length = size_text(len(value)) if len(value) >= 1024 else pluralize(len(value), "byte")
    if 2 * len(value) <= most:
        return DisplayValue("bytes", value.hex(), length)
    more = "\n".join(_hex_dump(value[: inside // 3]))
    return DisplayValue("bytes", f"{value[: most // 2].hex()}…", length, more, len(value) <= inside // 3)


def _hex_dump(data: bytes) -> list[str]:
    return [data[at : at + 16].hex(" ") for at in range(0, len(data), 16)]


def cells_of(columns: Sequence[str], values: Values, cleared: Sequence[str]) -> list[DisplayValue]:
    """Format a row's cells. Columns `cleared` by a delete, and those never written, differ from null (protocol §5)."""
    cleared_names = frozenset(cleared)
    return [
        CLEARED if name in cleared_names else display_value(values[name]) if name in values else UNMATERIALIZED
        for name in columns
    ]


def key_token(key: Values) -> str:
    return to_json(key)


def key_of(token: str) -> Values:
    """Decode a row key from a URL. Raises UsageError."""
    if not token:
        raise UsageError("the URL has no `key` parameter; select the row on its table's page")
    found = parse_json(token)
    if not isinstance(found, dict):
        raise UsageError("the key in the URL must be a JSON object of the key columns")
    return validate_values(found)


def parse_typed_key(table: TableView, typed: Mapping[str, str]) -> Values:
    """Parse a key from the form fields `k0`, `k1` and so on. Raises UsageError."""
    return {column.name: _parse_key_field(typed.get(f"k{at}", ""), column) for at, column in enumerate(table.key)}


def _parse_key_field(text: str, column: ColumnView) -> int | str | bytes:
    """Convert a key value typed in a form to the column's type. Raises UsageError."""
    kind = column.type.upper()
    if "INT" in kind:
        if not _INTEGER.fullmatch(text.strip()):
            raise UsageError(f"key column {shown(column.name, 40)} must be an integer, got {shown(text, 40)!r}")
        return int(text)
    if "BLOB" in kind:
        try:
            return bytes.fromhex(text)
        except ValueError:
            raise UsageError(f"key column {shown(column.name, 40)} must be written as hex digits") from None
    return text


def address(path: str, /, **query: str) -> str:
    """Build a URL from the non-empty parameters, or return an empty string if it would be too long."""
    url = f"{path}?{urlencode({name: value for name, value in query.items() if value})}"
    return url if len(url) <= ADDRESS else ""


def element_id(*parts: str) -> str:
    """Return a stable HTML id derived from `parts`."""
    return blake3_256("\0".join(parts).encode("utf-8", "replace")).hex()[:16]


@dataclass(frozen=True, slots=True)
class DisplayChange:
    column: str
    old: DisplayValue
    new: DisplayValue


def display_changes(changes: Sequence[CellChange]) -> list[DisplayChange]:
    room = INSIDE // max(len(changes), 1)
    return [
        DisplayChange(shown(each.column, 40), display_value(each.old, room), display_value(each.new, room))
        for each in changes
    ]
