"""Reads a process's CPU and memory use from `/proc` on Linux, from system calls on Windows, else from `ps`."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from meshnode.util.windows import processes

_NS: Final = 1_000_000_000
_KIB: Final = 1024


def cpu_s(pid: int) -> float:
    """Return the CPU seconds used, including finished threads. The resolution on Linux is 10 ms."""
    if sys.platform == "win32":
        return processes.cpu_seconds(pid)
    if not sys.platform.startswith("linux"):
        return _clock(_ps(pid, "cputime"))
    # Skip the command name, which is in parentheses and may contain spaces.
    fields = Path(f"/proc/{pid}/stat").read_text(encoding="ascii", errors="replace").rpartition(")")[2].split()
    user_ticks, system_ticks = int(fields[11]), int(fields[12])
    return (user_ticks + system_ticks) / os.sysconf("SC_CLK_TCK")


def family(pid: int) -> list[int]:
    """Return a process and, on Linux, its children, so that verifier processes count towards their node."""
    found = [pid]
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):  # the thread has ended
            found += map(int, children.read_text(encoding="ascii").split())
    return found


def fine_cpu_s(pid: int) -> float:
    """Return the CPU seconds of the live threads with nanosecond resolution, for measuring an idle node."""
    try:
        threads = [(task / "schedstat").read_text(encoding="ascii") for task in Path(f"/proc/{pid}/task").iterdir()]
    except OSError:  # there is no `schedstat` on this system, or a thread has just exited
        return cpu_s(pid)
    return sum(int(text.split()[0]) for text in threads) / _NS


def memory_mb(pid: int, *, peak: bool = False) -> float:
    """Return current or peak resident memory in 10^6 bytes. `ps` does not report the peak."""
    if sys.platform == "win32":
        return processes.resident_bytes(pid, peak=peak) / 1e6
    if not sys.platform.startswith("linux"):
        return int(_ps(pid, "rss")) * _KIB / 1e6
    wanted = "VmHWM:" if peak else "VmRSS:"
    for line in Path(f"/proc/{pid}/status").read_text(encoding="ascii", errors="replace").splitlines():
        if line.startswith(wanted):
            return int(line.split()[1]) * _KIB / 1e6
    return 0.0  # a zombie process has no such line


def _ps(pid: int, field: str) -> str:
    command = ["ps", "-o", f"{field}=", "-p", str(pid)]
    shown = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603  # fixed arguments
    return shown.stdout.strip() or "0"


def _clock(text: str) -> float:
    """Convert `[DD-]HH:MM:SS.cc` to seconds."""
    days, _, rest = text.rpartition("-")
    seconds = 0.0
    for part in rest.split(":"):
        seconds = seconds * 60 + float(part or 0)
    return seconds + 86_400 * int(days or 0)
