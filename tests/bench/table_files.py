"""Measure the CPU time and peak memory of import, export, `check` and startup, in turn with sqlite-utils."""

import argparse
import csv
import json
import os
import pty
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from statistics import median

from meshnode.bench.workload import COLUMNS, values

BASELINES = {"import": "insert", "export": "rows", "check": "insert", "startup": "tables"}
PER_ROW = ("import", "export", "check")
LOOPBACK = "127.0.0.1"
# Both programs are measured from the start of the process to its end, so `startup` includes closing the node.
EMBEDDED = f"""
import sys
from meshnode import BlockingNode

with BlockingNode.open(sys.argv[1], listen="{LOOPBACK}", port=int(sys.argv[2]), mdns_enabled=False) as node:
    assert node.table("notes").get("row-00000000")
"""


def measure(*command, terminal=False):
    """Run a command. With a `terminal` as its standard error, count the different row counts that it displays."""
    ours, theirs = pty.openpty() if terminal else os.pipe()
    environment, shown = {**os.environ, "TERM": "xterm"}, bytearray()
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=theirs, env=environment) as child:
        os.close(theirs)
        with suppress(OSError):  # Linux reports a closed terminal as an error
            while part := os.read(ours, 65536):
                shown += part
        os.close(ours)
        _, status, usage = os.wait4(child.pid, 0)
    assert status == 0, (command, shown[-2000:])
    figures = {"cpu_s": usage.ru_utime + usage.ru_stime, "peak_mb": usage.ru_maxrss * 1024 / 1e6}
    return figures | {"progress_updates": len(set(re.findall(rb"(\d+) rows", shown)))} if terminal else figures


def write_csv(path, rows):
    with path.open("w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["id", *COLUMNS])
        writer.writerows([f"row-{number:08}", *values(number).values()] for number in range(rows))


def run_round(rows, options, sqlite_utils):
    """Return the figures of each command. Both programs create the table and infer its types."""
    with tempfile.TemporaryDirectory() as folder:
        source, exported, home, plain = (Path(folder, name) for name in ("in.csv", "out.csv", "home", "plain.db"))
        write_csv(source, rows)
        node = [sys.executable, "-m", "meshnode", "--home", home]
        measure(*node, "init")
        flags = ["--atomic"] if options.atomic else []
        commands = {
            "import": [*node, "import", "notes", source, "--create", "--key", "id", *flags],
            "insert": [sqlite_utils, "insert", plain, "notes", source, "--csv", "--pk", "id"],
            "check": [*node, "check"],
            "export": [*node, "export", "notes", exported],
            "rows": [sqlite_utils, "rows", plain, "notes", "--csv"],
            "startup": [sys.executable, "-c", EMBEDDED, home, str(free_port())],
            "tables": [sqlite_utils, "tables", plain],
        }
        found = {name: measure(*each, terminal=options.progress) for name, each in commands.items() if each[0]}
        with exported.open("rb") as file:
            assert sum(1 for _ in file) == rows + 1
    for name, baseline in BASELINES.items():
        if baseline in found:
            found[name] |= {"baseline_cpu_s": found[baseline]["cpu_s"]}
            found[name] |= {"ratio": found[name]["cpu_s"] / found[baseline]["cpu_s"]}
    for name in PER_ROW:
        found[name] |= {"rows": rows, "us_per_row": found[name]["cpu_s"] / rows * 1e6}
    return found


def free_port():
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.bind((LOOPBACK, 0))
        return probe.getsockname()[1]


def report(name, figures):
    print(json.dumps({"scenario": name} | {key: round(value, 2) for key, value in figures.items()}), flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--large", type=int, metavar="ROWS", help="also compare the cost per row in one larger run")
    parser.add_argument("--sqlite-utils", default=shutil.which("sqlite-utils"), metavar="PROGRAM")
    parser.add_argument("--atomic", action="store_true", help="import in one transaction")
    parser.add_argument("--progress", action="store_true", help="display progress, and count its updates")
    options = parser.parse_args()
    if not options.sqlite_utils:
        print("ratios need sqlite-utils: install it with pip, or pass --sqlite-utils", file=sys.stderr)
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    run_round(10, options, options.sqlite_utils)  # compiles the bytecode of both programs
    rounds = []
    for number in range(1, options.rounds + 1):
        print(f"round {number} of {options.rounds}", file=sys.stderr)
        rounds.append(run_round(options.rows, options, options.sqlite_utils))
    medians = {name: {key: median(each[name][key] for each in rounds) for key in rounds[0][name]} for name in BASELINES}
    for name, figures in medians.items():
        report(name, figures)
    if options.large:
        print(f"{options.large:,} rows", file=sys.stderr)
        large = run_round(options.large, options, None)
        for name in PER_ROW:
            report(name, large[name] | {"growth": large[name]["us_per_row"] / medians[name]["us_per_row"]})


if __name__ == "__main__":
    main()
