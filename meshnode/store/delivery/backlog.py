"""Measure replication lag in both directions, for `peers`, `status` and `wait`.

The queries are read-only and work on any connection. No cursor depends on their results.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.policy import TableClass
from meshnode.model.schema_records import PSEUDO_SCHEMA
from meshnode.store.delivery import policies
from meshnode.store.delivery.inbound import read_inbound
from meshnode.store.delivery.outbound_stream import (
    EVENTS_RESENT,
    RECORDS_RESENT,
    Outbound,
    Stream,
    read_outbound,
    read_staged,
)
from meshnode.store.delivery.resend_queue import EVENT, RECORD
from meshnode.store.delivery.schema_filter import SchemaFilter
from meshnode.store.log import event_counts, schema_records
from meshnode.store.sqlite.database import Queryable
from meshnode.store.sqlite.u64 import from_sql, to_sql
from meshnode.wire.stream_state import BUNDLE_PATH, PATH, GroupName

Allows = Callable[[str, str], bool]
"""Returns whether the peer's scope and this node's policy allow sending a (schema, table)."""

_REACHED_SCAN_ROWS = 8_192  # events scanned for one at or above a peer's watermark; normally the first matches
_OLDEST_SCAN_ROWS = 8_192  # log rows scanned for the oldest unacknowledged event


class Backlog(msgspec.Struct, frozen=True):
    """What this node and one peer have yet to deliver to each other."""

    events_behind: int = 0  # unacknowledged events that the peer should receive, including resends
    waiting: int = 0  # further events whose offer is deferred because the peer is connected to their authors
    records_behind: int = 0
    staged: int = 0  # frames in flight
    reoffers: int = 0  # events and records that the peer rejected or asked for
    unanswered: int = 0  # requests of the peer that are not marked answered
    backfills: int = 0  # backfills that are not fully queued yet
    requests: int = 0  # requests of ours that the peer has not answered

    @property
    def settled(self) -> bool:
        """Whether the peer has acknowledged everything that it should receive."""
        return not (
            self.events_behind
            or self.waiting
            or self.records_behind
            or self.staged
            or self.unanswered
            or self.backfills
        )


def backlog(
    reads: Queryable, peer: bytes, path: str, allows: Allows, now_ms: int = 0, linked: Collection[bytes] = ()
) -> Backlog:
    """Return the backlog with `peer` under the current policy. `linked` lists the sites connected to the peer.

    Raises CorruptStateError if the peer's delivery state is unreadable.
    """
    stream = find_stream(reads, peer, path)
    outbound = read_outbound(reads, stream)
    staged = read_staged(reads, stream, outbound) if outbound else []
    read_inbound(reads, stream)  # raises if it is unreadable
    # Resent items lie behind the cursors and have left the resend queue, so they are counted separately.
    resent = {
        kind: sum(len(each.items.positions) for each in staged if each.items.kind == kind) for kind in _RESENT_KINDS
    }
    acknowledged = _with_bundle_acks(reads, stream, outbound or Outbound(b""))
    behind, waiting = count_undelivered(reads, stream, acknowledged, allows, now_ms, linked)
    queued_events, queued_records = (_count(reads, stream, "meshnode_reoffers", f"kind = {kind}") for kind in _KINDS)
    return Backlog(
        events_behind=behind + queued_events + resent[EVENTS_RESENT],
        waiting=waiting,
        records_behind=records_after(reads, stream, acknowledged.record_cursor, allows)
        + queued_records
        + resent[RECORDS_RESENT],
        staged=len(staged),
        reoffers=queued_events + queued_records,
        unanswered=_count(reads, stream, "meshnode_answers"),
        backfills=_count(reads, stream, "meshnode_backfills"),
        requests=reads.execute("SELECT count(*) FROM meshnode_requests WHERE site_no = ?", (stream.no,)).fetchone()[0],
    )


def acknowledged(reads: Queryable, peer: bytes) -> tuple[Stream, Outbound]:
    """Return the stream to a peer, and the furthest cursors that it has acknowledged on any path."""
    stream = find_stream(reads, peer, PATH)
    return stream, _with_bundle_acks(reads, stream, read_outbound(reads, stream) or Outbound(b""))


def count_unacknowledged(
    reads: Queryable, peer: bytes, allows: Allows, now_ms: int, after: tuple[int, int] = (0, 0)
) -> int:
    """Count the events and records, after a cursor for each, that a peer should get and has not acknowledged."""
    stream, at = acknowledged(reads, peer)
    at = _raise_cursors(at, *after)
    due, deferred = count_undelivered(reads, stream, at, allows, now_ms)
    return due + deferred + records_after(reads, stream, at.record_cursor, allows)


def lacks_own_events(reads: Queryable, peer: bytes) -> bool:
    """Return whether a peer has yet to acknowledge an event that this node wrote, or one that must be resent."""
    stream, at = acknowledged(reads, peer)
    own = event_counts.parts_after(reads, at.cursors.own, own_number(reads) or _NO_SITE, of_author=True)
    return any(group.events for group in own) or _count(reads, stream, "meshnode_reoffers", f"kind = {EVENT}") > 0


def find_stream(reads: Queryable, peer: bytes, path: str) -> Stream:
    """Identify the stream to a peer without writing. That of an unknown peer matches no stored row."""
    row = reads.execute("SELECT no FROM meshnode_sites WHERE site = ?", (peer,)).fetchone()
    return Stream(peer, row[0] if row else _NO_SITE, path)


def groups_ahead(reads: Queryable, reported: Mapping[GroupName, Hlc], allows: Allows) -> int:
    """Count the groups in which this node lacks events, according to the watermarks that a peer `reported`.

    Only the tables that `allows` accepts count, since this node does not expect the full history of the others.
    """
    return sum(
        1
        for (site, schema, table), hlc in reported.items()
        if allows(schema, table) and not _has_reached(reads, site, schema, table, hlc)
    )


def groups_rejected(reads: Queryable, site: bytes) -> int:
    """Count the site's groups that are still missing rejected events."""
    row = reads.execute(
        "SELECT count(*) FROM meshnode_watermarks AS w JOIN meshnode_sites AS s ON s.no = w.site_no"
        " WHERE s.site = ? AND (w.rejected_low IS NOT NULL OR w.rejected_high IS NOT NULL)",
        (site,),
    ).fetchone()
    return int(row[0])


