"""Compare transfer rates through a Hyperswarm tunnel and over a direct connection. Needs root, nft and the package.

    python tests/bench/hyperswarm.py [--rounds 3] [--rows 10000] [--mib 32]

Both pairs of nodes run in the NAT lab, with an MTU of 1,500 bytes, and take turns. The figures are medians.
"""

import argparse
import asyncio
import os
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).parents[1]))

from support.lan_mesh import make_homes, row_at, started
from support.nat_lab import DESK, LAPTOP, REMOTE
from support.nodes import PATIENCE_S, TABLE, note
from support.swarm_lab import reached_by, swarm_lab

PATHS = {"lan": (LAPTOP, "quic"), "hyperswarm": (REMOTE, "hyperswarm")}


async def measure(lab, folder, path, options):
    """Return the rows per second written and delivered, and the MB/s of an attachment."""
    host, transport = PATHS[path]
    homes = await make_homes(folder, 2)
    nodes = [lab.node(at, home, transports=[transport]) for at, home in zip((DESK, host), homes, strict=True)]
    async with started(nodes) as (sender, receiver):
        await reached_by(sender, n1=path)
        begun = time.monotonic()
        for start in range(0, options.rows, 500):
            await sender.client.import_rows(
                TABLE, [note(number) for number in range(options.rows)[start : start + 500]]
            )
        await sender.client.wait(timeout_s=PATIENCE_S)
        rows_per_s = options.rows / (time.monotonic() - begun)

        (folder / "file").write_bytes(os.urandom(options.mib * 2**20))
        attachment = [step async for step in sender.client.import_attachment(folder / "file")][-1].attachment
        begun = time.monotonic()
        await sender.client.put(TABLE, {"id": "file"}, {"title": str(attachment)})
        await row_at(receiver.client, "file")
        async for _ in receiver.client.fetch_attachment(attachment):
            pass
        return rows_per_s, attachment.size / 1e6 / (time.monotonic() - begun)


async def main(options):
    rates = {path: [] for path in PATHS}
    with swarm_lab() as lab:
        for _ in range(options.rounds):
            for path in PATHS:
                with tempfile.TemporaryDirectory() as folder:
                    rates[path].append(await measure(lab, Path(folder), path, options))
    for path, rounds in rates.items():
        rows, megabytes = map(median, zip(*rounds, strict=True))
        print(f"{path}: {rows:,.0f} rows/s, {megabytes:.1f} MB/s")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    for name, default in ("--rounds", 3), ("--rows", 10_000), ("--mib", 32):
        parser.add_argument(name, type=int, default=default)
    asyncio.run(main(parser.parse_args()))
