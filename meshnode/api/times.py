"""Parse the times that users type, and format a time for a sentence."""

from __future__ import annotations

import re
import time
from datetime import UTC, datetime, timedelta
from typing import Final

from meshnode.errors import UsageError
from meshnode.model.formatting import quoted, time_text

TIME_FORMS: Final = (
    "yesterday, 'monday 17:00' (local time), '10 minutes ago', 2026-11-30, 2026-11-30T17:00 (UTC unless an offset is "
    "given), or milliseconds since 1970"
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
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def parse_time(text: str, now_ms: int | None = None) -> int:
    """Return a time in one of `TIME_FORMS`, or "now", as milliseconds since 1970. Raises UsageError."""
    value = _milliseconds(text.strip(), time.time_ns() // 1_000_000 if now_ms is None else now_ms)
    if value is None:
        raise UsageError(f"invalid time {quoted(text)}: use {TIME_FORMS}")
    if not 0 <= value < 2**63:
        raise UsageError(f"time {quoted(text)} is out of range: it must be from 1970 onward and below 2^63 ms")
    return value


def _milliseconds(text: str, now_ms: int) -> int | None:
    """Parse one of the forms that `parse_time` accepts, or return None."""
    words = " ".join(text.lower().split())
    if words == "now":
        return now_ms
    if (ago := _AGO.fullmatch("a week ago" if words == "last week" else words)) and ago[2] in _UNIT_MS:
        return now_ms - round(float(ago[1] or 1) * _UNIT_MS[ago[2]])
    try:
        if (named := _DAY_AND_TIME.fullmatch(words)) and any(named.groups()):
            now = datetime.fromtimestamp(now_ms / 1000)  # noqa: DTZ006  # another day may have another offset
            return round(_local_moment(named, now).timestamp() * 1000)
        if text.isascii() and text.isdigit() and len(text) > 8:  # eight digits are a date, such as 20261201
            return int(text)
        moment = datetime.fromisoformat(text)
    except ValueError:
        return None
    return ((moment if moment.tzinfo else moment.replace(tzinfo=UTC)) - _EPOCH) // timedelta(milliseconds=1)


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
    try:
        at = (_EPOCH + timedelta(milliseconds=ms)).astimezone()
    except (OverflowError, OSError, ValueError):  # a peer can send any value
        return time_text(ms)
    return f"{at:%H:%M %Z} on {at.day} {at:%b %Y}"