def sites_ahead(reads: Queryable, newest: Mapping[bytes, Hlc]) -> list[bytes]:
    """Return the sites of which a peer has newer events. `newest` has its highest clock per site, from its hello."""
    return [site for site, hlc in newest.items() if hlc > _newest(reads, site)]


_KINDS = (EVENT, RECORD)
_RESENT_KINDS = (EVENTS_RESENT, RECORDS_RESENT)
_NO_SITE: Final = -1  # matches no site number


def _with_bundle_acks(reads: Queryable, stream: Stream, at: Outbound) -> Outbound:
    """Return the furthest cursors that the peer has acknowledged, by connection or by bundle."""
    bundle = read_outbound(reads, replace(stream, path=BUNDLE_PATH))
    return at if bundle is None else _raise_cursors(at, bundle.cursor, bundle.record_cursor)


def _raise_cursors(at: Outbound, cursor: int, record_cursor: int) -> Outbound:
    """Return `at` with its event cursors raised to at least `cursor`, and its record cursor to `record_cursor`."""
    return replace(
        at,
        cursor=max(at.cursor, cursor),
        record_cursor=max(at.record_cursor, record_cursor),
        offer_cursor=max(at.offer_cursor, cursor),
    )


def count_undelivered(
    reads: Queryable, stream: Stream, at: Outbound, allows: Allows, now_ms: int, linked: Collection[bytes] = ()
) -> tuple[int, int]:
    """Count the events beyond the cursors of `at` that the peer should get.

    Returns those that are due, and those whose offer is deferred because their authors are among `linked`, the sites
    connected to the peer. Of a table of class `raw`, only events within the policy's age limit count.
    """
    policy = policies.read(reads)
    own_no = own_number(reads) or _NO_SITE
    oldest_raw = policy.oldest_ms(TableClass.RAW, now_ms) if policy.replicate_raw_ingress else 0
    behind = waiting = 0
    # Own and relayed events have separate cursors.
    for after, of_own in ((at.cursors.own, True), (at.cursors.others, False)):
        for group in event_counts.parts_after(reads, after, own_no, of_author=of_own):
            description = reads.execute(
                "SELECT t.schema, t.name, t.class, s.site FROM meshnode_tables AS t, meshnode_sites AS s"
                " WHERE t.no = ? AND s.no = ?",
                (group.table_no, group.site_no),
            ).fetchone()
            if description is None:
                continue
            schema, table, class_name, author = description
            table_class = TableClass(class_name)
            # A peer is not sent its own events, or those of a table that the policy or its scope excludes.
            if author == stream.peer or not policy.days(table_class) or not allows(schema, table):
                continue
            has_age_limit = table_class is TableClass.RAW and oldest_raw > 0
            count = _count_recent(reads, group, after, oldest_raw) if has_age_limit else group.events
            if author in linked:
                waiting += count
            else:
                behind += count
    return behind, waiting


