"""Compare transfers with Syncthing's on links with a limited rate, delay and loss. Needs root and `syncthing`.

    python tests/bench/real_network.py [--link MBIT,MS,LOSS]... [--only PART]... [--tcp bbr]

Each program gets its own pair of namespaces, and is connected before the clock starts. The clock starts once the sender
has hashed the content, which is random, and stops when the receiver has stored all of it.
"""

import argparse
import asyncio
import json
import os
import random
import secrets
import sqlite3
import sys
import tempfile
import time
import zlib
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from statistics import median, quantiles

sys.path.insert(0, str(Path(__file__).parents[1]))

from support.lan import DEVICE, Lan
from support.lan_mesh import PORT, make_homes, started
from support.nodes import TABLE, Process
from support.slow_link import Shape, slow_link
from support.syncthing import start_pair

from meshnode import RowChange
from meshnode.bench.homes import number, open_read_only
from meshnode.bench.process import cpu_s, family

LINKS = [*(Shape(100, ms, loss) for loss in (0, 1) for ms in (2, 50, 150)), Shape(10, 2), Shape(10, 50)]
PARTS = ("meshnode", "syncthing", "costs")
SMALL_FILES = [10_000] * 300
TIMEOUT_S = 60
API_PORT = 8384


async def until(holds: Callable[[], object]) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not holds():  # noqa: ASYNC110  # another process has no event to wait for
            await asyncio.sleep(0.02)


class Meshnodes:
    def __init__(self, lan: Lan, folder: Path, sender: Process, receiver: Process) -> None:
        self.lan, self.folder, self.sender, self.receiver = lan, folder, sender, receiver

    async def add(self, sizes: list[int]) -> list[RowChange]:
        """Add attachments, and return the rows that refer to them."""
        rows = []
        for size in sizes:
            (self.folder / "file").write_bytes(os.urandom(size))
            *_, last = [step async for step in self.sender.client.import_attachment(self.folder / "file")]
            rows.append(RowChange(key={"id": last.attachment.hash}, columns={"title": str(last.attachment)}))
        return rows

    async def send(self, rows: list[RowChange]) -> float:
        """Write the rows, and return the seconds until their attachments have arrived."""
        count = "SELECT (SELECT count(*) FROM meshnode_blobs) - (SELECT count(*) FROM meshnode_blobs WHERE missing)"
        with open_read_only(self.receiver.home / "meshnode.db") as database:
            goal, begun = number(database, count) + len(rows), time.monotonic()
            for start in range(0, len(rows), 500):
                await self.sender.client.import_rows(TABLE, rows[start : start + 500])
            await until(lambda: number(database, count) == goal)
        return time.monotonic() - begun

    async def transfer(self, sizes: list[int]) -> float:
        return await self.send(await self.add(sizes))

    async def row_latencies(self, other_work: asyncio.Task) -> list[float]:
        """Write single rows until the work is done, and return the milliseconds that each took to arrive."""
        latencies, pauses = [], random.Random(0)
        async with aclosing(self.receiver.client.changes()) as changes:

            async def arrival(key: dict[str, str]) -> float:
                while (await anext(changes)).key != key:
                    pass
                return time.monotonic()

            while not other_work.done():
                key = {"id": secrets.token_hex(8)}
                arriving = asyncio.create_task(arrival(key))
                await asyncio.sleep(pauses.uniform(0.05, 0.2))
                begun = time.monotonic()
                await self.sender.client.put(TABLE, key, {"done": 1})
                latencies.append(1000 * (await asyncio.wait_for(arriving, TIMEOUT_S) - begun))
        await other_work
        return latencies

    async def settle(self) -> None:
        for node in (self.sender, self.receiver):
            assert (await node.client.wait(timeout_s=TIMEOUT_S)).complete

    def cpu_s(self) -> float:
        return sum(cpu_s(pid) for node in (self.sender, self.receiver) for pid in family(node.pid))

    def sent_bytes(self) -> int:
        return json.loads(self.lan.configure(0, "-s", "-j", "link", "show", DEVICE))[0]["stats64"]["tx"]["bytes"]


@asynccontextmanager
async def meshnodes(shape: Shape) -> AsyncIterator[Meshnodes]:
    with tempfile.TemporaryDirectory() as folder, slow_link(shape) as lan:
        homes, options = await make_homes(Path(folder), 2), ("--no-mdns", "--port", str(PORT))
        sender = Process(homes[0], *options, before=lan.enter(0))
        receiver = Process(homes[1], *options, "--peer", f"{lan.address(0)}:{PORT}", before=lan.enter(1))
        async with started([sender, receiver]):
            pair = Meshnodes(lan, Path(folder), sender, receiver)
            await pair.transfer([1])
            yield pair


