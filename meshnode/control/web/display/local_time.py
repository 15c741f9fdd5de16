"""Times in the forms of the dashboard, which shows all times in the local time zone."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import datetime
from typing import Final

from meshnode.api.times import parse_time
from meshnode.control.web.display.texts import absolute

_ZONE: Final = re.compile(r" UTC(?:([+-])([0-9]{1,2})(?::([0-9]{2}))?)?$")  # as `texts.zone` writes it


def exact_time(ms: int) -> str:
    """Format a local time with milliseconds, so that `parse_local_time` returns the same value."""
    text = absolute(ms)
    return text.replace(" UTC", f".{ms % 1000:03} UTC")


def parse_local_time(text: str, now_ms: int) -> int:
    """Parse like `parse_time`, but read a time without an offset as local, and accept a time copied from a page."""
    text = _ZONE.sub(lambda zone: f"{zone[1] or '+'}{int(zone[2] or 0):02}:{zone[3] or '00'}", text.strip())
    if "-" in text:  # digits alone can be milliseconds
        with suppress(ValueError, OverflowError, OSError):  # `parse_time` reads or reports anything else
            text = datetime.fromisoformat(text).astimezone().isoformat()
    return parse_time(text, now_ms)
