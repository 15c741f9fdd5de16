"""Metrics of the node's store, connections and workload.

Label values come from bounded sets: `peer` is the short id of one of at most PEERS_SHOWN members. Table names, device
names and addresses are never labels.
"""

import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Final

from meshnode.api import states
from meshnode.api.views.common import PeerView, Status
from meshnode.api.views.metrics import COUNTER, GAUGE, MetricView, histogram, labelled, single
from meshnode.engine.delivery.peer_filter import TableFilter
from meshnode.errors import CorruptStateError
from meshnode.home.network_settings import SOFTWARE
from meshnode.mesh.replication.peer_status import MeshSnapshot, peer_views
from meshnode.model.counters import Labels
from meshnode.model.site import short_text
from meshnode.model.tokens import is_internal
from meshnode.review.mismatches.report import find_mismatches
from meshnode.runtime import row_queries
from meshnode.runtime.meter import Meter
from meshnode.runtime.storage import Storage
from meshnode.store.delivery.backlog import acknowledged, oldest_after
from meshnode.store.log import event_counts
from meshnode.store.log.held import ignored_columns
from meshnode.store.tables import queries
from meshnode.util.paths import file_size

if TYPE_CHECKING:  # read-only commands must not load the network code
    from meshnode.mesh.replication.network import Network

PEERS_SHOWN: Final = 256  # the maximum mesh size (limits.FRONTIER_SITES)
type Numbers = dict[Labels, float]


def stored_metrics(mesh: MeshSnapshot, database: Path, *, running: bool) -> list[MetricView]:
    """Return the metrics that a stopped node has too, at about the cost of a status query."""
    return [
        labelled("meshnode_build_info", GAUGE, "Software version.", ["version"], {(SOFTWARE.partition("/")[2],): 1}),
        single("meshnode_up", GAUGE, "1 while the node runs.", running),
        *_store_metrics(mesh, database),
        *_peer_metrics(mesh),
    ]


def state_metrics(status: Status) -> list[MetricView]:
    """Return the states of the status. Files are only counted, since their names are private."""
    every_state = (states.UP_TO_DATE, states.SYNCING, states.NEEDS_ATTENTION)
    of_node: Numbers = {(each.replace(" ", "-"),): each == status.state for each in every_state}
    of_files: Numbers = dict(Counter((file.state.replace(" ", "-"),) for file in status.files))
    return [
        labelled("meshnode_state", GAUGE, "1 for the state that the status shows.", ["state"], of_node),
        labelled("meshnode_files", GAUGE, "Adopted files in each state.", ["state"], of_files),
        single("meshnode_open_conflicts", GAUGE, "Unresolved conflicts, counted by cards.", status.conflicts.cards),
    ]


def live_metrics(storage: Storage, network: Network | None) -> list[MetricView]:
    """Return the metrics that only a running node has. Call this on the event loop."""
    return [*_connection_metrics(storage.meter, network), *_work_metrics(storage), *_process_metrics()]


def _store_metrics(mesh: MeshSnapshot, database: Path) -> Iterator[MetricView]:
    tx = mesh.tx
    yield single("meshnode_log_events", GAUGE, "Events that the log retains.", event_counts.total(tx))
    yield single("meshnode_held_events", GAUGE, "Events held for a missing table.", mesh.held)
    ignored = [each.values for each in ignored_columns(tx) if not is_internal(each.name)]
    yield single("meshnode_ignored_columns", GAUGE, "Columns in events that a table here ignores.", len(ignored))
    yield single("meshnode_ignored_values", GAUGE, "Values ignored in those columns.", sum(ignored))
    mismatches = find_mismatches(mesh)
    yield single("meshnode_schema_mismatches", GAUGE, "Differences from other members' tables.", len(mismatches))
    rows = [view.rows for view in row_queries.table_views(tx)]
    yield single("meshnode_tables", GAUGE, "Registered tables.", len(rows))
    yield single("meshnode_rows", GAUGE, f"Visible rows, counted up to {queries.ROWS_COUNTED}.", sum(rows))
    notices = queries.notice_count(tx)
    yield single("meshnode_stored_notices", GAUGE, "Stored notices, one per kind, site and table.", notices)
    sizes: Numbers = {("main",): float(file_size(database)), ("wal",): float(file_size(Path(f"{database}-wal")))}
    yield labelled("meshnode_database_bytes", GAUGE, "Size of the database's files.", ["file"], sizes)


