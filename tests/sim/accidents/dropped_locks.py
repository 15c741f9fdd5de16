"""An application copies its node's files, another process reads the database, and the application later crashes.

Half of the time the node has no OFD locks, as on macOS, so the reader really deletes the WAL.
"""

import subprocess
import sys
from collections import defaultdict
from functools import partial
from pathlib import Path
from unittest.mock import patch

from meshnode.util import file_locks
from meshnode.util.file_guard import FileGuard
from sim.accidents import Accident, PlantedFault
from sim.books import name_of
from sim.schedule import SECOND
from sim.tables import EXTRA, NOTES
from sim.watch import Checker, Violation

READER = "import _sqlite3, sys; c = _sqlite3.connect(sys.argv[1]); c.execute('PRAGMA schema_version'); c.close()"


class ConfirmedWritesSurvive(Checker):
    """After a restart, every confirmed local write is in the log or its removal is on record."""

    def __init__(self, world):
        super().__init__(world)
        self._confirmed = defaultdict(set)

    def after(self, node, name, side, job, outcome):
        if name == "write":
            self._confirmed[node.number].update(event.data for event in outcome)

    def restored(self, node):
        self._confirmed[node.number].clear()

    def booted(self, node):
        books = self.world.watch.books
        if lost := self._confirmed[node.number] - books.held[node.number].events.keys() - books.taken_out[node.number]:
            self.fail(f"node {node.number} confirmed and lost {name_of(books.events[min(lost)])}")


def schedule(world):
    chance = world.chance.branch("dropped locks")
    for _ in range(2):
        world.schedule.after(chance.between(0, world.plan.trouble_us - 1), partial(copy_and_read, world, chance))


def copy_and_read(world, chance):
    node = chance.pick(world.nodes)
    process, wal = node.process, Path(f"{node.disk.path}-wal")
    if process is None or not wal.exists():
        return
    guard = process.database._guard
    if chance.hit(0.5) and guard._locks:
        guard._locks.release()
        guard._locks, process.without_ofd = None, True
        node.gain_column(NOTES.name, EXTRA)  # now, because the application cannot connect once the WAL is gone
    for path in node.disk.path.parent.iterdir():
        path.read_bytes()
    subprocess.run([sys.executable, "-IS", "-c", READER, node.disk.path], check=True)
    if not wal.exists() and sys.platform == "linux" and not hasattr(process, "without_ofd"):
        raise Violation("ReadersAreHarmless", f"a reader deleted the WAL of node {node.number}")
    outcome = "WAL survived a reader" if wal.exists() else "WAL deleted by a reader"
    world.happened[outcome] += 1
    node.note(outcome)
    world.workload.burst(node)
    process.after(min(SECOND, world.plan.trouble_us - world.schedule.now_us), partial(world.crash, node))


ACCIDENT = Accident(
    schedule=schedule,
    expected=frozenset({"WAL survived a reader", "WAL deleted by a reader"}),
    checkers=(ConfirmedWritesSurvive,),
    faults={
        "files not checked at commit": PlantedFault(
            patch=lambda: patch.object(FileGuard, "displaced", lambda _self: None),
            checker="ConfirmedWritesSurvive",
            seed=2,
        ),
        "no OFD locks": PlantedFault(
            patch=lambda: patch.object(file_locks, "HAS_OFD_LOCKS", False), checker="ReadersAreHarmless", seed=1
        ),
    },
)
