"""Formatting of text, times and rates for the dashboard, and parsing of the times and paths that users type.

Templates always escape markup. These functions also expose control and bidirectional characters, which could still
mislead a reader. They are pure except for the local time zone and the user's home folder.
"""

import datetime
import os
import re
from contextlib import suppress
from typing import Final
from urllib.parse import unquote

from meshnode.errors import UsageError
from meshnode.model.formatting import TIME_UNITS, pluralize, size_text, span

SHOWN: Final = 80  # characters of a value in a table or a line
_CONTROLS: Final = re.compile("[\x00-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff]")
_KEEPS: Final = frozenset("\n\t")
_HUES: Final = 12
_LATEST_MS: Final = 253_402_300_799_999  # the end of year 9999, the limit of `datetime`


def shown(value: object, most: int = SHOWN) -> str:
    """Return one truncated line, with control and bidirectional characters escaped."""
    text = str(value)
    cut = text[: most + 1]
    line = _CONTROLS.sub(_escape, cut[:most]).encode("utf-8", "backslashreplace").decode()
    return line if len(cut) <= most else f"{line}…"


def label(value: object, most: int) -> str:
    """Format like `shown`, but truncate in the middle, since similar names tend to differ at the end."""
    text = shown(value, 4 * most)
    if len(text) <= most:
        return text
    tail = most // 3
    return f"{text[: most - tail - 1]}…{text[len(text) - tail :]}"


def whole(value: object, most: int = 100_000) -> str:
    """Return text with control characters escaped, except newlines and tabs. Cut it after `most` characters."""
    text = str(value)
    escaped = "".join(c if c in _KEEPS else _CONTROLS.sub(_escape, c) for c in text[:most].replace("\r\n", "\n"))
    escaped = escaped.encode("utf-8", "backslashreplace").decode()
    return escaped if len(text) <= most else f"{escaped}…"


def short_path(path: str, most: int = 400) -> str:
    """Format a path like `shown`, with `~` for the user's home folder."""
    home = os.path.expanduser("~") + os.sep
    return shown(f"~{os.sep}{path.removeprefix(home)}" if path.startswith(home) else path, most)


def sentence(text: str) -> str:
    """Begin one of the node's messages with a capital, and end it with a full stop."""
    return f"{text[:1].upper()}{text[1:].removesuffix('.')}."


def hue(site: str) -> int:
    """Return a stable colour index for a site."""
    try:
        return int(site[:4], 16) % _HUES
    except ValueError:
        return 0


def rate(number: float) -> str:
    return f"{size_text(number)}/s"


def ago(ms: int, now_ms: int) -> str:
    """Format a relative time: `5 min ago` (rounded down) or `in 5 min` (rounded to the nearest unit)."""
    if abs(now_ms - ms) < 2000:
        return "now"
    return f"{span(now_ms - ms)} ago" if ms < now_ms else f"in {_nearest(ms - now_ms)}"


def _nearest(ms: int) -> str:
    """Format a duration, rounded to the nearest whole number of its largest unit."""
    unit_ms = next(length for _, length in TIME_UNITS if ms >= length)
    return span((2 * ms + unit_ms) // (2 * unit_ms) * unit_ms)


def left(ms: int, now_ms: int) -> str:
    """Format a countdown: `1:05`."""
    seconds = max(ms - now_ms, 0) // 1000
    return f"{seconds // 60}:{seconds % 60:02}"


def moment(ms: int) -> datetime.datetime:
    """Convert a timestamp to UTC, clamping it because peers can send any value."""
    at = min(max(ms, 0), _LATEST_MS)
    return datetime.datetime.fromtimestamp(at / 1000, datetime.UTC)


def iso(ms: int) -> str:
    """Format a timestamp as `2026-12-01T12:00:00Z`."""
    return moment(ms).strftime("%Y-%m-%dT%H:%M:%SZ")


def absolute(ms: int) -> str:
    """Format a timestamp in the local time zone, which is also the viewer's: `2026-12-01 14:00:00 UTC+2`."""
    at = moment(ms)
    try:
        at = at.astimezone()
    except OverflowError, OSError, ValueError:  # the conversion overflows near the end of year 9999
        return at.strftime("%Y-%m-%d %H:%M:%S UTC")
    return f"{at:%Y-%m-%d %H:%M:%S} {zone(at.utcoffset() or datetime.timedelta())}"


def zone(offset: datetime.timedelta) -> str:
    """Format a UTC offset: `UTC`, `UTC+2`, `UTC-3:30`."""
    minutes = round(offset.total_seconds() / 60)
    if not minutes:
        return "UTC"
    hours, rest = divmod(abs(minutes), 60)
    return f"UTC{'-' if minutes < 0 else '+'}{hours}" + (f":{rest:02}" if rest else "")


def asked(what: str, members: int, linked: int) -> str:
    """Describe a request for `what` to `members` devices. Only the `linked` (connected) ones receive it at once."""
    if not members:
        return f"There are no other devices to ask for {what}."
    later = members - linked
    whom = "it" if later == members == 1 else f"{later} of them"
    delayed = f"; {whom} will get the request after reconnecting" if later else ""
    return f"Asked {pluralize(members, 'device')} for {what}{delayed}."


def _escape(found: re.Match[str]) -> str:
    code = ord(found[0])
    return f"\\x{code:02x}" if code < 0x100 else f"\\u{code:04x}"


def exact_time(ms: int) -> str:
    """Format a local time with milliseconds, so that `parse_time` returns the same value."""
    text = absolute(ms)
    return text.replace(" UTC", f".{ms % 1000:03} UTC")


def parse_number(text: str) -> int | None:
    """Return the number that a form or URL gives in digits, or None. 18 digits always fit SQLite's integers."""
    return int(text) if re.fullmatch("[0-9]{1,18}", text) else None


def typed_path(text: str, example: str = "~/notes/notes.db") -> str:
    """Return a path or `file://` URL from a form. A relative one is refused, since the user cannot see its base."""
    # File managers put quotes around a copied path.
    bare = quoted[2] if (quoted := re.fullmatch(r"""\s*(["'])(.*)\1\s*""", text)) else text
    if url := re.fullmatch(r"\s*file://(?:localhost)?(/.*?)\s*", bare, re.IGNORECASE):
        with suppress(UnicodeDecodeError):  # it is refused below
            bare = unquote(re.sub("^/(?=[A-Za-z]:)", "", url[1]), errors="strict")  # no slash before a Windows drive
    elif not quoted and not os.path.lexists(os.path.expanduser(bare)):
        bare = bare.strip()  # copying adds spaces that the user cannot see, but a file may have one in its name
    if "\0" in bare or not os.path.isabs(path := os.path.expanduser(bare)):
        raise UsageError(f"enter a full path, such as {example}, not {shown(text)!r}")
    return path
