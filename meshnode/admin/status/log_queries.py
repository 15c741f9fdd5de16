"""Operations on retained events and notices (protocol §6)."""

from collections.abc import AsyncIterator, Sequence
from typing import Final

import msgspec

from meshnode.api.interface import ALL_EVENTS
from meshnode.api.times import checked_time
from meshnode.api.views.common import AcknowledgedView, NoticeView, parse_table, table_text
from meshnode.api.views.events import EVENTS_PER_PAGE, VERDICTS, EventPage, EventQuery, EventView
from meshnode.codec.digest import blake3_256
from meshnode.errors import NotFoundError, UsageError
from meshnode.limits import MIB, NOTICE_ROWS
from meshnode.model.event import DELETE, UPSERT
from meshnode.model.formatting import did_you_mean, quoted
from meshnode.model.membership import Membership
from meshnode.model.notice_kinds import DISK_FULL, DISK_FULL_TEXT, NOTICE_KINDS
from meshnode.model.site import site_text
from meshnode.recovery.integrity.check_log import UncheckedLogRow, check_log_row
from meshnode.runtime.row_queries import notice_view
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.site_lookup import find_site, named_sites
from meshnode.store.log import event_log, notices, removed_ranges, search
from meshnode.store.log.search import Entry, LogFilter
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableNumbers

NOTICE_PAGE = 256  # notices read at a time for one follower
PAGE_BYTES: Final = 1 * MIB  # event bytes per page; hex encoding doubles this
_VERDICT_OF: Final = dict(zip((event_log.APPLIED, event_log.HELD, event_log.UNRESOLVED), VERDICTS, strict=True))
_NO_SITE: Final = -1


class LogService:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    async def events(
        self, query: EventQuery = ALL_EVENTS, *, after: int = 0, before: int | None = None, limit: int = EVENTS_PER_PAGE
    ) -> EventPage:
        if before is not None and after:
            raise UsageError("pass either `after` or `before`, not both")
        read, start = (event_page, after) if before is None else (event_page_back, before)
        return await self._runtime.storage.read(lambda tx: read(tx, self._runtime.membership(tx), query, start, limit))

    async def notices(self, *, kind: str | None = None, everything: bool = False) -> list[NoticeView]:
        _check_kind(kind)

        def read(tx: Tx) -> list[NoticeView]:
            # Overflow entries are stored in addition to the NOTICE_ROWS limit.
            found = notices.latest(tx, 2 * NOTICE_ROWS, kind=kind, everything=everything)
            return [notice_view(each) for each in found]

        return await self._runtime.storage.read(read)

    async def follow_notices(self, *, kind: str | None = None, everything: bool = False) -> AsyncIterator[NoticeView]:
        _check_kind(kind)
        seq = told_ms = 0
        while not self._runtime.closed:
            changed = self._runtime.storage.changed.listen()
            if kind in (None, DISK_FULL) and (full_ms := self._runtime.storage.full_since_ms()) > told_ms:
                told_ms = full_ms
                yield NoticeView(kind=DISK_FULL, count=1, first_ms=full_ms, last_ms=full_ms, sample=DISK_FULL_TEXT)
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
        return AcknowledgedView(acknowledged=await self._runtime.storage.transact(lambda _, tx: _acknowledge(tx, ids)))


def _acknowledge(tx: Tx, ids: Sequence[int] | None) -> int:
    if ids is None:
        return notices.acknowledge_all(tx)
    if missing := [number for number in ids if not notices.acknowledge(tx, number)]:  # raising rolls back the others
        raise NotFoundError(f"no notice {missing[0]}: run `meshnode notices --all` to list them")
    return len(ids)


def _check_kind(kind: str | None) -> None:
    if kind is not None and kind not in NOTICE_KINDS:
        hint = did_you_mean(kind, NOTICE_KINDS) or f": choose from {', '.join(sorted(NOTICE_KINDS))}"
        raise UsageError(f"unknown notice kind {kind[:40]!r}{hint}")