class Syncthings:
    def __init__(self, lan: Lan, folder: Path) -> None:
        self._lan, self._key = lan, secrets.token_hex()
        self._folders = [folder / name / "shared" for name in ("sender", "receiver")]
        for each in self._folders:
            each.mkdir(parents=True)
        gui = f'<gui enabled="true"><address>127.0.0.1:{API_PORT}</address><apikey>{self._key}</apikey></gui>'
        start_pair(lan, [(host, lan.address(host)) for host in (0, 1)], self._folders, rescan_s=0, gui=gui)

    async def transfer(self, sizes: list[int]) -> float:
        names = {secrets.token_hex(8): size for size in sizes}
        for name, size in names.items():
            (self._folders[0] / name).write_bytes(os.urandom(size))
        await until(self._scan)
        begun = time.monotonic()
        await until(lambda: names.keys() <= {each.name for each in self._folders[1].iterdir()})
        return time.monotonic() - begun

    def _scan(self) -> bool:
        """Have the sender hash its folder. Return False if it is still starting."""
        with self._lan.inside(0), closing(HTTPConnection("127.0.0.1", API_PORT)) as api, suppress(ConnectionError):
            api.request("POST", "/rest/db/scan?folder=shared", headers={"X-API-Key": self._key})
            return api.getresponse().status == 200
        return False


def large_size(shape: Shape) -> int:
    """Return the bytes that TCP carries in about six seconds, by the formula of Mathis et al. if there is loss."""
    rate = shape.mbit_per_s * 1e6 / 8
    if shape.loss_percent:
        rtt_s = (shape.rtt_ms + 4) / 1000  # the hosts add to it
        rate = min(rate, 1.22 * 1448 / (rtt_s * (shape.loss_percent / 100) ** 0.5))
    return int(6 * rate)


async def transfers(pair: Meshnodes | Syncthings, shape: Shape) -> str:
    small_s, size = await pair.transfer(SMALL_FILES), large_size(shape)
    return f"small files {small_s:.2f} s; {size / 1e6:.1f} MB at {size / 1e6 / await pair.transfer([size]):.2f} MB/s"


async def measure_meshnode(shape: Shape) -> str:
    async with meshnodes(shape) as pair:
        result = await transfers(pair, shape)
        idle = await pair.row_latencies(asyncio.create_task(asyncio.sleep(2)))
        rows = await pair.add([large_size(shape) * 2 // 3])
        busy = await pair.row_latencies(asyncio.create_task(pair.send(rows)))
    p90 = quantiles(busy, n=10, method="inclusive")[-1]
    return f"{result}; a row {median(idle):.0f} ms, in a transfer {median(busy):.0f} ms (p90 {p90:.0f})"


async def measure_syncthing(shape: Shape, tcp: str) -> str:
    with tempfile.TemporaryDirectory() as folder, slow_link(shape, tcp) as lan:
        pair = Syncthings(lan, Path(folder))
        await pair.transfer([1])
        return await transfers(pair, shape)


async def cpu_ms_per_attachment(pair: Meshnodes, count: int) -> float:
    rows, before = await pair.add([10_000] * count), pair.cpu_s()
    await pair.send(rows)
    used = pair.cpu_s() - before
    await pair.settle()
    return 1000 * used / count


async def whole_file_over_zlib(pair: Meshnodes) -> float:
    """Return the bytes on the link for a file of log rows, as a multiple of its size at zlib's level 1."""
    path, chance = pair.folder / "log.db", random.Random(0)
    lines = (f"GET /items/{chance.randrange(9999)} took {chance.random():.3f} s, status 200" for _ in range(150_000))
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("CREATE TABLE log (at INTEGER, line TEXT)")
        database.executemany("INSERT INTO log VALUES (?, ?)", enumerate(lines, 1_700_000_000))
    compressed, before = len(zlib.compress(path.read_bytes(), 1)), pair.sent_bytes()
    await pair.sender.client.adopt_file(path, whole=True)
    await pair.settle()
    return (pair.sent_bytes() - before) / compressed


async def main(options: argparse.Namespace) -> None:
    parts = options.only or PARTS
    for shape in options.link or LINKS:
        print("{:g} Mbit/s, {:g} ms, {:g}% loss".format(*shape))
        if "meshnode" in parts:
            print("  meshnode: ", await measure_meshnode(shape), flush=True)
        if "syncthing" in parts:
            print("  Syncthing:", await measure_syncthing(shape, options.tcp), flush=True)
    if "costs" in parts:
        async with meshnodes(Shape(100, 50)) as pair:
            few, many = [await cpu_ms_per_attachment(pair, count) for count in (150, 1800)]
            print(f"CPU per attachment: {few:.2f} ms among 150, {many:.2f} ms among 1,800: {many / few:.2f}")
            print(f"Bytes sent for a whole file, over zlib level 1: {await whole_file_over_zlib(pair):.2f}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--link", action="append", type=lambda text: Shape(*map(float, text.split(","))))
    parser.add_argument("--only", action="append", choices=PARTS)
    parser.add_argument("--tcp", default="cubic", help="the TCP congestion controller for Syncthing")
    asyncio.run(main(parser.parse_args()))
