"""Rate-limited logging of notices."""

import logging
from collections.abc import Callable, Iterable

from meshnode.model.notice_kinds import ALERTS
from meshnode.model.site import short_text
from meshnode.store.log.notices import StoredNotice
from meshnode.util.log_events import LogEvent, log_event

EVERY_S = 60.0  # minimum interval per kind and site, because a member can cause unlimited notices
INFO_KINDS = frozenset({"joined"})  # logged as INFO instead of WARNING
SUBJECTS = 1024  # (kind, site) pairs tracked; further pairs share one rate limit

logger = logging.getLogger("meshnode.notices")


class NoticeLog:
    """Logs a node's notices. `now` is a monotonic clock in seconds."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._logged: dict[tuple[str, bytes], tuple[float, int]] = {}  # time of the last line, and the count since

    def log(self, notices: Iterable[StoredNotice]) -> None:
        """Log each notice, or count it toward the next line if its kind and site were logged recently."""
        for notice in notices:
            subject = (notice.kind, notice.site)
            if subject not in self._logged and len(self._logged) >= SUBJECTS:
                subject = ("", b"")  # further subjects share one entry, which bounds the memory
            now = self._now()
            logged_at, unlogged = self._logged.get(subject, (-EVERY_S, 0))
            unlogged += notice.count
            if now - logged_at < EVERY_S and notice.kind not in ALERTS:  # those are paced where they are recorded
                self._logged[subject] = (logged_at, unlogged)
                continue
            self._logged[subject] = (now, 0)
            log_event(
                logger,
                logging.INFO if notice.kind in INFO_KINDS else logging.WARNING,
                LogEvent.NOTICE,
                kind=notice.kind,
                peer=short_text(notice.site),
                table=notice.table,
                count=unlogged,  # since the last line
                text=notice.sample,
            )
