"""Format keys, clocks and numbers consistently for messages, notices and tables."""

import difflib
import json
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from meshnode.model.tokens import is_internal

_FIRST_MS: Final = -62_135_596_800_000  # start of the year 1
_LAST_MS: Final = 253_402_300_799_999  # end of the year 9999
_MONTHS: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
KEY_CHARACTERS: Final = 100  # keys and names are untrusted, so messages truncate them
TIME_UNITS: Final = (("day", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1_000), ("ms", 1))
_SEQUENCE_PARTS: Final = (
    "\U0001f3f4[\U000e0030-\U000e007a]{3,6}\U000e007f"  # a region's flag, spelled in tag characters
    "|[\U0001f000-\U0001faff]"  # emoji, including those that are newer than this Python
    "|(?<=[^\x00-\x7f])[\u200c\u200d]"  # joiners, which Persian and Indic scripts need too
)


def is_printable_name(name: str) -> bool:
    """Return whether a device name has no control or invisible characters, other than those of emoji sequences."""
    return name.isprintable() or re.sub(_SEQUENCE_PARTS, "", name).isprintable()


def as_code(names: Iterable[str]) -> str:
    """List names in backquotes, as messages write those of settings."""
    return ", ".join(f"`{name}`" for name in names)


def value_text(value: Any) -> str:
    """Format a key value: text as a JSON string, bytes as an SQL literal."""
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    return json.dumps(value, ensure_ascii=False) if isinstance(value, str) else str(value)


def key_text(key: Any) -> str:
    """Format a row key as `id="n1"`, without the protocol's internal columns. A non-mapping is a single value."""
    if not isinstance(key, Mapping):
        return value_text(key)[:KEY_CHARACTERS]
    shown = (f"{name}={value_text(value)}" for name, value in key.items() if not is_internal(str(name)))
    return ", ".join(shown)[:KEY_CHARACTERS]


def quoted(named: object) -> str:
    """Quote a user-supplied name, truncated to KEY_CHARACTERS."""
    text = repr(named[: KEY_CHARACTERS + 1] if isinstance(named, str) else named)
    return text if len(text) <= KEY_CHARACTERS + 2 else f"{text[:KEY_CHARACTERS]}…"  # 2 for the quotes


def first_names(names: list[str], most: int = 5) -> str:
    """Join names as `a, b and c`, or as `a, b and 3 more` if there are more than `most`."""
    *first, last = (names or [""]) if len(names) <= most else [*names[:most], f"{len(names) - most} more"]
    return f"{', '.join(first)} and {last}" if first else last


def clock_text(clock: tuple[int, int]) -> str:
    """Format an HLC as its time, followed by its logical counter unless that is zero."""
    physical, logical = clock
    return f"{time_text(physical)}/{logical}" if logical else time_text(physical)


def time_text(ms: int) -> str:
    """Format a time as ISO 8601, or as a plain number outside the years 1 to 9999."""
    if not _FIRST_MS <= ms <= _LAST_MS:
        return str(ms)
    days, rest = divmod(ms, 86_400_000)
    year, month, day = _civil_from_days(days)
    hour, minute, second = rest // 3_600_000, rest // 60_000 % 60, rest // 1_000 % 60
    return f"{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{rest % 1000:03}Z"


def _civil_from_days(days: int) -> tuple[int, int, int]:
    """Convert days since 1970 to a year, month and day. This package may not import `datetime`, which has a clock.

    This is Howard Hinnant's algorithm. Its years start on 1 March, so that a leap day comes last.
    """
    era, day_of_era = divmod(days + 719_468, 146_097)  # 400-year eras since the year 0
    year_of_era = (day_of_era - day_of_era // 1_460 + day_of_era // 36_524 - day_of_era // 146_096) // 365
    day_of_year = day_of_era - (365 * year_of_era + year_of_era // 4 - year_of_era // 100)
    months_since_march = (5 * day_of_year + 2) // 153  # every five months have 153 days
    day = day_of_year - (153 * months_since_march + 2) // 5 + 1
    month = (months_since_march + 2) % 12 + 1
    return 400 * era + year_of_era + (month <= 2), month, day


def date_text(ms: int, now_ms: int) -> str:
    """Format a time for a sentence: `1 May 14:05 UTC`, or `1 May 2031 14:05 UTC` outside the current year."""
    if not _FIRST_MS <= ms <= _LAST_MS:
        return "an out-of-range date"
    date, time = time_text(ms).split("T")
    year, month, day = date.split("-")
    shown_year = "" if time_text(now_ms).startswith(f"{year}-") else f" {year}"
    return f"{int(day)} {_MONTHS[int(month) - 1]}{shown_year} {time[:5]} UTC"


def span(ms: float) -> str:
    """Format a duration in the largest unit that fits: `5 min`."""
    for unit, length in TIME_UNITS:
        if (count := int(ms // length)) > 0:
            return f"{count} {'days' if unit == 'day' and count > 1 else unit}"
    return "0 s"


def pluralize(number: int, noun: str) -> str:
    """Format a count with its noun: `1 row`, `2 rows`."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def size_text(number: float) -> str:
    """Format a byte count: `12 KiB`, `1.5 GiB`."""
    units = ["B", "KiB", "MiB", "GiB", "TiB"]
    while number >= 1024 and len(units) > 1:
        number, units = number / 1024, units[1:]
    return f"{number:.{0 if units[0] == 'B' or number >= 10 else 1}f} {units[0]}"


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """Return `, did you mean …?` with the closest known name, or "" if none is close."""
    names = {each.casefold(): each for each in known}
    near = difflib.get_close_matches(name.casefold(), names, n=1)
    return f", did you mean {names[near[0]]!r}?" if near else ""


def transport_text(transport: str | None) -> str:
    """Return a peer's `transport` for display: LAN, direct or relayed, or an empty string if it is not connected."""
    return "LAN" if transport == "lan" else transport or ""
