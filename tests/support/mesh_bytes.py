"""Measure a full mesh's traffic relative to sending each event once to each node, for batches and single writes."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from meshnode.model.event import Event
from meshnode.wire.frames import BatchFrame, encode_frame
from support.timed_mesh import TimedMesh, Traffic, full, write_batch

NODES = 8
SETTLED_MS = 300_000  # virtual time for an idle mesh to settle
SINGLE_WRITES = 60
SINGLE_EVERY_MS = 1_000
BATCH_EVENTS = 100
BATCHES = 16
BATCH_EVERY_MS = 5_000


@dataclass(frozen=True, slots=True)
class Measured:
    """The measurements of one run."""

    events: Sequence[Sequence[bytes]]  # grouped by write
    carried: Traffic  # traffic up to the end of the last write
    afterwards: Traffic  # traffic until the mesh settled

    def over_events(self, carried: Traffic | None = None) -> float:
        """Return the ratio of total traffic to sending the raw events once to each peer."""
        needed = sum(len(event) for write in self.events for event in write)
        return (carried or self.afterwards).total / needed / (NODES - 1)

    def over_batches(self, carried: Traffic | None = None) -> float:
        """Return the ratio of total traffic to sending one uncompressed batch per write to each peer."""
        needed = sum(batch_bytes(write) for write in self.events)
        return (carried or self.afterwards).total / needed / (NODES - 1)


def batch_bytes(events: Sequence[bytes]) -> int:
    """Return the size of an uncompressed batch frame with a full vector clock and its length prefix."""
    clock = {number.to_bytes(16, "big"): 1000 + number for number in range(NODES)}
    return len(encode_frame(BatchFrame(epoch=bytes(8), no=100, clock=clock, events=list(events)))) + 4


def title(row: str) -> str:
    return f"title of {row}"


def singles(folder: Path, *, writes: int = SINGLE_WRITES) -> Measured:
    """Measure one write per second, with the nodes taking turns."""
    return _measured(folder, [[f"n{number:06}"] for number in range(writes)], SINGLE_EVERY_MS)


def batches(folder: Path, *, count: int = BATCHES) -> Measured:
    """Measure one batch every five seconds, with the nodes taking turns."""
    rows = [[f"n{batch:03}{row:03}" for row in range(BATCH_EVENTS)] for batch in range(count)]
    return _measured(folder, rows, BATCH_EVERY_MS)


def _measured(folder: Path, writes: Sequence[Sequence[str]], every_ms: int) -> Measured:
    mesh = TimedMesh(folder, NODES, full(NODES))
    mesh.run(SETTLED_MS)
    mesh.forget_sent()
    events: list[list[Event]] = []
    for number, rows in enumerate(writes):
        events.append(write_batch(mesh.nodes[number % NODES], rows, title))
        mesh.run(every_ms)
    during = mesh.carried()
    mesh.run(SETTLED_MS)
    written = {event.data for each in events for event in each}
    assert all(node.events() == written for node in mesh.nodes)
    measured = Measured([[event.data for event in each] for each in events], during, mesh.carried())
    mesh.close()
    return measured
