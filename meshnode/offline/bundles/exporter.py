"""Planning and producing the frames of a bundle (see `bundle_format`).

`begin` and `finish` are one transaction each. In between, each frame is read from its own snapshot, so a large export
blocks neither the writer nor checkpoints. The end position and watermarks are fixed at the start, because a later event
might depend on a record that the bundle lacks.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from meshnode import limits
from meshnode.codec.framing import frame
from meshnode.engine.core.context import Context
from meshnode.engine.delivery.outbox import claimable, stream_of
from meshnode.engine.delivery.peer_filter import PeerFilter, TableFilter
from meshnode.engine.members.membership import load_introduction
from meshnode.errors import MembershipError, StoreError, UsageError
from meshnode.model.authorization import RETIRED_HERE
from meshnode.model.blobs import Blob
from meshnode.model.scope import Scope
from meshnode.model.site import mesh_tag
from meshnode.offline.bundles import content, peer_cursors
from meshnode.offline.bundles.bundle_format import (
    SCHEMA_SITE,
    Bundle,
    BundleRequests,
    encode_bundle_frame,
    seal,
)
from meshnode.offline.bundles.peer_cursors import BundleStart, received_positions, start_for, start_for_all
from meshnode.store.delivery import bundles, frontier, inbound, offers, peers, resend_queue
from meshnode.store.delivery.bundles import ANY, ExportedBundle
from meshnode.store.delivery.schema_filter import SchemaFilter
from meshnode.store.sqlite.database import Tx
from meshnode.wire.deflate import deflated_events
from meshnode.wire.frames import (
    EPOCH_BYTES,
    After,
    Answered,
    BatchFrame,
    DeflatedBatch,
    Frame,
    Introduce,
    Open,
    Records,
    WatermarkEntry,
    Watermarks,
    digest,
    encode_frame,
)
from meshnode.wire.stream_state import BUNDLE_PATH

_ITEM_HEAD = 3  # CBOR overhead per record, in bytes
_NO_AUTHOR = -1


@dataclass(frozen=True, slots=True)
class ExportPlan:
    head: Bundle
    public_keys: tuple[bytes, ...]  # of the devices that may read it: the recipients and this one
    introduce: tuple[bytes, ...]  # the records that prove this device's membership
    asks: tuple[BundleRequests, ...]  # our history requests and probes, and the table definitions
    epoch: bytes
    start: BundleStart
    last: int  # the last log position included
    offered: PeerFilter  # the tables that the recipient wants
    to_no: int  # the recipient's site number, or ANY for any member
    omitted_author: int  # site number whose events are omitted
    clock: dict[bytes, int]  # this node's vector clock
    answers: tuple[bytes, ...]  # ids of the recipients' history requests
    watermarks: tuple[WatermarkEntry, ...]
    policy_generation: int
    unsendable: frozenset[bytes]  # record ids
    wants: tuple[Introduce, ...]  # frames that list the blobs which this node lacks
    blobs: tuple[Blob, ...]

    def header(self) -> bytes:
        """Encode the frames that precede the blobs."""
        return b"".join(map(encode_bundle_frame, (self.head, *self.wants)))

    def opening(self) -> bytes:
        """Encode the frames between the blobs and the first numbered frame."""
        parts: list[Frame] = []
        # Blobs and `wants` are also encoded as `introduce` frames. The one with the membership records must follow
        # them, even if it is empty (protocol §24.4).
        if self.introduce or self.wants or self.blobs:
            parts.append(Introduce(self.introduce))
        parts += [*self.asks, Open(self.epoch, 1)]
        return b"".join(map(encode_bundle_frame, parts))


def begin(context: Context, to: bytes | None, *, name: str, software: str) -> ExportPlan:
    """Plan a bundle for the member `to`, or with None for any member.

    `name` and `software` describe this device. Raises MembershipError unless both devices are active members.
    """
    with context.transaction() as tx:
        membership, own_site = context.membership, context.site
        public_key = membership.key_of(own_site)
        if membership.retired(own_site) is not None or public_key is None:
            raise MembershipError(
                RETIRED_HERE if public_key else "cannot export a bundle: this device is not a member of the mesh"
            )
        others = [each.site for each in membership.members() if each.site != own_site and each.cutoff is None]
        if to is not None and to not in others:
            raise MembershipError("cannot export a bundle for that device: it is retired or is not a member")
        start = start_for_all(context, tx, others) if to is None else start_for(context, tx, to)
        recipients = others if to is None else [to]
        offered = PeerFilter(Scope() if to is None else peers.scope_of(tx, to), sites=tuple(recipients))
        vector_clock = frontier.read(tx)
        clock = frontier.tick(vector_clock, own_site)
        frontier.write_local(tx, vector_clock, own_site)
        received = {each: received_positions(context, tx, each) for each in recipients[: limits.FRONTIER_SITES]}
        to_no = ANY if to is None else context.sites.number(tx, to)
        answers = _answered_request_ids(context, tx, recipients)
        asks = _open_requests(context, tx, recipients) + _probes(context, tx, recipients)
        return ExportPlan(
            head=Bundle(
                tag=mesh_tag(context.mesh_id),
                site=own_site,
                public_key=public_key,
                to=to,
                name=name.encode()[: limits.LABEL_BYTES].decode(errors="ignore"),
                software=software,
                scope=context.policy.scope.patterns,
                after=start.checkpoints if start.cursor else None,  # a complete bundle builds on nothing
                holds={each: state for each, state in received.items() if state is not None},
            ),
            public_keys=tuple(filter(None, map(membership.key_of, (*recipients, own_site)))),
            introduce=_introduction(context, tx),
            asks=_with_schema_records(context, tx, offered, asks),
            epoch=context.env.random_bytes(EPOCH_BYTES),
            start=start,
            last=context.next_position - 1,
            offered=offered,
            to_no=to_no,
            # The recipient's own events are left out, unless it has requested history, as after a restore.
            omitted_author=_NO_AUTHOR if to is None or answers else to_no,
            clock=clock,
            answers=answers,
            watermarks=claimable(context, tx, offered, (), for_bundle=True),
            policy_generation=context.policy_generation,
            unsendable=membership.unsendable(context.env.wall_ms()),
            wants=tuple(content.wants_frames(tx)),
            blobs=tuple(content.blobs_for(context, tx, recipients, offered, whole=not start.cursor)),
        )


def _introduction(context: Context, tx: Tx) -> tuple[bytes, ...]:
    """Return the records that prove this site's membership, or none if they exceed the frame limit."""
    proof = tuple(load_introduction(context, tx, context.site))
    return proof if sum(len(each) + _ITEM_HEAD for each in proof) < limits.INTRODUCE_BYTES else ()


