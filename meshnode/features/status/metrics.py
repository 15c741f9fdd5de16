"""Metrics of the node's store, connections and workload.

Label values come from bounded sets: `peer` is the short id of one of at most PEERS_SHOWN members. Table names, device
names and addresses are never labels.
"""

from __future__ import annotations

import mmap
import os
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from meshnode.api.views.common import PeerView
from meshnode.api.views.metrics import COUNTER, GAUGE, MetricView, histogram, labelled, single
from meshnode.engine.delivery.stream_status import oldest_unacknowledged_ms
from meshnode.features.conflicts.conflict_queries import count_open
from meshnode.features.mismatches.report import find_mismatches
from meshnode.features.replication.peer_status import MeshSnapshot, PeerState, offered_to, peer_views
from meshnode.features.status.overview import SOFTWARE
from meshnode.model.counters import Labels
from meshnode.model.site import short_text
from meshnode.model.tokens import is_internal
from meshnode.runtime import row_queries
from meshnode.runtime.meter import Meter
from meshnode.store.log.held import ignored_columns
from meshnode.store.tables import queries
from meshnode.wire.stream_state import PATH

if TYPE_CHECKING:  # read-only commands must not load the network code
    from meshnode.features.replication.session_driver import SessionDriver

PEERS_SHOWN: Final = 256  # the maximum mesh size (limits.FRONTIER_SITES)
Numbers: TypeAlias = dict[Labels, float]
_NO_PEER_STATE: Final = PeerState()


class LinkMetrics(msgspec.Struct, frozen=True):
    in_flight_frames: int  # those that the peer has not acknowledged
    uncommitted_bytes: int  # received but not yet on disk
    unacknowledged_bytes: int  # sent but not acknowledged at the QUIC level
    control_backlog_bytes: int  # the control stream's share of `unacknowledged_bytes`
    sent_bytes: int  # since the connection opened
    received_bytes: int


def link_metrics(driver: SessionDriver) -> LinkMetrics:
    """Read one connection's counters. Call this on the event loop."""
    link, session = driver.link, driver.session
    return LinkMetrics(
        session.in_flight,
        session.uncommitted_bytes,
        link.buffered,
        link.control_backlog,
        link.bytes_sent,
        link.bytes_received,
    )


class RuntimeMetrics(msgspec.Struct, frozen=True):
    """The gauges that only a running node has."""

    links: Mapping[bytes, LinkMetrics]
    handshaking: int
    jobs: tuple[int, int]  # queued write jobs: (local, from peers)


class StoredMetrics(msgspec.Struct, frozen=True):
    events: int
    held: int
    ignored: list[int]  # the number of values for each ignored column
    mismatches: int
    rows: int
    tables: int
    notices: int
    conflicts: tuple[int, int]  # unresolved: (certain, possible)
    peers: list[PeerView]
    lag_ms: dict[str, int]  # age of the oldest unacknowledged event, by peer site id


def read_stored_metrics(mesh: MeshSnapshot) -> StoredMetrics:
    """Read the stored gauges, at about the cost of a status query."""
    tx = mesh.tx
    events, held = queries.event_counts(tx)
    tables = row_queries.table_views(tx)
    lag_ms, peers = {}, peer_views(mesh)[:PEERS_SHOWN]
    for member, peer in zip(mesh.others(), peers, strict=False):
        offered = offered_to(tx, member.site, mesh.peer_states.get(member.site, _NO_PEER_STATE))
        oldest = None
        is_confirmed_by_report = peer.reported_ms is not None and not peer.behind  # it synced through other members
        if member.cutoff is None and not is_confirmed_by_report:  # a retired member has no lag
            oldest = oldest_unacknowledged_ms(tx, member.site, PATH, offered, mesh.now_ms)
        lag_ms[member.site.hex()] = 0 if oldest is None else max(mesh.now_ms - oldest, 0)
    return StoredMetrics(
        events=events,
        held=held,
        ignored=[each.values for each in ignored_columns(tx) if not is_internal(each.name)],
        mismatches=len(find_mismatches(mesh)),
        rows=sum(view.rows for view in tables),
        tables=len(tables),
        notices=queries.notice_count(tx),
        conflicts=count_open(tx),
        peers=peers,
        lag_ms=lag_ms,
    )


