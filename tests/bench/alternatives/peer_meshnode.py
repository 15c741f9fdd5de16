"""meshnode: two programs that embed a node each; signed events, on disk before they are acknowledged, over QUIC."""

import asyncio
import os

from mesh_homes import ADDRESS, TABLE, both, own
from peer import (
    BATCH,
    GAP_S,
    KEYS,
    LIVE,
    PORT,
    ROLE,
    N,
    check,
    emit,
    key,
    maxrss_kb,
    now,
    now_ns,
    stamped,
    wait_for,
    workload,
)

from meshnode import Config, Node, RowChange
from meshnode.bench.homes import log_end, open_read_only
from meshnode.bench.nodes import free_port
from meshnode.node.local import open_local


async def told(word: str) -> None:
    """Wait for a command from the driver."""
    await asyncio.to_thread(wait_for, word)


async def author() -> None:
    """Write the workload, serve it, then make the live writes."""
    home = await both()
    changes = [RowChange(key={"id": name}, columns=values) for name, values in workload()]
    async with open_local(home, writing=True) as node:
        begun = now()
        for start in range(0, N, BATCH):
            await node.import_rows(TABLE, changes[start : start + BATCH])
        emit(author_s=now() - begun)
    async with Node(
        home, config=Config(name="a", listen="127.0.0.1", port=int(PORT), mdns_enabled=False), freeze=True
    ) as running:
        emit(ready={})
        await told("live")
        begun = now()
        for number in range(LIVE):
            await asyncio.sleep(max(0.0, begun + number * GAP_S - now()))
            await running.put(TABLE, {"id": key(number)}, stamped(number))
        emit(live_done=1)
        await told("quit")
    os._exit(0)


async def receiver() -> None:
    """Connect on the driver's command and receive all changes."""
    home = own()
    config = Config(name="b", listen="127.0.0.1", port=free_port(), mdns_enabled=False, peers=[ADDRESS])
    async with Node(home, config=config, freeze=True) as node:
        await node.set_online(False)
        emit(up=1, rss_kb=maxrss_kb())
        await told("go")
        with open_read_only(home.database_path) as database:
            before, begun = log_end(database), now()
            await node.set_online(True)
            current = f"SELECT count(*) FROM {TABLE} WHERE i >= {N - KEYS}"
            while log_end(database) - before < KEYS or database.execute(current).fetchone()[0] < KEYS:  # noqa: ASYNC110
                await asyncio.sleep(0.005)
            current_s = now() - begun
            while log_end(database) - before < N:  # noqa: ASYNC110  # a look that costs A nothing
                await asyncio.sleep(0.005)
            seconds = now() - begun
            names = ("id", "i", "title", "body", "done", "rank")
            rows = database.execute(f"SELECT {', '.join(names)} FROM {TABLE}").fetchall()
        check((name, dict(zip(names[1:], values, strict=True))) for name, *values in rows)
        late: list[float] = []
        following = asyncio.create_task(follow(node, late))
        emit(catchup_s=seconds, current_s=current_s, rss_kb=maxrss_kb())
        await following
        emit(lat_ms=late)
        await told("quit")
    os._exit(0)


async def follow(node: Node, late: list[float]) -> None:
    """Record the arrival of each live write."""
    async for change in node.changes():
        late.append((now_ns() - int(str(change.columns["title"]))) / 1e6)
        if len(late) == LIVE:
            return


asyncio.run(author() if ROLE == "A" else receiver())
