"""Compare `node.database` with other libraries that sync SQLite, and print the manual's tables. Use an idle machine.

    python tests/bench/sqlite_libraries.py [--rounds 3] [--npm FOLDER]

It needs Node.js 26 and the `dev` extra, and installs two npm packages in the folder. The libraries take turns.
"""

import argparse
import asyncio
import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from statistics import median
from typing import NamedTuple

import apsw

from meshnode.bench import database_workload as workload
from meshnode.bench.own_database import own_database
from meshnode.bench.plan import QUICK, BenchPlan
from meshnode.bench.results import OwnDatabase, database_ratios

PACKAGES = ["@vlcn.io/wa-sqlite@0.22.0", "@sqliteai/sqlite-wasm@3.50.4-sync.0.9.99-vector.0.9.70"]
RATIOS = {
    "commits_to_transaction": "CPU for 400 commits, over one transaction of 400 rows",
    "idle_open_to_closed": "Idle CPU with the connection open, over closed",
    "live_to_typed": "CPU for one live change, over a typed table's",
    "live_60_to_10_tables": "The same with 60 tables, over 10",
    "import_to_cr_sqlite": "CPU of an import, over cr-sqlite's",
    "sync_to_cr_sqlite": "CPU of a first sync, over cr-sqlite's",
    "bytes_to_plain": "Bytes on disk, over the plain file",
}


class Cost(NamedTuple):
    import_s: float
    sync_s: float
    live_ms: float
    size: float  # over that of the plain database


class Round(NamedTuple):
    costs: dict[str, Cost]
    ratios: dict[str, float]


def cpu_s(action: Callable[[], object]) -> float:
    start = time.process_time()
    action()
    return time.process_time() - start


def session_extension(folder: Path, plan: BenchPlan) -> Cost:
    def record(action: Callable[[], object]) -> bytes:
        with closing(apsw.Session(author, "main")) as session:
            session.attach()
            action()
            return session.changeset()

    def change(title: str) -> None:
        apsw.Changeset.apply(record(lambda: author.execute(workload.UPDATE, (title, "0"))), receiver)

    rows, imported = workload.children(plan.database_rows), []
    author, receiver = (apsw.Connection(str(folder / name)) for name in ("author.db", "receiver.db"))
    with closing(author), closing(receiver):
        for each in (author, receiver):
            each.execute(f"PRAGMA journal_mode = WAL; PRAGMA foreign_keys = ON; {workload.schema()}").fetchall()
        import_s = cpu_s(lambda: imported.append(record(lambda: workload.fill(author, rows))))
        sync_s = cpu_s(lambda: apsw.Changeset.apply(imported[0], receiver))
        live_s = 0.0
        for number in range(plan.database_changes):
            time.sleep(workload.LIVE_GAP_S)
            live_s += cpu_s(lambda number=number: change(f"title {number}"))
        for table in rows:
            sent, received = (each.execute(f"SELECT * FROM {table}").fetchall() for each in (author, receiver))
            assert sent == received
    return Cost(import_s, sync_s, 1000 * live_s / plan.database_changes, 1.0)  # it adds nothing to the file


def webassembly(library: str, npm: Path, plan: BenchPlan) -> Cost:
    work = {
        "library": library,
        "schema": workload.schema(),
        "parents": workload.PARENTS,
        "children": workload.children(plan.database_rows),
        "update": workload.UPDATE,
        "changes": plan.database_changes,
        "gap_s": workload.LIVE_GAP_S,
    }
    # Compiling all of the code at the start keeps the compiler out of the measurements.
    command = ["node", "--no-liftoff", "--no-wasm-lazy-compilation", Path(__file__).resolve().with_suffix(".mjs")]
    done = subprocess.run(command, input=json.dumps(work), cwd=npm, stdout=subprocess.PIPE, text=True, check=True)
    return Cost(*json.loads(done.stdout.splitlines()[-1]))


def compare(own: OwnDatabase, others: dict[str, Cost]) -> Round:
    cost = Cost(own.import_cpu_s, own.first_sync_cpu_s, own.live_cpu_ms, own.bytes / own.plain_bytes)
    ratios = database_ratios(own) | {
        "import_to_cr_sqlite": cost.import_s / others["cr-sqlite"].import_s,
        "sync_to_cr_sqlite": cost.sync_s / others["cr-sqlite"].sync_s,
    }
    return Round({"meshnode": cost, **others}, ratios)


def tables(rounds: list[Round], rows: int) -> Iterator[str]:
    """Yield the lines of two Markdown tables, with the medians of the rounds."""
    yield "| Ratio | Result |\n|---|---|"
    for name, label in RATIOS.items():
        yield f"| {label} | {median(each.ratios[name] for each in rounds):.1f} |"
    yield "\n| Library | Import, a row | First sync, a row | One live change | Size, over the plain file |"
    yield "|---|---|---|---|---|"
    for name in rounds[0].costs:
        cost = Cost(*map(median, zip(*(each.costs[name] for each in rounds), strict=True)))
        per_row = " | ".join(f"{each * 1e6 / rows:,.0f} µs" for each in (cost.import_s, cost.sync_s))
        yield f"| {name} | {per_row} | {cost.live_ms:.1f} ms | {cost.size:.1f} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--npm", type=Path, default=Path.home() / ".cache" / "meshnode-sqlite-libraries")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if not (npm := shutil.which("npm")):
        parser.error("install Node.js and npm first")
    options.npm.mkdir(parents=True, exist_ok=True)
    flags = ["--prefix", options.npm, "--save-exact", "--ignore-scripts", "--no-audit", "--no-fund"]
    subprocess.run([npm, "install", *flags, *PACKAGES], stdout=sys.stderr, check=True)
    rounds = []
    for number in range(options.rounds):
        print(f"Round {number + 1} of {options.rounds}", file=sys.stderr)
        with tempfile.TemporaryDirectory() as folder:
            others = {name: webassembly(name, options.npm, QUICK) for name in ("sqlite-sync", "cr-sqlite")}
            own = asyncio.run(own_database(Path(folder), QUICK))
            rounds.append(compare(own, others | {"Session extension": session_extension(Path(folder), QUICK)}))
    print(*tables(rounds, QUICK.database_rows), sep="\n")


if __name__ == "__main__":
    main()
