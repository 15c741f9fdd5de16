"""The CPU time and disk space that `node.database` costs. Both nodes run in this process, and both are counted."""

import asyncio
import sqlite3
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path
from statistics import median
from typing import Final

from meshnode.bench import database_workload as workload
from meshnode.bench.ceilings import signature_cpu_s
from meshnode.bench.homes import create_founder_home, create_member_homes, database_bytes, open_read_only
from meshnode.bench.nodes import LOOPBACK, embedded, fail_on_timeout, free_port, run_module
from meshnode.bench.plan import BenchPlan
from meshnode.bench.process import own_cpu_s
from meshnode.bench.results import OwnDatabase
from meshnode.bench.workload import TABLE
from meshnode.errors import StoreError
from meshnode.home.directory import Home
from meshnode.node.database.database import Database
from meshnode.node.node import Node

MANY_TABLES: Final = 60
_STARTS: Final = 5
_TIMEOUT_S: Final = 1800.0


async def own_database(folder: Path, plan: BenchPlan) -> OwnDatabase:
    async with fail_on_timeout(_TIMEOUT_S, "the databases did not sync"):
        rows, home = workload.children(plan.database_rows), await create_founder_home(folder / "large")
        async with embedded(home.path, free_port()) as node:
            database = await _create(node, workload.TABLES)
            with closing(database.connect()) as connection:
                start = own_cpu_s()
                workload.fill(connection, rows)
                await node.wait_synced(timeout_s=_TIMEOUT_S)
                import_s, size = own_cpu_s() - start, _bytes(database.path) + _bytes(home.database_path)
                open_percent = await _idle_percent(plan)
            closed_percent = await _idle_percent(plan)
        python_s, start_s = await _start_s(home, database.path)
        with closing(sqlite3.connect(folder / "plain.db")) as plain:
            plain.executescript(workload.schema())
            workload.fill(plain, rows)
        async with _pair(home) as (_, receiver):
            start = own_cpu_s()
            await _arrival(await _create(receiver, workload.TABLES), {name: len(each) for name, each in rows.items()})
            first_sync_s = own_cpu_s() - start
        async with _pair(await create_founder_home(folder / "typed")) as nodes:
            typed_live_ms = await _typed_live_ms(*nodes, plan)
        async with _small_databases(folder / "many", MANY_TABLES) as databases:
            many_tables_live_ms = await _live_ms(*databases, plan)
        async with _small_databases(folder / "few", workload.TABLES) as databases:
            live_ms = await _live_ms(*databases, plan)
            signature_ms = 1000 * signature_cpu_s(plan.ceiling_s)
            transaction_s = await _inserts_s(*databases, "t1", plan, commit_each=False)
            commits_s = await _inserts_s(*databases, "t2", plan, commit_each=True)
    return OwnDatabase(
        rows=plan.database_rows,
        import_cpu_s=import_s,
        first_sync_cpu_s=first_sync_s,
        bytes=size,
        plain_bytes=_bytes(folder / "plain.db"),
        open_cpu_percent=open_percent,
        closed_cpu_percent=closed_percent,
        live_cpu_ms=live_ms,
        typed_live_cpu_ms=typed_live_ms,
        many_tables_live_cpu_ms=many_tables_live_ms,
        signature_cpu_ms=signature_ms,
        start_cpu_s=start_s,
        python_cpu_s=python_s,
        commits=plan.database_commits,
        commits_cpu_s=commits_s,
        transaction_cpu_s=transaction_s,
    )


def _bytes(path: Path) -> int:
    with open_read_only(path) as connection:
        return database_bytes(connection)


async def _create(node: Node, tables: int) -> Database:
    database = await node.database(node.home.path.with_suffix(".db"))
    async with database.migration():
        with closing(database.connect()) as connection:
            connection.executescript(workload.schema(tables))
    return database


