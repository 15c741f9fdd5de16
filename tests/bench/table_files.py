"""Measure the time, peak memory and progress display of `meshnode import` and `meshnode export` on a large CSV file."""

import argparse
import csv
import json
import os
import pty
import re
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from meshnode.bench.workload import COLUMNS, values


def measure(home, *arguments):
    """Run a command with a terminal as standard error, and count the different row counts that it displays."""
    ours, theirs = pty.openpty()
    command = [sys.executable, "-m", "meshnode", "--home", home, "--output", "json", *arguments]
    begun, counts = time.perf_counter(), set()
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=theirs, env={**os.environ, "TERM": "xterm"}) as child:
        os.close(theirs)
        with suppress(OSError):  # Linux reports a closed terminal as an error
            while shown := os.read(ours, 65536):
                counts.update(re.findall(rb"(\d+) rows", shown))
        os.close(ours)
        result = json.loads(child.stdout.read())
        _, status, usage = os.wait4(child.pid, 0)
    assert status == 0, result
    return {
        "rows": result.get("rows"),
        "seconds": round(time.perf_counter() - begun, 1),
        "cpu_s": round(usage.ru_utime + usage.ru_stime, 1),
        "peak_mb": round(usage.ru_maxrss * 1024 / 1e6),
        "progress_updates": len(counts),
    }


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--atomic", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        with (folder / "in.csv").open("w", newline="") as file:
            writer = csv.writer(file)
            writer.writerow(["id", *COLUMNS])
            writer.writerows([f"row-{number:08}", *values(number).values()] for number in range(options.rows))
        home = folder / "home"
        measure(home, "init")
        columns = [f"--column={column}:{kind}" for column, kind in COLUMNS.items()]
        measure(home, "table", "add", "notes", "--key=id:TEXT", *columns)
        flags = ["--atomic"] if options.atomic else []
        print(json.dumps({"import": measure(home, "import", "notes", folder / "in.csv", *flags)}), flush=True)
        print(json.dumps({"export": measure(home, "export", "notes", folder / "out.csv")}))


if __name__ == "__main__":
    main()
