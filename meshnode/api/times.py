"""Parse and format the times that users type and read. One without a zone is in this device's time zone."""

import re
import time
from datetime import UTC, datetime, timedelta
from typing import Final

from meshnode.errors import UsageError
from meshnode.limits import SKEW_MS
from meshnode.model.formatting import quoted, time_text

TIME_FORMS: Final = (
    "yesterday, 'monday 17:00', '10 minutes ago', 2026-11-30, 2026-11-30T17:00 (local time unless a zone is given), "
    "or milliseconds since 1970"
)

_UNIT_MS: Final = {
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1000),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60_000),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3_600_000),
    **dict.fromkeys(("d", "day", "days"), 86_400_000),
    **dict.fromkeys(("w", "week", "weeks"), 604_800_000),
}
_AGO: Final = re.compile(r"(?:([0-9]{1,15}(?:\.[0-9]{1,9})?) *|an? +)([a-z]+) +ago")
_WEEKDAYS: Final = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_DAY_AND_TIME: Final = re.compile(
    rf"(?:(?:last )?(?P<weekday>{'|'.join(_WEEKDAYS)})|(?P<day>today|yesterday))?,? ?"
    r"(?:(?:at )?(?P<hour>[0-9]{1,2})(?=:| ?[ap]m)(?::(?P<minute>[0-9]{2}))? ?(?P<half>[ap]m)?)?"
)
# Narrower than `fromisoformat`, which takes any separator, and so would read 2026-11-30+01:00 as one in the morning.
_ISO: Final = re.compile(
    r"[0-9]{4}-?[0-9]{2}-?[0-9]{2}"
    r"(?P<time>[t ][0-9]{2}(?::?[0-9]{2}(?::?[0-9]{2}(?:[.,][0-9]+)?)?)?(?: ?(?:z|[+-][0-9]{2}(?::?[0-9]{2})?))?)?"
)
_ZONE_NAME: Final = re.compile(r" utc(?:([+-])([0-9]{1,2})(?::([0-9]{2}))?)?$")
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_YEAR_2000_MS: Final = 946_684_800_000
_LAST_MS: Final = 253_402_300_799_999  # the end of the year 9999
_LIKE_SECONDS: Final = range(10**8, 10**11)  # as milliseconds, these are before March 1973


class _UnclearTimeError(Exception):
    """A well-formed time that names no single moment. Its text continues a sentence about that time."""


def parse_time(text: str, now_ms: int | None = None, *, may_be_future: bool = False) -> int:
    """Return a time in one of `TIME_FORMS`, or "now", as milliseconds since 1970. Raises UsageError."""
    now_ms = time.time_ns() // 1_000_000 if now_ms is None else now_ms
    try:
        value = _milliseconds(" ".join(text.lower().split()), now_ms)
    except _UnclearTimeError as error:
        raise UsageError(f"time {quoted(text)} {error}") from None
    except ValueError, OverflowError, OSError:
        raise UsageError(f"invalid time {quoted(text)}: use {TIME_FORMS}") from None
    if not 0 <= value <= _LAST_MS:
        raise UsageError(f"time {quoted(text)} is out of range: it must be in the years 1970 to 9999")
    if value > now_ms + SKEW_MS and not may_be_future:  # another device's change can be dated that far ahead
        raise UsageError(f"time {quoted(text)} is in the future: it is now {local_text(now_ms)}")
    return value


def checked_time(name: str, value: int | None) -> int:
    """Return an argument that is a time in milliseconds. Raises UsageError, also for one in another unit."""
    if type(value) is not int or not 0 <= value <= _LAST_MS:
        raise UsageError(f"`{name}` must be a whole number of milliseconds since 1970, not {value!r}")
    if value in _LIKE_SECONDS:
        raise UsageError(f"`{name}` must be in milliseconds since 1970, and {value} seems to be in seconds")
    return value


def _milliseconds(words: str, now_ms: int) -> int:
    """Parse one of the forms that `parse_time` accepts. Raises ValueError."""
    if words == "now":
        return now_ms
    if (ago := _AGO.fullmatch("a week ago" if words == "last week" else words)) and ago[2] in _UNIT_MS:
        return now_ms - round(float(ago[1] or 1) * _UNIT_MS[ago[2]])
    if (named := _DAY_AND_TIME.fullmatch(words)) and any(named.groups()):
        now = datetime.fromtimestamp(now_ms / 1000)  # noqa: DTZ006  # another day may have another offset
        is_day = named["day"] == "today" and named["hour"] is None
        return _since_1970(_local_moment(named, now), is_day=is_day)
    if iso := _ISO.fullmatch(_ZONE_NAME.sub(_iso_offset, words)):
        return _since_1970(datetime.fromisoformat(iso[0].upper()), is_day=iso["time"] is None)
    if not (words.isascii() and words.isdigit()):
        raise ValueError(words)
    if int(words) < _YEAR_2000_MS:  # a year, seconds, or a date and time without separators
        raise _UnclearTimeError("is too small to be milliseconds since 1970: give a date, such as 2026-11-30T17:00")
    return int(words)


def _iso_offset(zone: re.Match[str]) -> str:
    """Turn a zone as the dashboard shows it, such as ` UTC+2`, into `+02:00`."""
    return f"{zone[1] or '+'}{int(zone[2] or 0):02}:{zone[3] or '00'}"


def _since_1970(moment: datetime, *, is_day: bool) -> int:
    """Return the milliseconds of a moment, which is local unless it has a zone. A day begins at its first moment."""
    if moment.tzinfo:
        return (moment - _EPOCH) // timedelta(milliseconds=1)
    first, second = (round(moment.replace(fold=fold, microsecond=0).timestamp()) * 1000 for fold in (0, 1))
    if first > second and not is_day:
        raise _UnclearTimeError("does not exist here, because the clocks went forward")
    if first < second and not is_day:
        both = f"{local_iso(first, 'seconds')} or {local_iso(second, 'seconds')}"
        raise _UnclearTimeError(f"occurs twice here, because the clocks went back: use {both}")
    return first + moment.microsecond // 1000


def _local_moment(named: re.Match[str], now: datetime) -> datetime:
    """Return the moment that a day and a time of day name. Raises ValueError.

    Without a time, "today" is its midnight, and an earlier day has the present time. A weekday is never today.
    """
    days = (now.weekday() - _WEEKDAYS.index(named["weekday"])) % 7 or 7 if named["weekday"] else 0
    day = now - timedelta(days=1 if named["day"] == "yesterday" else days)
    if named["hour"] is None and named["day"] != "today":
        return day
    hour = int(named["hour"] or 0)
    if named["half"]:
        if not 1 <= hour <= 12:
            raise ValueError(hour)
        hour = hour % 12 + (12 if named["half"] == "pm" else 0)
    return day.replace(hour=hour, minute=int(named["minute"] or 0), second=0, microsecond=0)


def local_text(ms: int) -> str:
    """Format a time in this device's time zone: `14:05 CEST on 1 May 2031`."""
    at = _in_local_zone(ms)
    return f"{at:%H:%M %Z} on {at.day} {at:%b %Y}" if at else time_text(ms)


def local_iso(ms: int, precision: str = "milliseconds") -> str:
    """Format a local time as ISO 8601. It means the same to `parse_time` if the user leaves out its offset."""
    at = _in_local_zone(ms)
    return at.isoformat(timespec=precision).replace("+00:00", "Z") if at else time_text(ms)


def _in_local_zone(ms: int) -> datetime | None:
    try:
        return (_EPOCH + timedelta(milliseconds=ms)).astimezone()
    except OverflowError, OSError, ValueError:  # a peer can send any value
        return None
