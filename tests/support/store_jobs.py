"""Run a session's store jobs synchronously, through the session driver's dispatch."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from meshnode.engine.core.context import Context
from meshnode.engine.core.signature_verification import VerificationResult
from meshnode.engine.delivery.peer_filter import PeerFilter
from meshnode.errors import CorruptStateError
from meshnode.mesh.replication.session_jobs import OutboundJob, Reply, run_commit, run_outbound, stream_failed
from meshnode.sync.effects import Commit
from meshnode.wire.stream_state import CommitResult

type Job = OutboundJob | Commit


@dataclass(frozen=True, slots=True)
class Lane:
    """State shared by the jobs of one connection."""

    context: Context
    peer: bytes
    offered: PeerFilter = field(default_factory=PeerFilter)  # what the peer may receive; set from its hello


def run_job(
    lane: Lane, job: Job, checked: Mapping[int, Sequence[VerificationResult]] | None = None
) -> tuple[Reply, CommitResult | None]:
    """Run one job and commit its changes. An exception means that the connection must close.

    `checked` contains the `verify_untrusted` results computed before a `Commit` was queued.
    """
    if isinstance(job, Commit):
        committed = run_commit(lane.context, lane.peer, job, checked)
        return (lambda session, now_ms: session.committed(committed, now_ms)), committed
    try:
        return run_outbound(lane.context, lane.peer, lane.offered, job), None
    except CorruptStateError as error:
        return stream_failed(error), None