def _count_recent(reads: Queryable, group: event_counts.GroupCount, after: int, oldest_ms: int) -> int:
    """Count a raw table's events within the replay budget. Scans all of the author's events in that period.

    Unresolved events are never sent.
    """
    found = reads.execute(
        "SELECT count(*) FROM meshnode_log INDEXED BY meshnode_log_clock"
        " WHERE site_no = ? AND physical >= ? AND table_no = ? AND position > ? AND state <> 2",
        (group.site_no, to_sql(oldest_ms), group.table_no, after),
    )
    return int(found.fetchone()[0])


def oldest_after(
    reads: Queryable, stream: Stream, at: Outbound, allowed: Callable[[int, int | bytes], bool]
) -> int | None:
    """Return the physical time of the first event due to the peer, or None if a bounded scan finds none."""
    # An event is not due if it is the peer's own, is unresolved, or lies behind its author's cursor.
    rows = reads.execute(
        "SELECT table_no, physical, site_no = ? OR state = 2 OR position <= CASE WHEN site_no = ? THEN ? ELSE ? END"
        " FROM meshnode_log WHERE position > ? ORDER BY position LIMIT ?",
        (stream.no, own_number(reads), *at.cursors, min(at.cursors), _OLDEST_SCAN_ROWS),
    )
    for table_no, physical, is_skipped in rows:
        if not is_skipped and allowed(table_no, physical):
            return from_sql(physical)
    return None


def own_number(reads: Queryable) -> int | None:
    row = reads.execute(
        "SELECT s.no FROM meshnode_meta AS m JOIN meshnode_sites AS s ON s.site = m.value WHERE m.name = 'site'"
    ).fetchone()
    return None if row is None else int(row[0])


def records_after(reads: Queryable, stream: Stream, cursor: int, allows: Allows) -> int:
    """Count the membership and schema records after a cursor, except schema records that the peer will not get.

    Those are its own, and those of tables that the policy or its scope (`allows`) excludes. Pauses and the states
    of databases do not count either, because they are not changes that a user waits for.
    """
    count = int(reads.execute("SELECT count(*) FROM meshnode_records WHERE position > ?", (cursor,)).fetchone()[0])
    subjects = [each[1:] for each in schema_records.subjects(reads, cursor) if each[2] != PSEUDO_SCHEMA]
    if signers := {signer for signer, *_ in subjects} - {stream.peer}:
        allowed = SchemaFilter(reads, policies.read(reads), allows, signers)
        count += sum(allowed(*each) for each in subjects)
    return count


def _count(reads: Queryable, stream: Stream, table: str, condition: str = "1") -> int:
    sql = f"SELECT count(*) FROM {table} WHERE site_no = ? AND path = ? AND {condition}"  # noqa: S608  # constant SQL
    return int(reads.execute(sql, stream.key).fetchone()[0])


def _has_reached(reads: Queryable, site: bytes, schema: str, table: str, hlc: Hlc) -> bool:
    """Return whether the group's local watermark or one of its logged events has reached `hlc`.

    A peer's watermark is the clock of an event, so the scan ends at once if that event is in the log.
    """
    numbers = reads.execute(
        "SELECT s.no, t.no FROM meshnode_sites AS s, meshnode_tables AS t"
        " WHERE s.site = ? AND t.schema = ? AND t.name = ?",
        (site, schema, table),
    ).fetchone()
    # This node has stored nothing of that author or table.
    if numbers is None:
        return False
    site_no, table_no = numbers
    clock = (to_sql(hlc.physical), to_sql(hlc.logical))
    claimed = reads.execute(
        "SELECT 1 FROM meshnode_watermarks WHERE site_no = ? AND table_no = ? AND (physical, logical) >= (?, ?)",
        (site_no, table_no, *clock),
    ).fetchone()
    if claimed is not None:
        return True
    logged = reads.execute(
        "SELECT 1 FROM (SELECT table_no FROM meshnode_log WHERE site_no = ? AND (physical, logical) >= (?, ?)"
        " ORDER BY physical, logical LIMIT ?) WHERE table_no = ? LIMIT 1",
        (site_no, *clock, _REACHED_SCAN_ROWS, table_no),
    ).fetchone()
    return logged is not None


def _newest(reads: Queryable, site: bytes) -> Hlc:
    """Return a site's highest clock in the log or in its watermarks, which outlast removed events."""
    newest = ZERO
    for source in ("meshnode_log", "meshnode_watermarks"):
        sql = (
            f"SELECT physical, logical FROM {source} JOIN meshnode_sites AS s ON s.no = site_no"  # noqa: S608
            " WHERE s.site = ? ORDER BY physical DESC, logical DESC LIMIT 1"
        )
        row = reads.execute(sql, (site,)).fetchone()
        if row is not None:
            newest = max(newest, Hlc(from_sql(row[0]), from_sql(row[1])))
    return newest
