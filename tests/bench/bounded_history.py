"""Benchmark the size of the database under a steady load of updates, with and without `history_days`.

python tests/bench/bounded_history.py [--rows 1000] [--days 40] [--keep 7]

Each row is overwritten once a day, on a clock that this script moves.
"""

import argparse
import asyncio
import tempfile
import time
from pathlib import Path
from unittest.mock import patch

from meshnode import Config, Node, RowChange
from meshnode.bench.homes import database_bytes, open_read_only
from meshnode.bench.workload import TABLE, add_table, values
from meshnode.mesh.retention import history_limit
from meshnode.model.policy import DAY_MS
from meshnode.runtime import storage


async def sizes(folder: Path, rows: int, days: int, keep: int) -> list[int]:
    """Return the size in bytes after each day."""
    found, compacting_s, start_ms = [], 0.0, storage.wall_ms()

    def now_ms() -> int:
        return start_ms + len(found) * DAY_MS

    with patch.object(storage, "wall_ms", now_ms), patch.object(history_limit, "POLL_S", float(DAY_MS)):
        async with Node(folder, config=Config(enabled=False, history_days=keep)) as node:
            await add_table(node)
            for day in range(days):
                changes = [
                    RowChange(key={"id": f"row-{each}"}, columns=values(day * rows + each)) for each in range(rows)
                ]
                await node.import_rows(TABLE, changes)
                begun = time.process_time()
                await history_limit.compact_if_due(node.storage, node._mesh, now_ms() + 1)
                compacting_s = time.process_time() - begun
                with open_read_only(node.home.database_path) as database:
                    found.append(database_bytes(database))
            if keep:
                print(
                    f"the last pass left {(await node.status()).events:,} events and took {compacting_s:.2f} s of CPU"
                )
    return found


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1000)
    parser.add_argument("--days", type=int, default=40)
    parser.add_argument("--keep", type=int, default=7)
    options = parser.parse_args()
    for keep in (0, options.keep):
        with tempfile.TemporaryDirectory() as folder:
            found = asyncio.run(sizes(Path(folder), options.rows, options.days, keep))
        half, end = max(found[: len(found) // 2]), max(found)
        print(f"history_days = {keep}: {half / 1e6:.1f} MB halfway, {end / 1e6:.1f} MB at the end ({end / half:.2f})")


if __name__ == "__main__":
    main()
