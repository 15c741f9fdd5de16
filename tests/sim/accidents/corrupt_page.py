"""A page of a node's database is destroyed, and the production code rebuilds the database."""

import io
import sqlite3
from contextlib import closing
from unittest.mock import patch

from msgspec.structs import replace

from meshnode.engine.core.environment import Environment
from meshnode.recovery.integrity.page_reader import Pages
from meshnode.recovery.integrity.salvage import Rebuilder
from meshnode.recovery.integrity.salvage_log import LogSalvage
from meshnode.recovery.integrity.salvage_reader import Salvage
from meshnode.store.sqlite.database import Database
from meshnode.store.sqlite.stored_events import unpack
from meshnode.store.tables.manifest import read_manifest
from sim.accidents import Accident, PlantedFault
from sim.disk import Copy
from sim.watch import Violation

# Every page but those that hold events: a write that is lost with its page cannot be expected back.
PAGES = "SELECT pageno, pgsize FROM dbstat WHERE name <> 'meshnode_log' OR pagetype = 'internal' ORDER BY 1"


def schedule(world):
    chance = world.chance.branch("corrupt page")
    for _ in range(2):
        world.schedule.after(chance.between(0, world.plan.trouble_us), lambda: strike(world, chance))


def strike(world, chance):
    node = chance.pick(world.nodes)
    process = node.process
    if world.is_peaceful or process is None or process.writer.unsure:
        return
    context = process.context
    with process.database.snapshot() as tx:
        manifest = replace(read_manifest(tx), clock_limit_ms=context.clock.physical + 1)
    events = (world.watch.books.events[data] for _, data in node.log_after(0))
    own = {each.data for each in events if each.site == node.site and not world.watch.books.may_lack(node, each)}
    image = bytearray(process.database._connection.serialize())
    page, size = chance.pick(node.query(PAGES))
    image[(page - 1) * size : page * size] = chance.pick((bytes(size), chance.data(size)))
    node.note(f"loses page {page}")
    world.crash(node)

    source = Salvage(Pages(io.BytesIO(image), io.BytesIO(), size, None), manifest.schema)
    rebuilder = Rebuilder(source, manifest, Environment(process.wall_ms, node.random_bytes, sqlite3), node.key)
    path = node.disk.path.with_name("rebuilt.db")
    with closing(Database(path, sqlite=sqlite3)) as database:
        rebuilder.build(database, context.incarnation)
        with database.snapshot() as tx:
            lost = own - {unpack(data) for (data,) in tx.execute("SELECT event FROM meshnode_log")}
    if lost:
        raise Violation("OwnWritesSalvaged", f"node {node.number} lost {len(lost)} readable events of its own")
    node.restore(Copy(path.read_bytes(), b""), node.dropped)
    world.happened["rebuilt"] += 1
    if chance.hit(0.3):
        wipe(world, chance.pick([each for each in world.nodes if each is not node]))


def wipe(world, node):
    """Lose another node's disk too. It writes at once, so that its newest event does not reveal the loss."""
    world.crash(node)
    node.restore(node.first_copy())
    node.boot()
    world.workload.burst(node)


def log_not_salvaged():
    return patch.object(LogSalvage, "_read_events", lambda _self: None)


def peers_own_events_not_offered():
    return patch("meshnode.recovery.integrity.salvage.relay_positions")


ACCIDENT = Accident(
    schedule=schedule,
    expected=frozenset({"rebuilt"}),
    faults={
        "log not salvaged": PlantedFault(patch=log_not_salvaged, checker="OwnWritesSalvaged", seed=1),
        "peers' own events not offered": PlantedFault(
            patch=peers_own_events_not_offered, checker="Convergence", seed=8
        ),
    },
)
