"""Rate-limit the endpoint's notices (protocol §6.3, §7)."""

import logging
from collections.abc import Callable

import msgspec

from meshnode.limits import NOTICE_SUBJECTS
from meshnode.net.transport.config import OnNotice
from meshnode.util.log_events import LogEvent, log_event

_OTHERS = "others"

logger = logging.getLogger("meshnode.net")


class _LastPost(msgspec.Struct):
    last: float
    suppressed: int = 0


class NoticeThrottle:
    """Forwards one notice per kind and subject in each interval, and adds the suppressed count to the next one."""

    def __init__(self, on_notice: OnNotice, now: Callable[[], float], interval_s: float) -> None:
        self._on_notice = on_notice
        self._now = now
        self._interval_s = interval_s
        self._last_posts: dict[tuple[str, bytes | str], _LastPost] = {}

    def post(self, kind: str, subject: bytes | str, text: str) -> None:
        """Post a notice. `subject` is the site if it is authenticated, otherwise the source host."""
        now = self._now()
        key: tuple[str, bytes | str] = (kind, subject)
        previous = self._last_posts.get(key)
        if previous is None and len(self._last_posts) >= NOTICE_SUBJECTS:
            self._drop_expired(now)
            if len(self._last_posts) >= NOTICE_SUBJECTS:
                key = (kind, _OTHERS)  # further subjects share one entry, which bounds the memory
                previous = self._last_posts.get(key)
        if previous is not None and now - previous.last < self._interval_s:
            previous.suppressed += 1
            return
        repeats = f" (and {previous.suppressed} more like it)" if previous is not None and previous.suppressed else ""
        self._last_posts[key] = _LastPost(now)
        try:
            self._on_notice(kind, subject if isinstance(subject, bytes) else None, text + repeats)
        except Exception:
            log_event(logger, logging.ERROR, LogEvent.FAULT, trace=True, work=f"posting the notice {kind}")

    def _drop_expired(self, now: float) -> None:
        for key in [key for key, previous in self._last_posts.items() if now - previous.last >= self._interval_s]:
            del self._last_posts[key]