def collect_metrics(
    stored: StoredMetrics, database: Path, meter: Meter | None = None, now: RuntimeMetrics | None = None
) -> list[MetricView]:
    """Return all metrics in a fixed order, or only the stored ones if the node is stopped."""
    found = [
        labelled("meshnode_build_info", GAUGE, "Software version.", ["version"], {(SOFTWARE.partition("/")[2],): 1}),
        single("meshnode_up", GAUGE, "1 while the node runs.", now is not None),
        *_store_metrics(stored, database),
        *_peer_metrics(stored),
    ]
    if meter is not None and now is not None:
        found += [*_connection_metrics(meter, now), *_work_metrics(meter, now), *_process_metrics()]
    return found


def _store_metrics(stored: StoredMetrics, database: Path) -> Iterator[MetricView]:
    yield single("meshnode_log_events", GAUGE, "Events that the log retains.", stored.events)
    yield single("meshnode_held_events", GAUGE, "Events held for a missing table.", stored.held)
    yield single("meshnode_ignored_columns", GAUGE, "Columns in events that a table here ignores.", len(stored.ignored))
    yield single("meshnode_ignored_values", GAUGE, "Values ignored in those columns.", sum(stored.ignored))
    yield single("meshnode_schema_mismatches", GAUGE, "Differences from other members' tables.", stored.mismatches)
    yield single("meshnode_tables", GAUGE, "Registered tables.", stored.tables)
    yield single("meshnode_rows", GAUGE, f"Visible rows, counted up to {queries.ROWS_COUNTED}.", stored.rows)
    yield single("meshnode_stored_notices", GAUGE, "Stored notices, one per kind, site and table.", stored.notices)
    certain, possible = stored.conflicts
    counts: Numbers = {("certain",): certain, ("possible",): possible}
    yield labelled("meshnode_open_conflicts", GAUGE, "Unresolved conflicts.", ["certainty"], counts)
    sizes: Numbers = {(part,): float(_size(database.with_name(database.name + suffix))) for part, suffix in _FILES}
    yield labelled("meshnode_database_bytes", GAUGE, "Size of the database's files.", ["file"], sizes)


_FILES: Final = (("main", ""), ("wal", "-wal"))


def _peer_metrics(stored: StoredMetrics) -> Iterator[MetricView]:
    def gauge(name: str, help_text: str, value_of: Callable[[PeerView], float | None]) -> MetricView:
        values: Numbers = {(peer.short,): value for peer in stored.peers if (value := value_of(peer)) is not None}
        return labelled(f"meshnode_peer_{name}", GAUGE, help_text, ["peer"], values)

    yield gauge("linked", "1 if the peer is connected.", attrgetter("linked"))
    yield gauge("behind_events", "Events and records that the peer has not acknowledged.", attrgetter("behind"))
    yield gauge(
        "behind_seconds",
        "Age of the oldest event that the peer has not acknowledged.",
        lambda peer: stored.lag_ms.get(peer.site, 0) / 1000,
    )
    yield gauge(
        "unconfirmed_events",
        "Events that the peer should get from their authors; this node offers them later.",
        attrgetter("unconfirmed"),
    )
    yield gauge(
        "ahead_groups", "Groups in which the peer reported newer events, plus unanswered requests.", attrgetter("ahead")
    )
    yield gauge("staged_frames", "Frames staged for the peer.", attrgetter("in_flight"))
    yield gauge("stuck", "1 if delivery to the peer is stalled by unreadable state.", attrgetter("stuck"))
    yield gauge(
        "clock_offset_seconds",
        "The peer's wall clock minus the local one, at the last hello.",
        lambda peer: peer.clock_offset_ms and peer.clock_offset_ms / 1000,
    )


