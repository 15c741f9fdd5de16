"""A mesh on in-memory connections in virtual time, with deterministic traffic counts.

Work takes no time: all pending steps run to completion, then the clock jumps to the next timer.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import combinations
from pathlib import Path

from meshnode.codec import cbor
from meshnode.codec.framing import FrameReader
from meshnode.engine.apply.commit import commit_events
from meshnode.engine.core.signature_verification import verify_untrusted
from meshnode.model.event import Event
from meshnode.model.hlc import tick
from meshnode.model.scope import Scope
from meshnode.model.verdict import ValidationResult
from meshnode.store.sqlite.database import Tx
from meshnode.sync.effects import SendControl, SendEvents
from support.pair import End, Node, Wire, mesh, settle

_HEAD = 4  # size of the length prefix
_GREETINGS = ("hello", "introduce", "open")


def full(count: int) -> list[tuple[int, int]]:
    """Every pair of nodes."""
    return list(combinations(range(count), 2))


@dataclass(slots=True)
class Traffic:
    """Frames and bytes by kind, length prefixes included."""

    frames: Counter[str] = field(default_factory=Counter)
    bytes: Counter[str] = field(default_factory=Counter)

    def add(self, frame: bytes) -> None:
        """Count one CBOR-encoded frame."""
        tag = cbor.decode_untrusted(frame)["t"]  # type: ignore[index,call-overload]
        self.frames[tag] += 1
        self.bytes[tag] += len(frame) + _HEAD

    @property
    def total(self) -> int:
        """Total bytes, excluding connection setup frames."""
        return sum(size for tag, size in self.bytes.items() if tag not in _GREETINGS)


class TimedMesh:
    """Nodes connected in the given pairs."""

    def __init__(self, folder: Path, count: int, pairs: Iterable[tuple[int, int]]) -> None:
        self.nodes = mesh(folder, count)
        self.wires = {pair: Wire(self.nodes[pair[0]], self.nodes[pair[1]]) for pair in pairs}

    @property
    def now_ms(self) -> int:
        """The clock that all nodes share."""
        return self.nodes[0].time.now_ms

    @property
    def ends(self) -> list[End]:
        """Both ends of every open connection."""
        return [end for wire in self.wires.values() if not wire.is_cut for end in (wire.left, wire.right)]

    def rest(self) -> None:
        """Run all pending steps without advancing time."""
        settle(list(self.wires.values()))

    def run(self, ms: int) -> None:
        """Advance time, firing each timer when it is due."""
        until = self.now_ms + ms
        while True:
            self.rest()
            due = [at for end in self.ends if (at := end.session.next_timer()) is not None]
            soonest = min(due, default=until + 1)
            self.nodes[0].time.now_ms = max(self.now_ms, min(soonest, until))
            if soonest > until:
                return
            for end in self.ends:
                end.timer()

    def forget_sent(self) -> None:
        """Reset the traffic counts."""
        for end in self.ends:
            end.effects.clear()

    def carried(self) -> Traffic:
        """Return the traffic on all connections, in both directions."""
        found = Traffic()
        for end in self.ends:
            for kind in (SendControl, SendEvents):
                sent = b"".join(each.data for each in end.effects if isinstance(each, kind))
                for frame in FrameReader().feed(sent):
                    found.add(frame)
        return found

    def close(self) -> None:
        """Close the databases."""
        for node in self.nodes:
            node.context.db.close()


def write_batch(node: Node, rows: Sequence[str], title: Callable[[str], str]) -> list[Event]:
    """Write the rows in one transaction and notify the sessions once."""
    events: list[Event] = []

    def work(tx: Tx) -> list[ValidationResult]:
        events.clear()
        for row in rows:
            node.context.clock = tick(node.context.clock, node.time.now_ms)
            events.append(node.event(row, title(row), hlc=node.context.clock))
        data = [event.data for event in events]
        checked = verify_untrusted(data, node.context.snapshot)
        return commit_events(node.context, tx, checked, author_stream=True, scope=Scope())

    node.context.transact(work)
    node.grew()
    return events
