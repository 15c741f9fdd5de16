"""A running node is backed up, keeps writing, loses its disk, and writes again as soon as it is restored.

A backup may be restored twice. The wall clock is often behind the HLC, which is when an HLC is easiest to reuse.
"""

import shutil
import sqlite3
from contextlib import closing
from dataclasses import replace
from functools import partial
from unittest.mock import patch

from support.mesh_context import START_MS

from meshnode.engine.core.environment import Environment
from meshnode.home.database_file import DatabaseFile
from meshnode.model.hlc import Stride, tick
from meshnode.recovery.backup.restored_database import resume_from_backup
from meshnode.recovery.backup.snapshots import check_snapshot, take_snapshot
from meshnode.store.sqlite.reader import Reader
from sim.accidents import Accident, PlantedFault
from sim.books import name_of
from sim.disk import Copy
from sim.schedule import MS, SECOND
from sim.watch import Checker, Violation


class NoHlcReused(Checker):
    """A device never gives two events the same HLC, even across a restore."""

    def __init__(self, world):
        super().__init__(world)
        self._used = set()

    def after(self, node, name, side, job, outcome):
        for event in outcome if name == "write" else ():
            if (event.site, event.hlc) in self._used:
                self.fail(f"node {node.number} reused an HLC for {name_of(event)}")
            self._used.add((event.site, event.hlc))


def without_raw_copies(plan):
    """Leave out the faults that swap a database without `restore`: those can reuse an HLC."""
    return replace(
        plan, trouble=tuple(each for each in plan.trouble if each[0] not in ("restore a copy", "lose the disk"))
    )


def schedule(world):
    chance = world.chance.branch("backups")
    for _ in range(2):
        world.schedule.after(chance.between(0, world.plan.trouble_us), partial(back_up, world, chance))


def back_up(world, chance):
    node = chance.pick(world.nodes)
    if node.process is None or node.process.writer.unsure:
        return
    snapshot = take_snapshot(DatabaseFile(node.disk.path), world.folder / "snapshot.db")
    if check_snapshot(snapshot) != (node.site, len(node.log_after(0))):
        raise Violation("BackupsAreComplete", f"the backup of node {node.number} lacks committed events")
    later = partial(restore, node, snapshot.path.read_bytes(), tuple(node.dropped), node.process.wall_ms())
    snapshot.path.unlink()
    node.note("is backed up")
    if chance.hit(0.5):
        node.clock_error_us = -90 * SECOND
    world.workload.burst(node)
    for _ in range(chance.pick((1, 1, 2))):
        world.schedule.after(chance.spread(3 * SECOND), later)


def restore(node, data, dropped, created_ms):
    world = node.world
    if world.is_peaceful:
        return
    world.crash(node)
    file = DatabaseFile(world.folder / "staged.db")
    file.path.write_bytes(data)
    now_ms = START_MS + (world.schedule.now_us + node.clock_error_us) // MS
    with closing(file.writer()) as database:
        env = Environment(lambda: now_ms, node.random_bytes, sqlite3)
        resume_from_backup(database, env, node.key, node.random_bytes(16), created_ms)
    node.restore(Copy(file.path.read_bytes(), b""), dropped)
    world.happened["restored a backup"] += 1
    node.boot()
    world.workload.burst(node)


ACCIDENT = Accident(
    schedule=schedule,
    expected=frozenset({"restored a backup"}),
    checkers=(NoHlcReused,),
    adapt=without_raw_copies,
    faults={
        "clock continues from the backup": PlantedFault(
            patch=lambda: patch.object(Stride, "tick", lambda _self, last, now_ms: tick(last, now_ms)),
            checker="NoHlcReused",
            seed=2,
        ),
        "backup ignores the WAL": PlantedFault(
            patch=lambda: patch.object(Reader, "copy_into", lambda self, path, _report: shutil.copy(self._path, path)),
            checker="BackupsAreComplete",
            seed=1,
        ),
    },
)
