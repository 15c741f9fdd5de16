"""Converts a worksheet's cells to values. Only a number's format says whether it is a date."""

from __future__ import annotations

import datetime
import re
from collections.abc import Iterable
from typing import Any, Final, NamedTuple
from xml.etree.ElementTree import Element

from openpyxl.styles.numbers import BUILTIN_FORMATS, BUILTIN_FORMATS_MAX_SIZE
from openpyxl.utils.datetime import from_excel, from_ISO8601, to_excel
from openpyxl.utils.escape import unescape

from meshnode.features.table_files.records import BadCell

# Stand-ins for the built-in East Asian and Thai formats, which openpyxl lacks (ECMA-376 part 1, 18.8.30).
_LOCAL_FORMATS: Final = dict.fromkeys((*range(27, 37), *range(50, 59), *range(71, 82)), "y-m-d") | {79: "[h]:mm:ss"}
# Literal text, padding, colours, locales, fractions of a second, and names of the default format.
_DECORATION: Final = re.compile(r'"[^"]*"|[\\_*].|\[(?![hms]+\])[^\[\]]*\]|(?<=[s\]])\\?[.,]0+|general|standard')
_DATE_CODE: Final = re.compile(r"[dmhys]|aaa|bb|\bg*e+\b")  # the last three: weekday, Buddhist year, year of an era
_MILLISECOND: Final = datetime.timedelta(milliseconds=1)


class _Format(NamedTuple):
    is_date: bool = False  # or a time or duration
    is_duration: bool = False
    has_hours: bool = False
    digits: int = 0  # of a code with leading zeros


_GENERAL: Final = _Format()


class CellReader:
    """Reads cells, given openpyxl's workbook for the styles, and the elements of the shared strings."""

    def __init__(self, book: Any, strings: Iterable[Element]) -> None:
        self._epoch = book.epoch
        # Kept as UTF-8, because one emoji makes a `str` take four bytes for every character.
        self._strings = [_rich_text(each).encode(errors="surrogatepass") for each in strings]
        # Number formats by id. The workbook's custom formats are numbered after the built-in ones.
        codes = {**BUILTIN_FORMATS, **_LOCAL_FORMATS, **dict(enumerate(book._number_formats, BUILTIN_FORMATS_MAX_SIZE))}
        formats = {number: _parse_format(code) for number, code in codes.items()}
        self._formats = {at: formats.get(style.numFmtId, _GENERAL) for at, style in enumerate(book._cell_styles)}

    def value(self, cell: Element, name: str) -> Any:
        """Return text, a number, a boolean or a BadCell. An empty cell is empty text."""
        # `t` is the type: n(umber), s(hared string), b(oolean), d(ate), e(rror), or text.
        kind, text = cell.get("t", "n"), cell.findtext("v")
        if kind == "inlineStr" and (inline := cell.find("is")) is not None:
            return _rich_text(inline)
        if kind == "e":
            return BadCell(f"cell {name} contains the error {text!s:.40}")
        if not text:
            return ""
        if kind == "s":
            return self._strings[int(text)].decode(errors="surrogatepass")
        if kind == "b":
            return bool(int(text))
        if kind not in ("n", "d"):
            return _unescaped(text)
        format = self._formats.get(int(cell.get("s") or 0), _GENERAL)
        if kind == "n" and not format.is_date:
            number = float(text) if "." in text or "e" in text.lower() else int(text)
            # A zero-padded format such as 00000 gives text, to keep the leading zeros.
            return str(number).zfill(format.digits) if format.digits and isinstance(number, int) else number
        try:
            return _date_text(self._date(kind, text, format), format)
        except (OverflowError, ValueError):
            return BadCell(f"cell {name} is formatted as a date, but {text:.40} is not one")

    def _date(self, kind: str, text: str, format: _Format) -> Any:
        """Convert a day number (`kind` is "n") or ISO 8601 text to a date, time or duration."""
        if kind == "n":
            return from_excel(float(text), self._epoch, timedelta=format.is_duration)
        value: Any = from_ISO8601(text)
        # openpyxl cuts off after milliseconds, which would turn 12:29:59.9999998 into 12:29:59.999.
        carry = _MILLISECOND / datetime.timedelta(days=1) if re.search(r"\.\d{3}[5-9]", text) else 0
        if carry or format.is_duration:
            days = to_excel(value, self._epoch)  # type: ignore[no-untyped-call]
            return from_excel(days + carry, self._epoch, timedelta=format.is_duration)
        return value


def _parse_format(code: str) -> _Format:
    """Classify an Excel number format, such as `00000` (zero-padded), `d/m/yy` (date) or `[h]:mm` (duration)."""
    if re.fullmatch("0{2,255}", code):
        return _Format(digits=len(code))
    # Ignore literal text, colours and locales, and the sections after the one for positive numbers.
    codes = _DECORATION.sub(" ", code.lower()).partition(";")[0]
    if re.search("[0#]", codes) or not _DATE_CODE.search(codes):  # 0 and # are digit placeholders
        return _GENERAL
    return _Format(is_date=True, is_duration="[" in codes, has_hours="h" in codes)


def _date_text(value: datetime.date | datetime.time | datetime.timedelta, format: _Format) -> str:
    """Format as ISO 8601, or a duration as H:MM:SS. Midnight is left out unless the cell's format shows hours."""
    if isinstance(value, datetime.datetime):
        return value.isoformat(" ") if format.has_hours or value.time() != datetime.time() else value.date().isoformat()
    if not isinstance(value, datetime.timedelta):
        return value.isoformat()
    minutes, milliseconds = divmod(round(abs(value) / _MILLISECOND), 60_000)
    text = f"{'-' if value.days < 0 else ''}{minutes // 60}:{minutes % 60:02}:{milliseconds / 1000:06.3f}"
    return text.removesuffix(".000")


def _rich_text(element: Element) -> str:
    """Join the runs of a text, without its phonetic guides."""
    return "".join(_unescaped(run.findtext("t", "")) for run in (element, *element.findall("r")))


def _unescaped(text: str) -> str:
    """Decode the `_xHHHH_` escapes of Open XML."""
    if "_x" not in text:
        return text
    # An escape is a UTF-16 code unit, so an emoji takes two.
    return unescape(text).encode("utf-16", "surrogatepass").decode("utf-16", "surrogatepass")