def _open_requests(context: Context, tx: Tx, recipients: Sequence[bytes]) -> tuple[BundleRequests, ...]:
    asked = [
        BundleRequests(each, inbound.requests(tx, stream_of(context, tx, each, BUNDLE_PATH))) for each in recipients
    ]
    return tuple(each for each in asked if each.requests)


def _probes(context: Context, tx: Tx, recipients: Sequence[bytes]) -> tuple[BundleRequests, ...]:
    """Return the rollback probes. A recipient whose request this bundle answers gets all its own events anyway."""
    probed = (each for each in recipients if not _answered_request_ids(context, tx, [each]))
    starts = {each: start_for(context, tx, each) for each in probed}
    cursors = {peer: (start.cursor, start.record_cursor) for peer, start in starts.items()}
    return peer_cursors.frames_for(context, tx, cursors)


def _with_schema_records(
    context: Context, tx: Tx, offered: PeerFilter, asks: Sequence[BundleRequests]
) -> tuple[BundleRequests, ...]:
    """Append the table definitions that may be sent, as `asks` frames for a dummy site.

    Every bundle has them all, because its reader may have skipped those of earlier bundles.
    """
    allowed = SchemaFilter(tx, context.policy, offered.scope.contains, context.membership.by_site)
    positions, frames, size = allowed.positions(), list(asks), 0
    while positions:
        offer, done = offers.records_at(tx, positions[: limits.REQUESTS_PER_PEER], offers.RecordFilter(schema=allowed))
        frames.append(BundleRequests(SCHEMA_SITE, tuple(offer.data)))
        positions = positions[len(done) :]
        size += len(encode_frame(frames[-1]))
        if len(frames) > limits.FRONTIER_SITES or size > limits.BUNDLE_SCHEMA_BYTES:
            context.record_notice(tx, "schema-limit", None, "a bundle has no room for all table definitions")
            return tuple(frames[:-1])
    return tuple(frames)


