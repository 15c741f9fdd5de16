"""Parse the times that users type."""

from __future__ import annotations

import re
import time
from datetime import UTC, datetime, timedelta
from typing import Final

from meshnode.errors import UsageError
from meshnode.model.formatting import quoted

TIME_FORMS: Final = (
    "2026-11-30, 2026-11-30T17:00 (UTC unless an offset is given), '10 minutes ago', or milliseconds since 1970"
)

_UNIT_MS: Final = {
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1000),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60_000),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3_600_000),
    **dict.fromkeys(("d", "day", "days"), 86_400_000),
    **dict.fromkeys(("w", "week", "weeks"), 604_800_000),
}
_AGO: Final = re.compile(r"(?:([0-9]{1,15}(?:\.[0-9]{1,9})?) *|an? +)([a-z]+) +ago")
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
    """Parse "now", "2 days ago", "an hour ago", Unix milliseconds or an ISO time (default UTC), or return None."""
    if text.lower() == "now":
        return now_ms
    if (ago := _AGO.fullmatch(text.lower())) and ago[2] in _UNIT_MS:
        return now_ms - round(float(ago[1] or 1) * _UNIT_MS[ago[2]])
    try:
        if text.isascii() and text.isdigit() and len(text) > 8:  # eight digits are a date, such as 20261201
            return int(text)
        moment = datetime.fromisoformat(text)
    except ValueError:
        return None
    return ((moment if moment.tzinfo else moment.replace(tzinfo=UTC)) - _EPOCH) // timedelta(milliseconds=1)