def event_page(tx: Tx, membership: Membership, query: EventQuery, after: int, limit: int) -> EventPage:
    found = search.entries_after(tx, after, _log_filter(tx, membership, query), limit, PAGE_BYTES)
    page, views, before = _Page(tx, membership, query), [], after
    for entry in found.entries:
        views.append(page.view(entry, before))
        before = entry.position
    return EventPage(events=views, position=found.position, more=found.more)


def event_page_back(tx: Tx, membership: Membership, query: EventQuery, before: int, limit: int) -> EventPage:
    found = search.entries_before(tx, before, _log_filter(tx, membership, query), limit, PAGE_BYTES)
    page, views, older = _Page(tx, membership, query), [], found.position
    # Build them oldest first, because each view counts the events removed since the one before it.
    for entry in reversed(found.entries):
        views.append(page.view(entry, min(older, entry.position - 1)))
        older = entry.position
    return EventPage(events=views[::-1], position=found.position, more=found.more)


def _log_filter(tx: Tx, membership: Membership, query: EventQuery) -> LogFilter:
    states = {text: state for state, text in _VERDICT_OF.items()}
    if query.verdict is not None and query.verdict not in states:
        raise UsageError(f"unknown verdict {quoted(query.verdict)}; choose from {', '.join(states)}")
    return LogFilter(
        None if query.table is None else _table_no(tx, query.table),
        None if query.site is None else _site_no(tx, find_site(query.site, named_sites(tx, membership.members()))),
        None if query.since_ms is None else checked_time("since_ms", query.since_ms),
        None if query.until_ms is None else checked_time("until_ms", query.until_ms),
        None if query.verdict is None else states[query.verdict],
    )


def _table_no(tx: Tx, table: str) -> int:
    number = TableNumbers().named(tx, *parse_table(table)).no
    if number is None:
        raise NotFoundError(f"this device has no events for table {quoted(table)}")
    return number


def _site_no(tx: Tx, site: bytes) -> int:
    """Return a site's number in the log, or one that matches no event if it has none."""
    row = tx.execute("SELECT no FROM meshnode_sites WHERE site = ?", (site,)).fetchone()
    return _NO_SITE if row is None else int(row[0])


class _Page:
    """Builds the views of one page."""

    def __init__(self, tx: Tx, membership: Membership, query: EventQuery) -> None:
        self._tx = tx
        self._query = query
        self._key_of = membership.key_of
        self._mesh_id = meta.read_bytes(tx, meta.MESH_ID)
        self._sites = dict(tx.execute("SELECT no, site FROM meshnode_sites").fetchall())
        self._tables = {row[0]: row[1:] for row in tx.execute("SELECT no, schema, name FROM meshnode_tables")}

    def view(self, entry: Entry, before: int) -> EventView:
        """Describe one log entry. A damaged one is shown with its fault, and with blanks for what cannot be read."""
        site = self._sites.get(entry.site_no)  # a damaged entry may name an unknown site or table
        table = self._tables.get(entry.table_no)
        verify = self._query.verify
        prefix, data = search.event_at(self._tx, entry.position)  # `prefix` is the stored start of the event's id
        row = UncheckedLogRow(site, entry.hlc, prefix, table, data)
        event, fault = check_log_row(row, self._mesh_id, self._key_of if verify else lambda _site: None)
        if verify and event is not None and not fault and self._key_of(event.site) is None:
            fault = "unknown-signer: the author is not a member, so the signature cannot be verified"
        return EventView(
            position=entry.position,
            id=(blake3_256(data) if event is None else event.event_id).hex(),
            site=site_text(site) if site is not None else "",
            hlc=(entry.hlc.physical, entry.hlc.logical),
            table=table_text(*table) if table is not None else "",
            key=dict(event.key) if event is not None and event.key is not None else None,
            op="" if event is None else DELETE if event.columns is None else UPSERT,
            columns=list(event.columns or ()) if event is not None else [],
            size=len(data),
            verdict=_VERDICT_OF.get(entry.state, f"state {entry.state}"),
            removed=removed_ranges.between(self._tx, before, entry.position),
            bytes=data.hex() if self._query.bytes else msgspec.UNSET,
            fault=fault,
        )