def _connection_metrics(meter: Meter, runtime: RuntimeMetrics) -> Iterator[MetricView]:
    yield single("meshnode_links", GAUGE, "Open peer connections.", len(runtime.links))
    yield single("meshnode_handshaking", GAUGE, "Connections not yet authenticated.", runtime.handshaking)
    links = dict(sorted(runtime.links.items())[:PEERS_SHOWN])
    for name, help_text in (
        ("in_flight_frames", "Frames sent and not acknowledged."),
        ("uncommitted_bytes", "Received bytes not yet on disk."),
        ("unacknowledged_bytes", "Sent bytes not yet acknowledged by QUIC."),
        ("control_backlog_bytes", "Unacknowledged bytes on the control stream."),
    ):
        values: Numbers = {(short_text(site),): getattr(link, name) for site, link in links.items()}
        yield labelled(f"meshnode_link_{name}", GAUGE, help_text, ["peer"], values)
    traffic: Numbers = {
        (short_text(site), direction): float(number)
        for site, link in links.items()
        for direction, number in (("received", link.received_bytes), ("sent", link.sent_bytes))
    }
    yield labelled("meshnode_link_bytes", GAUGE, "Bytes on the current connection.", ["peer", "direction"], traffic)
    endpoint, frames = meter.endpoint, meter.frames
    yield _counts("meshnode_frames_total", "Frames by kind.", ["direction", "kind"], frames.frames.read())
    yield _counts("meshnode_frame_bytes_total", "Bytes of frames by kind.", ["direction", "kind"], frames.bytes.read())
    datagrams: dict[Labels, int] = {("received",): endpoint.datagrams_received, ("sent",): endpoint.datagrams_sent}
    yield _counts("meshnode_quic_datagrams_total", "UDP datagrams.", ["direction"], datagrams)
    quic: dict[Labels, int] = {("received",): endpoint.bytes_received, ("sent",): endpoint.bytes_sent}
    yield _counts("meshnode_quic_bytes_total", "Bytes of UDP payload.", ["direction"], quic)
    blobs: dict[Labels, int] = {(): meter.blob_bytes_sent}
    yield _counts("meshnode_blob_sent_bytes_total", "Bytes of large values and attachments sent.", [], blobs)
    handshakes = endpoint.handshakes.read()
    yield _counts("meshnode_handshakes_total", "Finished handshakes.", ["direction", "outcome"], handshakes)
    yield _counts("meshnode_dials_total", "Dial attempts by outcome.", ["outcome"], meter.dials.read())
    yield _counts("meshnode_link_ends_total", "Closed connections.", ["code", "by"], meter.link_ends.read())


def _work_metrics(meter: Meter, now: RuntimeMetrics) -> Iterator[MetricView]:
    waiting: Numbers = {("own",): float(now.jobs[0]), ("peers",): float(now.jobs[1])}
    yield labelled("meshnode_writer_waiting_jobs", GAUGE, "Queued write jobs.", ["lane"], waiting)
    yield single("meshnode_reader_jobs", GAUGE, "Queued or running queries.", meter.reads)
    yield _counts("meshnode_events_total", "Events by verdict.", ["verdict", "reason"], meter.verdicts.read())
    yield _counts("meshnode_notices_total", "Notices by kind.", ["kind"], meter.notices.read())
    yield histogram("meshnode_writer_wait_seconds", "Time that a write job spends queued.", meter.waits)
    yield histogram("meshnode_apply_seconds", "Time to apply and commit a batch of events.", meter.applies)
    yield histogram("meshnode_batch_events", "Events per applied batch.", meter.batches)
    yield histogram("meshnode_transaction_seconds", "Write transaction time before commit.", meter.transactions)
    yield histogram("meshnode_commit_seconds", "Commit time, including fsync.", meter.commits)


def _counts(name: str, help_text: str, labels: list[str], numbers: Mapping[Labels, int]) -> MetricView:
    return labelled(name, COUNTER, help_text, labels, numbers)


def _process_metrics() -> Iterable[MetricView]:
    """Yield the standard Prometheus process metrics. Memory and file descriptors require `/proc`."""
    yield single("process_cpu_seconds_total", COUNTER, "CPU time of the process.", time.process_time())
    try:
        pages = int(Path("/proc/self/statm").read_text(encoding="ascii").split()[1])
        descriptors = len(os.listdir("/proc/self/fd"))
    except (OSError, ValueError, IndexError):
        return
    yield single("process_resident_memory_bytes", GAUGE, "Resident memory.", pages * mmap.PAGESIZE)
    yield single("process_open_fds", GAUGE, "Open files and sockets of the process.", descriptors)


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except OSError:
        return 0
