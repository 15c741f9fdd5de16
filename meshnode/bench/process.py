"""Reads a process's CPU and memory use. `/proc` supplies the two figures that psutil lacks on Linux."""

import os
import re
import sys
import time
from pathlib import Path
from typing import Final

import psutil

_NS: Final = 1_000_000_000
_KIB: Final = 1024


def cpu_s(pid: int) -> float:
    """Return the CPU seconds used, including finished threads. The resolution on Linux is 10 ms."""
    times = psutil.Process(pid).cpu_times()
    return times.user + times.system


def family(pid: int) -> list[int]:
    """Return a process and its children, so that verifier processes count towards their node."""
    return [pid, *(child.pid for child in psutil.Process(pid).children())]


def own_cpu_s() -> float:
    """Return the CPU time of this process and its verifier processes, whether or not they have ended."""
    ended = os.times()
    return time.process_time() + ended.children_user + ended.children_system + sum(map(cpu_s, family(os.getpid())[1:]))


def fine_cpu_s(pid: int) -> float:
    """Return the CPU seconds of the live threads with nanosecond resolution, for measuring an idle node."""
    try:
        threads = [(task / "schedstat").read_text(encoding="ascii") for task in Path(f"/proc/{pid}/task").iterdir()]
    except OSError:  # there is no `schedstat` on this system, or a thread has just exited
        return cpu_s(pid)
    return sum(int(text.split()[0]) for text in threads) / _NS


def memory_mb(pid: int, *, peak: bool = False) -> float:
    """Return current or peak resident memory in 10^6 bytes. macOS does not report the peak."""
    if peak and sys.platform == "linux":
        found = re.search(rb"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_bytes())
        return int(found[1]) * _KIB / 1e6 if found else 0.0  # a zombie process has no such line
    memory = psutil.Process(pid).memory_info()
    if peak and sys.platform == "win32":
        return memory.peak_wset / 1e6
    return memory.rss / 1e6