@asynccontextmanager
async def _pair(home: Home) -> AsyncIterator[tuple[Node, Node]]:
    """Run a founder and a new member."""
    address = f"{LOOPBACK}:{(port := free_port())}"
    (other,) = await create_member_homes(home, [Path(f"{home.path}-member")], address)
    async with embedded(home.path, port) as founder, embedded(other.path, free_port(), address) as member:
        yield founder, member


@asynccontextmanager
async def _small_databases(folder: Path, tables: int) -> AsyncIterator[tuple[Database, Database]]:
    """Yield the databases of two nodes that are in sync, with a few rows."""
    async with _pair(await create_founder_home(folder)) as nodes:
        here, there = [await _create(node, tables) for node in nodes]
        with closing(here.connect()) as connection:
            workload.fill(connection, workload.children(1))
        await _arrival(there, {"t0": 1})
        for node in nodes:
            await node.wait_synced(timeout_s=_TIMEOUT_S)
        yield here, there


async def _arrival(database: Database, counts: dict[str, int]) -> None:
    """Wait until the tables have these numbers of rows."""
    complete = " AND ".join(f"(SELECT count(*) FROM {table}) = {count}" for table, count in counts.items())  # noqa: S608
    changes = database.changes()
    while not await database.query(f"SELECT 1 WHERE {complete}"):
        await anext(changes)


async def _start_s(home: Home, file: Path) -> tuple[float, float]:
    """Return the median CPU times until a new process has started Python, and until it has read a row."""
    runs = []
    for _ in range(_STARTS):
        async with run_module(
            "meshnode.bench.first_rows", str(home.path), str(file), LOOPBACK, str(free_port())
        ) as run:
            assert run.stdout is not None
            runs.append([float(each) for each in (await run.stdout.read()).split()])
        if run.returncode:
            raise StoreError(f"the database {file} did not open")
    return median(python_s for python_s, _ in runs), median(start_s for _, start_s in runs)


async def _idle_percent(plan: BenchPlan) -> float:
    await asyncio.sleep(plan.database_idle_s)  # a node is more watchful for a while after a write
    start = time.process_time()
    await asyncio.sleep(plan.database_idle_s)
    return 100 * (time.process_time() - start) / plan.database_idle_s


async def _cpu_ms_each(change: Callable[[str], Awaitable[None]], plan: BenchPlan) -> float:
    """Return the mean CPU time of a change, including the work that follows it."""
    await change("warm-up")
    await asyncio.sleep(workload.LIVE_GAP_S)
    start = time.process_time()
    for number in range(plan.database_changes):
        await change(f"title {number}")
        await asyncio.sleep(workload.LIVE_GAP_S)
    return 1000 * (time.process_time() - start) / plan.database_changes


async def _live_ms(here: Database, there: Database, plan: BenchPlan) -> float:
    async def change(title: str) -> None:
        with connection:
            connection.execute(workload.UPDATE, (title, "0"))
        await anext(changes)

    changes = there.changes()
    with closing(here.connect()) as connection:
        return await _cpu_ms_each(change, plan)


async def _typed_live_ms(here: Node, there: Node, plan: BenchPlan) -> float:
    async def change(title: str) -> None:
        await here.put(TABLE, {"id": "row"}, {"title": title})
        await anext(changes)

    changes = aiter(there.changes(since=0))
    return await _cpu_ms_each(change, plan)


async def _inserts_s(here: Database, there: Database, table: str, plan: BenchPlan, *, commit_each: bool) -> float:
    """Return the CPU time from the first insert until the other file has them all."""

    def insert() -> None:
        with closing(here.connect()) as connection, connection:
            for number in range(plan.database_commits):
                connection.execute(f"INSERT INTO {table} (code) VALUES (?)", (str(number),))  # noqa: S608
                if commit_each:
                    connection.commit()

    await asyncio.sleep(workload.LIVE_GAP_S)
    start = own_cpu_s()
    await asyncio.to_thread(insert)
    await _arrival(there, {table: plan.database_commits})
    return own_cpu_s() - start
