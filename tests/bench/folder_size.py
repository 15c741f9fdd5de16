"""Benchmark the size of a sync folder after a month of daily edits, while one device is away.

python tests/bench/folder_size.py [--devices 2] [--days 30] [--rows 20]

Each day, every device but the last starts, edits rows and stops.
"""

import argparse
import asyncio
import random
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from support.folder import files, paired


async def measure(root: Path, devices: int, days: int, rows: int) -> str:
    folder, rng = root / "cloud", random.Random(0)
    *present, away = await paired(root, *[folder] * devices)
    for device in present * days:
        expected = await device.visit(**{f"n{key}": rng.randbytes(100).hex() for key in rng.sample(range(50), rows)})
    size = sum(map(len, files(folder).values()))
    async with present[-1].on() as node:
        *_, bundle = [each async for each in node.export_events(root / "bundle", peer=away.home.name)]
    assert await away.visit() == expected
    return f"folder: {size:,} bytes; one bundle: {bundle.bytes:,} bytes; ratio: {size / bundle.bytes:.2f}"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    for name, default in ("devices", 2), ("days", 30), ("rows", 20):
        parser.add_argument(f"--{name}", type=int, default=default)
    with tempfile.TemporaryDirectory() as temporary:
        print(asyncio.run(measure(Path(temporary), **vars(parser.parse_args()))))
