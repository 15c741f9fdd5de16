"""The CPU time of inserting, updating, deleting and restoring many rows of an application's own database.

Each device is a process that runs this module, and answers each line of its input with what it has used so far.
"""

import asyncio
import json
import os
import sys
import warnings
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Final, NamedTuple

from meshnode.bench.ceilings import signature_cpu_s
from meshnode.bench.homes import create_founder_home, create_member_homes, database_bytes, open_read_only
from meshnode.bench.nodes import LOOPBACK, fail_on_timeout, free_port, run_module
from meshnode.bench.plan import BenchPlan
from meshnode.bench.process import memory_mb, own_cpu_s
from meshnode.bench.results import RowOperations
from meshnode.errors import StoreError
from meshnode.node.database.database import Database
from meshnode.node.node import Node

_TIMEOUT_S: Final = 600.0
_PREVIEW_BYTES: Final = 100_000
_WRITE, _SHOW, _SYNC = "write", "show", "sync"
_UNDO: Final = "undo"  # in place of the SQL to write
_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS list (id INTEGER PRIMARY KEY, name TEXT UNIQUE);
CREATE TABLE IF NOT EXISTS item (
    id INTEGER PRIMARY KEY, list INTEGER REFERENCES list ON DELETE CASCADE, code TEXT UNIQUE, title TEXT, quantity INT
);
CREATE INDEX IF NOT EXISTS item_list ON item (list);
CREATE TABLE IF NOT EXISTS photo (id INTEGER PRIMARY KEY, seen INTEGER, preview BLOB);
"""
_NUMBERS: Final = "WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {})"
_INSERT_ITEMS: Final = f"""
{_NUMBERS.format(50)} INSERT INTO list (name) SELECT i FROM s;
{_NUMBERS} INSERT INTO item (list, code, title, quantity)
    SELECT (SELECT min(id) FROM list) + i % 50, i, hex(randomblob(24)), i FROM s"""  # noqa: S608
_INSERT_PHOTOS: Final = f"{_NUMBERS} INSERT INTO photo (seen, preview) SELECT 0, randomblob({_PREVIEW_BYTES}) FROM s"  # noqa: S608


class _Usage(NamedTuple):
    cpu_s: float
    peak_bytes: float
    store_bytes: float


class _Devices(NamedTuple):
    author: asyncio.subprocess.Process
    receiver: asyncio.subprocess.Process

    async def measure(self, write: str, shown: str) -> list[_Usage]:
        """Return what each device uses from a write until both are in sync. `shown` finds a row once it has arrived."""
        before = await self._synced()
        await _ask(self.author, _WRITE, write)
        await _ask(self.receiver, _SHOW, shown)  # first, because waiting for the sync would add work meanwhile
        after = await self._synced()
        return [_Usage(*(y - x for x, y in zip(*pair, strict=True))) for pair in zip(before, after, strict=True)]

    async def _synced(self) -> list[list[float]]:
        return [*await asyncio.gather(_ask(self.author, _SYNC), _ask(self.receiver, _SYNC))]


async def _ask(device: asyncio.subprocess.Process, action: str, sql: str = "") -> list[float]:
    assert device.stdin is not None
    assert device.stdout is not None
    device.stdin.write(json.dumps([action, sql]).encode() + b"\n")
    if not (answer := await device.stdout.readline()):
        raise StoreError("a device of the benchmark has stopped")
    return list(json.loads(answer))


async def row_operations(folder: Path, plan: BenchPlan) -> RowOperations:
    items, photos = plan.operation_rows, plan.wide_rows
    port, home = free_port(), await create_founder_home(folder / "author")
    (other,) = await create_member_homes(home, [folder / "receiver"], f"{LOOPBACK}:{port}")
    async with fail_on_timeout(_TIMEOUT_S, "the databases did not sync"):
        async with _devices(home.path, other.path, port) as devices:
            inserted, _ = await devices.measure(_INSERT_ITEMS.format(items), "SELECT 1 FROM item LIMIT 1")
            negated = "SELECT 1 FROM item WHERE code = 1 AND quantity < 0"
            updated, _ = await devices.measure("UPDATE item SET quantity = -quantity", negated)
            deleted, _ = await devices.measure("DELETE FROM list", "SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM list)")
            restored, _ = await devices.measure(_UNDO, "SELECT 1 FROM item LIMIT 1")
            await devices.measure(_INSERT_PHOTOS.format(photos), "SELECT 1 FROM photo LIMIT 1")
        signature_s = signature_cpu_s(plan.ceiling_s)
        async with _devices(home.path, other.path, port) as devices:  # new processes, for their peak memory
            await devices.measure("UPDATE list SET name = 0 WHERE name = 1", "SELECT 1 FROM list WHERE name = 0")
            author, receiver = await devices.measure("UPDATE photo SET seen = 1", "SELECT 1 FROM photo WHERE seen")
    return RowOperations(
        rows=items,
        signature_cpu_s=signature_s,
        insert_cpu_s=inserted.cpu_s / items,
        update_cpu_s=updated.cpu_s / items,
        delete_cpu_s=deleted.cpu_s / items,
        undo_cpu_s=restored.cpu_s / items,
        wide_bytes=photos * _PREVIEW_BYTES,
        wide_author_cpu_s=author.cpu_s / photos,
        wide_receiver_cpu_s=receiver.cpu_s / photos,
        wide_memory_bytes=receiver.peak_bytes,
        wide_store_bytes=receiver.store_bytes,
    )


@asynccontextmanager
async def _devices(author: Path, receiver: Path, port: int) -> AsyncIterator[_Devices]:
    async with (
        run_module(__name__, str(author), str(port)) as first,
        run_module(__name__, str(receiver), str(free_port()), f"{LOOPBACK}:{port}") as second,
    ):
        yield _Devices(first, second)


async def _serve(folder: str, port: str, *addresses: str) -> None:
    """Run one device until its input ends."""
    async with Node.open(folder, listen=LOOPBACK, port=int(port), peers=list(addresses), mdns_enabled=False) as node:
        database = await node.database(node.home.path.with_suffix(".db"))
        with closing(database.connect()) as connection:
            async with database.migration():
                connection.executescript(_SCHEMA)
            while line := await asyncio.to_thread(sys.stdin.readline):
                action, sql = json.loads(line)
                if action == _SYNC:
                    await node.wait_synced(timeout_s=_TIMEOUT_S)
                elif action == _SHOW:
                    await _arrival(database, sql)
                elif sql == _UNDO:
                    await database.undo()
                else:
                    await asyncio.to_thread(connection.executescript, f"BEGIN; {sql}; COMMIT")
                print(json.dumps(_usage(node.home.database_path)), flush=True)


async def _arrival(database: Database, query: str) -> None:
    """Wait until a query finds a row."""
    changes = database.changes()
    while not await database.query(query):
        await anext(changes)


def _usage(store: Path) -> _Usage:
    with open_read_only(store) as connection:
        return _Usage(own_cpu_s(), memory_mb(os.getpid(), peak=True) * 1e6, database_bytes(connection))


if __name__ == "__main__":
    warnings.simplefilter("ignore")  # `seen` could be taken for a reference
    asyncio.run(_serve(*sys.argv[1:]))