def _answered_request_ids(context: Context, tx: Tx, recipients: Sequence[bytes]) -> tuple[bytes, ...]:
    found = [resend_queue.answers(tx, stream_of(context, tx, each, BUNDLE_PATH)) for each in recipients]
    return tuple(dict.fromkeys(request_id for each in found for request_id in each))


@dataclass(slots=True)
class BundleFrames:
    """Produces a bundle's numbered frames: records, then events, then answers to requests."""

    plan: ExportPlan
    wall_ms: Callable[[], int]
    batch: int = limits.BATCH_EVENTS  # events in one frame
    events: int = 0
    records: int = 0
    no: int = 0  # the number of the last frame
    digest: bytes = b""  # of that frame
    done: bool = False
    cursor: int = field(init=False)
    record_cursor: int = field(init=False)
    _records_done: bool = False
    _answered: int = 0

    def __post_init__(self) -> None:
        self.cursor, self.record_cursor = self.plan.start.cursor, self.plan.start.record_cursor

    def step(self, tx: Tx) -> bytes:
        """Return the next encoded frame, or no bytes if this step found nothing to send.

        Raises CorruptStateError if a required event or record is unreadable.
        """
        if not self._records_done:
            return self._record_frame(tx)
        if self.cursor < self.plan.last:
            return self._event_frame(tx)
        if self._answered < len(self.plan.answers):
            request_id = self.plan.answers[self._answered]
            self._answered += 1
            return self._encode_numbered(Answered(self.plan.epoch, self.no + 1, request_id))
        self.done = True
        return b"".join(map(encode_bundle_frame, self._watermarks()))

    def _record_frame(self, tx: Tx) -> bytes:
        offer = offers.records_after(tx, self.record_cursor, offers.RecordFilter(self.plan.unsendable))
        self.record_cursor, self._records_done = offer.scanned_to, offer.exhausted
        self.records += len(offer.data)
        return self._encode_numbered(Records(self.plan.epoch, self.no + 1, offer.data)) if offer.data else b""

    def _event_frame(self, tx: Tx) -> bytes:
        plan = self.plan
        allowed = TableFilter.read(tx, plan.offered, self.wall_ms())
        offer = offers.events_after(tx, self.cursor, plan.omitted_author, allowed, plan.last, self.batch)
        # The log may have grown since the export began.
        data = [each for position, each in zip(offer.positions, offer.data, strict=True) if position <= plan.last]
        self.cursor = plan.last if offer.exhausted else min(offer.scanned_to, plan.last)
        if not data:
            return b""
        clock = plan.clock if not self.events else {}  # the first batch carries it for all
        self.events += len(data)
        deflated = deflated_events(data)
        if deflated is None:
            return self._encode_numbered(BatchFrame(plan.epoch, self.no + 1, clock, data))
        return self._encode_numbered(DeflatedBatch(plan.epoch, self.no + 1, clock, deflated))

    def _encode_numbered(self, part: Frame) -> bytes:
        """Encode a frame, and remember its number and digest: the recipient confirms the bundle by the last ones."""
        self.no += 1
        cbor = encode_frame(part)
        self.digest = digest(cbor)
        return frame(cbor)

    def _watermarks(self) -> list[Frame]:
        """Split the watermarks into frames. `After` makes them count only once the last numbered frame is imported."""
        entries, after = self.plan.watermarks, After(self.plan.epoch, self.no)
        starts = range(0, len(entries), limits.BUNDLE_WATERMARKS)
        return [Watermarks(after, entries[at : at + limits.BUNDLE_WATERMARKS]) for at in starts]


def finish(context: Context, frames: BundleFrames, file_digest: bytes) -> bytes:
    """Record the export and return its seal. Raises UsageError if the policy changed meanwhile."""
    plan = frames.plan
    if context.key is None:
        raise StoreError("the node was opened for reading only, so it cannot sign")
    with context.transaction() as tx:
        if context.policy_generation != plan.policy_generation:
            raise UsageError("the policy changed during the export; export again")
        written = ExportedBundle(
            plan.to_no,
            plan.epoch,
            frames.no,
            frames.digest,
            plan.start.cursor,
            frames.cursor,
            frames.record_cursor,
            plan.answers,
        )
        bundles.add(tx, written)
        return seal(context.key, context.mesh_id, file_digest)
