"""Runs one system as two processes: A writes and serves all changes, while B waits for the signal to connect.

The clock stops when B has stored and can read everything that A announced. A then writes single timestamped rows, and B
measures their latency.
"""

import json
import os
import select
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

from meshnode.bench.nodes import free_port
from meshnode.bench.process import family, memory_mb
from meshnode.bench.results import percentile

LIMIT_S = 300.0  # timeout per step


@dataclass(frozen=True, slots=True)
class Result:
    """The measurements of one system."""

    author_per_s: float
    current_per_s: float  # until the rows are current, which may be before their history has arrived
    catch_up_per_s: float
    live_median_ms: float
    live_p99_ms: float
    peak_mb: float  # of B and its children, during the catch-up
    bytes_per_change: float  # in B's folder after the catch-up


@dataclass(slots=True)
class Peer:
    """One of the two processes."""

    role: str
    process: subprocess.Popen[bytes]
    _rest: bytes = b""

    def say(self, word: str) -> None:
        """Send a one-word command."""
        assert self.process.stdin is not None
        self.process.stdin.write(word.encode() + b"\n")
        self.process.stdin.flush()

    def get(self, name: str) -> dict[str, Any]:
        """Return the next JSON object that has this field."""
        assert self.process.stdout is not None
        end, descriptor = time.monotonic() + LIMIT_S, self.process.stdout.fileno()
        while True:
            while b"\n" in self._rest:
                line, self._rest = self._rest.split(b"\n", 1)
                if line.startswith(b"{") and name in (found := json.loads(line)):
                    return dict(found)
            if not select.select([descriptor], [], [], max(0.0, end - time.monotonic()))[0]:
                raise TimeoutError(f"{self.role} told no {name} in {LIMIT_S:.0f} s")
            if not (chunk := os.read(descriptor, 1 << 16)):
                raise EOFError(f"{self.role} ended before it told {name}")
            self._rest += chunk

    def peak_mb(self) -> float:
        """Return the peak memory of the process and its children."""
        return sum(memory_mb(pid, peak=True) for pid in family(self.process.pid))

    def end(self) -> None:
        """Stop the process."""
        with suppress(OSError):
            self.say("quit")
        try:
            self.process.wait(20.0)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()


def run(command: Sequence[str], folder: Path, environment: dict[str, str], changes: int) -> Result:
    """Run the benchmark once. Raises TimeoutError or EOFError if a peer hangs or exits."""
    port, started = str(free_port()), list[Peer]()
    with (folder / "stderr.txt").open("wb") as stderr:

        def begin(role: str, *info: str) -> Peer:
            own = folder / role.lower()
            own.mkdir(exist_ok=True)
            pipe = subprocess.PIPE
            words = [*command, role, str(own), port, *info]
            started.append(Peer(role, subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=stderr, env=environment)))
            return started[-1]

        try:
            a = begin("A")
            author_s = a.get("author_s")["author_s"]
            b = begin("B", json.dumps(a.get("ready")["ready"]))
            b.get("up")
            time.sleep(0.3)
            b.say("go")
            caught_up = b.get("catchup_s")
            size = sum(each.stat().st_size for each in (folder / "b").rglob("*") if each.is_file())
            peak_mb = b.peak_mb()
            time.sleep(0.3)
            a.say("live")
            a.get("live_done")
            late = b.get("lat_ms")["lat_ms"]
        finally:
            for peer in reversed(started):
                peer.end()
    return Result(
        author_per_s=changes / author_s,
        current_per_s=changes / caught_up.get("current_s", caught_up["catchup_s"]),
        catch_up_per_s=changes / caught_up["catchup_s"],
        live_median_ms=median(late),
        live_p99_ms=percentile(late, 0.99),
        peak_mb=peak_mb,
        bytes_per_change=size / changes,
    )
