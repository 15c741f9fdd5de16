"""A simulated node across restarts: its key, disk, clock and current process."""

import sqlite3
from collections.abc import Iterable, Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Any

from support.records import site_key

from meshnode.model.scope import Scope
from meshnode.model.site import SiteKey
from meshnode.store.sqlite.stored_events import load
from sim import tables
from sim.chance import Chance
from sim.disk import Copy, Disk
from sim.end import End
from sim.network import Host, Side
from sim.process import Process

if TYPE_CHECKING:
    from sim.world import World


class Node:
    """One honest member."""

    def __init__(self, world: World, number: int, *, members: tuple[int, ...]) -> None:
        self.world, self.number = world, number
        self.key: SiteKey = site_key(number)
        self.chance: Chance = world.chance.branch(f"node {number}")
        self.scope = Scope()
        self.dropped: set[str] = set()  # tables that were ever out of scope for this database
        self.job_us, self.sync_us = world.plan.job_us, world.plan.sync_us
        self.clock_error_us = 0
        self.recovers_clock = False  # whether it runs clock recovery, as `ClockMonitor` does
        self.boots = 0
        self.disks = 1  # incremented by each disk loss or restore
        self.replaced_us = 0  # when the database was last replaced
        self.shown: tuple[bytes, ...] = ()  # the records received on joining, for a late joiner
        self._first = tables.database(number, members)
        self.disk = Disk(world.folder / f"{number}", self._first)
        self.process: Process | None = None
        self.sweeps = 0  # running compactions
        self._drawn = 0

    # --- as a host

    @property
    def site(self) -> bytes:
        """The site id."""
        return self.key.site

    @property
    def public_key(self) -> bytes:
        """The site's public key."""
        return self.key.public_key

    @property
    def is_up(self) -> bool:
        """Whether a process runs."""
        return self.process is not None

    def refuses(self, peer: Host) -> bool:
        """Refuse connections from retired sites (protocol §7)."""
        return self.running.context.membership.retired(peer.site) is not None

    def is_linked(self, peer: Host) -> bool:
        """Return whether this node considers itself connected to the peer."""
        return self.process is not None and peer.site in self.process.ends

    def linked(self, side: Side) -> End | None:
        """Accept a connection if a process is running."""
        if self.process is None:
            side.vanish()
            return None
        return self.process.linked(side)

    # --- lifecycle

    @property
    def running(self) -> Process:
        """The current process, which must exist."""
        assert self.process is not None
        return self.process

    def boot(self) -> None:
        """Start a process."""
        self.boots += 1
        self.note(f"starts, boot {self.boots}")
        self.process = Process(self)
        self.process.open()
        self.dropped.update(table for table in tables.SHAPES if not self.scope.contains("main", table))
        self.world.watch.booted(self)

    def crash(self) -> None:
        """Kill the process, possibly losing unsynced writes."""
        process = self.running
        unsure = process.writer.unsure
        process.stop()
        self.sweeps = 0
        fate = self.disk.crash(self.chance, unsure=unsure)
        process.database.close()
        self.process = None
        self.world.happened[f"last commit {fate}" if unsure else "crash"] += 1
        self.note(f"dies{f', its last commit {fate}' if unsure else ''}")

    def first_copy(self) -> Copy:
        """Return the node's initial database, to simulate rejoining after a total loss."""
        return Copy(self._first, b"")

    def close(self) -> None:
        """Stop the process and close the disk."""
        if self.process is not None:
            self.process.stop()
            self.process.database.close()
        self.disk.close()

    def restore(self, copy: Copy, dropped: Iterable[str] = ()) -> None:
        """Replace a stopped node's database. `dropped` lists the tables that were ever out of the copy's scope."""
        assert self.process is None
        self.disk.replace(copy)
        self.disks += 1
        self.replaced_us = self.world.schedule.now_us
        self.world.watch.restored(self)
        self.dropped = set(dropped)
        self.world.happened["another disk"] += 1
        self.note(f"has database number {self.disks}")

    def take_scope(self, patterns: tuple[str, ...]) -> None:
        """Set the scope for the next start."""
        self.scope = Scope(patterns)
        self.note(f"will take {list(patterns) or 'everything'}")

    # --- direct database access

    def execute(self, sql: str, values: Sequence[Any] = (), /) -> Any:
        """Run a statement without fault injection, for checkers."""
        return self.running.database._connection.execute(sql, values)

    def query(self, sql: str, *values: Any) -> list[tuple[Any, ...]]:
        """Return all rows of a query."""
        return self.execute(sql, values).fetchall()  # type: ignore[no-any-return]

    def log_after(self, position: int) -> list[tuple[int, bytes]]:
        """Return the logged events after a position."""
        sql = "SELECT position, event FROM meshnode_log WHERE position > ? ORDER BY position"
        return [(at, load(self, stored)) for at, stored in self.query(sql, position)]

    def gain_column(self, table: str, column: str) -> None:
        """Add a column through a separate connection, as an application would. The node must detect it."""
        if column not in [row[1] for row in self.query(f"PRAGMA table_info({table})")]:
            with closing(sqlite3.connect(self.disk.path, isolation_level=None)) as connection:
                connection.execute("PRAGMA synchronous = OFF")
                connection.execute(f"ALTER TABLE {table} ADD COLUMN {column}")
            self.note(f"table {table} gains column {column}")

    def has_table(self, name: str) -> bool:
        """Return whether the table exists."""
        return bool(self.query("SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = ?", name))

    def random_bytes(self, length: int) -> bytes:
        """Return deterministic bytes in place of OS randomness."""
        self._drawn += 1
        return self.chance.bytes_of(f"drawn {self._drawn}", length)

    def note(self, text: str) -> None:
        """Add a line to the trace."""
        self.world.note(f"node {self.number} {text}")
