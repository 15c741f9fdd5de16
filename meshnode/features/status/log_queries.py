"""Operations on retained events and notices (profile §6)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import TYPE_CHECKING

from meshnode.api.interface import ALL_EVENTS
from meshnode.api.views.common import AcknowledgedView, NoticeView
from meshnode.api.views.events import EVENTS_PER_PAGE, EventPage, EventQuery
from meshnode.errors import NotFoundError, UsageError
from meshnode.features.status.event_pages import event_page, event_page_back
from meshnode.limits import NOTICE_ROWS
from meshnode.model.formatting import did_you_mean
from meshnode.model.notice_kinds import NOTICE_KINDS
from meshnode.runtime.row_queries import notice_view
from meshnode.runtime.runtime import Runtime
from meshnode.store.log import notices
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:  # read-only commands do not load the engine
    from meshnode.runtime.engine import Engine

NOTICE_PAGE = 256  # notices read at a time for one follower


class LogService:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    async def events(
        self, query: EventQuery = ALL_EVENTS, *, after: int = 0, before: int | None = None, limit: int = EVENTS_PER_PAGE
    ) -> EventPage:
        """Return a page of the events after the log position `after` or, to page backward, before `before`."""
        if before is not None:
            if after:
                raise UsageError("pass either `after` or `before`, not both")
            return await self._runtime.storage.read(
                lambda tx: event_page_back(tx, self._runtime.membership(tx), query, before, limit)
            )
        return await self._runtime.storage.read(
            lambda tx: event_page(tx, self._runtime.membership(tx), query, after, limit)
        )

    async def notices(self, *, kind: str | None = None, everything: bool = False) -> list[NoticeView]:
        _check_kind(kind)

        def read(tx: Tx) -> list[NoticeView]:
            # Overflow entries are stored in addition to the NOTICE_ROWS limit.
            found = notices.latest(tx, 2 * NOTICE_ROWS, kind=kind, everything=everything)
            return [notice_view(each) for each in found]

        return await self._runtime.storage.read(read)

    async def follow_notices(self, *, kind: str | None = None, everything: bool = False) -> AsyncIterator[NoticeView]:
        _check_kind(kind)
        seq = 0
        while not self._runtime.closed:
            changed = self._runtime.storage.changed.listen()
            page = await self._runtime.storage.read(
                lambda tx, at=seq: notices.recorded_after(  # type: ignore[misc]
                    tx, at, NOTICE_PAGE, kind=kind, everything=everything
                )
            )
            for notice in page:
                seq = notice.seq
                yield notice_view(notice)
            if not page:
                await self._runtime.storage.changed.wait(changed, self._runtime.poll_s)

    async def acknowledge(self, ids: Sequence[int] | None = None) -> AcknowledgedView:
        return AcknowledgedView(
            acknowledged=await self._runtime.storage.write(lambda engine: _acknowledge(engine, ids))
        )


def _acknowledge(engine: Engine, ids: Sequence[int] | None) -> int:
    """Acknowledge the notices with these ids, or all notices if `ids` is None. Return how many."""
    with engine.context.transaction() as tx:
        if ids is None:
            return notices.acknowledge_all(tx)
        missing = [number for number in ids if not notices.acknowledge(tx, number)]
        if missing:  # raising rolls back the others
            raise NotFoundError(f"no notice {missing[0]}: run `meshnode notices --all` to list them")
        return len(ids)


def _check_kind(kind: str | None) -> None:
    if kind is not None and kind not in NOTICE_KINDS:
        hint = did_you_mean(kind, NOTICE_KINDS) or f": choose from {', '.join(sorted(NOTICE_KINDS))}"
        raise UsageError(f"unknown notice kind {kind[:40]!r}{hint}")
