"""A writer context on a real database, with the clock and randomness controlled by the test."""

import sqlite3
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from meshnode.codec.digest import derive_key
from meshnode.engine.core.environment import Environment
from meshnode.engine.members.authority import issue_initial_records
from meshnode.engine.members.membership import RecordsOutcome, add_records
from meshnode.model.site import SiteKey
from meshnode.runtime.engine import Engine
from meshnode.store.sqlite.database import Database, Tx, no_fault
from support.records import FOUNDER, MESH_ID

START_MS = 1_800_000_000_000


@dataclass
class TestTime:
    """A manually advanced wall clock and deterministic random bytes."""

    __test__ = False

    now_ms: int = START_MS
    drawn: int = 0
    created: set[Path] = field(default_factory=set)

    def wall_ms(self) -> int:
        return self.now_ms

    def random_bytes(self, length: int) -> bytes:
        self.drawn += 1
        return derive_key("meshnode tests", self.drawn.to_bytes(8, "big"), length)


class NodeStore:
    """One node's database and context."""

    def __init__(self, path: Path, key: SiteKey, time: TestTime) -> None:
        self.path, self.key, self.time = path, key, time
        self.fault = no_fault
        database = Database(path, sqlite=sqlite3, fault=lambda point: self.fault(point))
        env = Environment(time.wall_ms, time.random_bytes, sqlite3)
        if path in time.created:
            self.engine = Engine.open(database, env, key)
        else:
            time.created.add(path)
            self.engine = Engine.create(
                database, env, key=key, mesh_id=MESH_ID, founder_public_key=FOUNDER.public_key, incarnation=bytes(16)
            )
        self.context = self.engine.context

    @classmethod
    def founded(cls, path: Path, key: SiteKey, time: TestTime) -> NodeStore:
        """Create the first device of the mesh."""
        device = cls(path, key, time)
        device.run(lambda tx: issue_initial_records(device.context, tx, FOUNDER, "first"))
        return device

    def run[T](self, work: Callable[[Tx], T]) -> T:
        """Run `work` in a transaction."""
        with self.context.transaction() as tx:
            return work(tx)

    def add(self, *records: bytes, peer: bytes | None = b"p" * 16) -> RecordsOutcome:
        """Add records as if received from a peer."""
        return self.run(lambda tx: add_records(self.context, tx, records, peer=peer))

    def notices(self) -> dict[str, int]:
        """Return the notice counts by kind."""
        sql = "SELECT kind, sum(count) FROM meshnode_notices GROUP BY kind"
        return self.run(lambda tx: dict(tx.execute(sql).fetchall()))

    def reopened(self) -> NodeStore:
        """Restart the node and return the new device."""
        self.context.db.close()
        return NodeStore(self.path, self.key, self.time)
