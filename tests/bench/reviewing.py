"""Benchmark looking at a node and deciding its conflicts, through Python, the command line and the dashboard.

    python tests/bench/reviewing.py [--only conflicts history values] [--scale 1] [--rounds 3]

Two nodes with `node.database` run in this process. Each figure is CPU time, including that of a command's process. All
but deciding are the median of the rounds. `--scale 10` has ten times the conflicts, rows and large values.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from statistics import median
from urllib.parse import urlencode, urlsplit
from urllib.request import HTTPCookieProcessor, ProxyHandler, Request, build_opener

from meshnode import BlockingNode

CONFLICTS, ROWS, COMMITS, VALUES = 30, 2000, 20, 200  # at scale 1
VALUE_BYTES = 20_000
TIMEOUT_S = 600
SCHEMA = """
CREATE TABLE list (id INTEGER PRIMARY KEY, name TEXT);
CREATE TABLE item (id INTEGER PRIMARY KEY, list INTEGER REFERENCES list ON DELETE CASCADE, title TEXT);
CREATE INDEX item_list ON item (list);
CREATE TABLE photo (id INTEGER PRIMARY KEY, title TEXT, preview BLOB);
"""
NUMBERS = "WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < ?)"

type Result = tuple[str, str, float]  # the operation, the interface and the CPU seconds


class Devices:
    """The two nodes, a connection to each one's file, and the interfaces of `desk`."""

    def __init__(self, stack: ExitStack) -> None:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        open_node = partial(BlockingNode.open, listen="127.0.0.1", port=0, mdns_enabled=False)
        self.desk = stack.enter_context(open_node(f"{folder}/desk", name="desk", control=True))
        self.lap = stack.enter_context(open_node(f"{folder}/lap", name="lap", invite=self.desk.invite().invite))
        self.files = []
        for node in (self.desk, self.lap):
            database = node.database(f"{node.home.path}.db")
            self.files.append(stack.enter_context(closing(database.connect())))
            with database.migration():
                self.files[-1].executescript(SCHEMA)
        self._browser = build_opener(ProxyHandler({}), HTTPCookieProcessor())
        login = json.loads(self.command("dashboard", "--no-browser", "--output", "json"))["url"]
        page = self._browser.open(login).read().decode()
        self._origin = f"http://{urlsplit(login).netloc}"
        self._root = self._origin + re.search(r"/~[\w-]+", page).group()

    def write(self, device: int, sql: str, *values: object) -> None:
        with self.files[device]:
            self.files[device].execute(sql, values)

    def sync(self) -> None:
        for node in (self.desk, self.lap, self.desk):
            node.wait_synced(timeout_s=TIMEOUT_S)

    def command(self, *arguments: str) -> bytes:
        line = [sys.executable, "-m", "meshnode", "--home", self.desk.home.path, *arguments]
        return subprocess.run(line, check=True, capture_output=True).stdout

    def page(self, path: str, **form: str) -> bytes:
        request = Request(self._root + path, urlencode(form).encode() or None, {"Origin": self._origin})
        return self._browser.open(request).read()


def cpu_s(work: Callable[[], object]) -> float:
    def used() -> float:
        times = os.times()
        return time.process_time() + times.children_user + times.children_system

    before = used()
    work()
    return used() - before


def reads(operation: str, rounds: int, **interfaces: Callable[[], object]) -> Iterator[Result]:
    for interface, work in interfaces.items():
        yield operation, interface, median(cpu_s(work) for _ in range(rounds))


def make_conflicts(devices: Devices, count: int) -> None:
    """Let each device make a commit for each conflict. In one of four, `desk` deletes the list of the edited item."""
    (last,) = devices.files[0].execute("SELECT ifnull(max(id), 0) FROM list").fetchone()
    devices.write(0, f"{NUMBERS} INSERT INTO list (name) SELECT i FROM s", count)
    devices.write(0, "INSERT INTO item (list, title) SELECT id, name FROM list WHERE id > ?", last)
    devices.sync()
    devices.lap.set_online(False)
    for at, (number,) in enumerate(devices.files[0].execute("SELECT id FROM list WHERE id > ?", (last,)).fetchall()):
        devices.write(1, "UPDATE item SET title = 'from lap' WHERE list = ?", number)
        if at % 4:
            devices.write(0, "UPDATE item SET title = 'from desk' WHERE list = ?", number)
        else:
            devices.write(0, "DELETE FROM list WHERE id = ?", number)
    devices.lap.set_online(True)
    devices.sync()
    assert len(devices.desk.conflicts()) == count


def conflicts(devices: Devices, scale: float, rounds: int) -> Iterator[Result]:
    desk, count = devices.desk, round(CONFLICTS * scale)
    make_conflicts(devices, count)
    yield from reads(
        "list conflicts",
        rounds,
        python=desk.conflicts,
        command=lambda: devices.command("conflicts", "--limit", "1000"),
        dashboard=lambda: devices.page("/conflicts"),
    )
    ways = {
        "python": lambda ids: desk.settle_conflicts(ids, prefer="lap"),
        "command": lambda _: devices.command("conflicts", "resolve", "--every", "--prefer", "lap"),
        "dashboard": lambda ids: devices.page("/conflicts/resolve", id=" ".join(ids), prefer="lap"),
    }
    for at, (interface, decide) in enumerate(ways.items()):
        if at:
            make_conflicts(devices, count)
        ids = [each.id for each in desk.conflicts()]
        yield "decide conflicts", interface, cpu_s(partial(decide, ids))
        assert not desk.conflicts()


def history(devices: Devices, scale: float, rounds: int) -> Iterator[Result]:
    """List the latest transactions, of which one is an import."""
    devices.write(0, "INSERT INTO list (name) VALUES ('')")
    for _ in range(round(COMMITS * scale)):
        devices.write(0, "UPDATE list SET name = hex(randomblob(8))")
    items = "INSERT INTO item (list, title) SELECT (SELECT max(id) FROM list), hex(randomblob(24)) FROM s"
    devices.write(0, f"{NUMBERS} {items}", round(ROWS * scale))
    devices.sync()
    yield from reads(
        "history",
        rounds,
        python=devices.desk.activity,
        command=lambda: devices.command("history"),
        dashboard=lambda: devices.page("/activity"),
    )


def values(devices: Devices, scale: float, rounds: int) -> Iterator[Result]:
    """Look at the status, and wait for one small edit, in a file with many large values."""
    photos = f"INSERT INTO photo (preview) SELECT randomblob({VALUE_BYTES}) FROM s"
    devices.write(0, f"{NUMBERS} {photos}", round(VALUES * scale))
    devices.sync()
    yield from reads(
        "status",
        rounds,
        python=devices.desk.status,
        command=lambda: devices.command("status"),
        dashboard=lambda: devices.page("/"),
    )

    def after_edit(wait: Callable[[], object]) -> None:
        devices.write(0, "UPDATE photo SET title = hex(randomblob(8)) WHERE id = (SELECT min(id) FROM photo)")
        wait()

    yield from reads(
        "edit and wait",
        rounds,
        python=lambda: after_edit(devices.desk.wait_synced),
        command=lambda: after_edit(lambda: devices.command("wait")),
    )


def main() -> None:
    scenarios = {each.__name__: each for each in (conflicts, history, values)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=scenarios, default=scenarios)
    parser.add_argument("--scale", type=float, default=1)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    for name in options.only:
        with ExitStack() as stack:
            for operation, interface, seconds in scenarios[name](Devices(stack), options.scale, options.rounds):
                print(f"{operation:18}{interface:10}{seconds * 1000:9,.0f} ms", flush=True)


if __name__ == "__main__":
    main()