def _lag_s(mesh: MeshSnapshot, peer: PeerView) -> float:
    """Return the age of the oldest event that a peer has not acknowledged."""
    if peer.retired or not (peer.behind or peer.unconfirmed):
        return 0.0
    site = bytes.fromhex(peer.site)
    try:
        stream, cursors = acknowledged(mesh.tx, site)
    except CorruptStateError:  # the gauge `stuck` reports this
        return 0.0
    oldest = oldest_after(mesh.tx, stream, cursors, TableFilter.read(mesh.tx, mesh.offered_to(site), mesh.now_ms))
    return 0.0 if oldest is None else max(mesh.now_ms - oldest, 0) / 1000


def _peer_metrics(mesh: MeshSnapshot) -> Iterator[MetricView]:
    peers = peer_views(mesh)[:PEERS_SHOWN]

    def gauge(name: str, help_text: str, value_of: Callable[[PeerView], float | None]) -> MetricView:
        values: Numbers = {(peer.short,): value for peer in peers if (value := value_of(peer)) is not None}
        return labelled(f"meshnode_peer_{name}", GAUGE, help_text, ["peer"], values)

    yield gauge("linked", "1 if the peer is connected.", attrgetter("linked"))
    yield gauge("behind_events", "Events and records that the peer has not acknowledged.", attrgetter("behind"))
    yield gauge("behind_seconds", "Age of the oldest event that the peer has not acknowledged.", partial(_lag_s, mesh))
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


def _connection_metrics(meter: Meter, network: Network | None) -> Iterator[MetricView]:
    drivers = {driver.peer: driver for driver in network.open_drivers()} if network else {}
    handshaking = network.handshaking if network else 0
    yield single("meshnode_links", GAUGE, "Open peer connections.", len(drivers))
    yield single("meshnode_handshaking", GAUGE, "Connections not yet authenticated.", handshaking)
    shown = {short_text(site): drivers[site] for site in sorted(drivers)[:PEERS_SHOWN]}
    for name, help_text, value_of in (
        ("in_flight_frames", "Frames sent and not acknowledged.", attrgetter("session.in_flight")),
        ("uncommitted_bytes", "Received bytes not yet on disk.", attrgetter("session.uncommitted_bytes")),
        ("unacknowledged_bytes", "Sent bytes not yet acknowledged by QUIC.", attrgetter("link.buffered")),
        ("control_backlog_bytes", "Unacknowledged bytes on the control stream.", attrgetter("link.control_backlog")),
    ):
        values: Numbers = {(peer,): value_of(driver) for peer, driver in shown.items()}
        yield labelled(f"meshnode_link_{name}", GAUGE, help_text, ["peer"], values)
    traffic: Numbers = {
        (peer, direction): float(number)
        for peer, driver in shown.items()
        for direction, number in (("received", driver.link.bytes_received), ("sent", driver.link.bytes_sent))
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


def _work_metrics(storage: Storage) -> Iterator[MetricView]:
    meter, (own_jobs, peer_jobs) = storage.meter, storage.jobs_waiting()
    waiting: Numbers = {("own",): float(own_jobs), ("peers",): float(peer_jobs)}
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
    """Yield the standard Prometheus process metrics."""
    import psutil  # takes 10 ms, which opening a node should not

    yield single("process_cpu_seconds_total", COUNTER, "CPU time of the process.", time.process_time())
    with suppress(psutil.Error, OSError):  # a sandbox may hide the process from itself
        process = psutil.Process()
        yield single("process_resident_memory_bytes", GAUGE, "Resident memory.", process.memory_info().rss)
        if sys.platform != "win32":
            yield single("process_open_fds", GAUGE, "Open files and sockets of the process.", process.num_fds())
