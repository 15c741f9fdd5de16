"""The workload and line protocol shared by the Python peers.

5,000 rows are written twice. The columns i, title, body (90 characters), done and rank hold 114 bytes of values. A peer
writes JSON lines to standard output, and reads one-word commands from `driving.py` on standard input.
"""

import json
import os
import resource
import sys
import time
from collections.abc import Iterable
from typing import Any

N = int(os.environ.get("N", "10000"))
KEYS = N // 2
LIVE = int(os.environ.get("LIVE", "200"))  # single writes, GAP_S apart
GAP_S = 0.02
BATCH = 500  # changes per commit

now, now_ns = time.monotonic, time.monotonic_ns
ROLE, FOLDER, PORT = sys.argv[1:4] if len(sys.argv) > 3 else ("", "", "0")
INFO: dict[str, Any] = json.loads(sys.argv[4]) if len(sys.argv) > 4 else {}
_ALPHABET = "abcdefghijklmnopqrstuvwxyz    "


def body(number: int) -> str:
    """Return 90 characters, identical in the Python and JavaScript peers."""
    x = (number * 2654435761 + 12345) & 0x7FFFFFFF
    out = []
    for _ in range(90):
        x = (x * 1103515245 + 12345) & 0x7FFFFFFF
        out.append(_ALPHABET[(x >> 16) % 30])
    return "".join(out)


def row(number: int) -> dict[str, Any]:
    """Return the values that change `number` writes."""
    return {
        "i": number,
        "title": f"note {number}",
        "body": body(number),
        "done": number % 2 == 1,
        "rank": number * 0.5 + 0.25,
    }


def key(number: int) -> str:
    """Return the key of the row that a change writes."""
    return f"r{number % KEYS:05}"


def workload() -> list[tuple[str, dict[str, Any]]]:
    """Build all changes before timing starts."""
    return [(key(number), row(number)) for number in range(N)]


def stamped(number: int) -> dict[str, Any]:
    """Build a live write that carries its creation time."""
    return {**row(number), "title": str(now_ns())}


def check(found: Iterable[tuple[str, dict[str, Any]]]) -> None:
    """Assert that every row has its latest values."""
    wanted = {key(number): row(number) for number in range(N - KEYS, N)}
    count = 0
    for name, values in found:
        for column, value in wanted[name].items():
            assert values[column] == value, (name, column, values[column], value)
        count += 1
    assert count == KEYS, (count, KEYS)


def emit(**values: Any) -> None:
    """Send a JSON line to the driver."""
    print(json.dumps(values), flush=True)


def wait_for(word: str) -> None:
    """Wait for a command from the driver."""
    while (line := sys.stdin.readline()).strip() != word:
        if not line or line.strip() == "quit":
            raise SystemExit(0)


def maxrss_kb() -> int:
    """Return this process's peak memory."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
