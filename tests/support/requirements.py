"""What a test can name in its `needs` marker, and whether this machine has it."""

import os
import re
import shutil
import socket
import sqlite3
import sys
from contextlib import suppress
from functools import cache
from importlib.util import find_spec
from pathlib import Path

from meshnode.util import file_locks

# The modules that only the `dev` extra installs.
DEV_MODULES = (
    "PyInstaller",
    "PySide6",
    "aiosqlite",
    "alembic",
    "apsw",
    "axe_playwright_python",
    "build",
    "django",
    "greenlet",
    "iroh",
    "mkdocs",
    "mypy",
    "openapi_spec_validator",
    "peewee",
    "playwright",
    "sqlalchemy",
    "sqlcipher3",
    "sqlite_vec",
    "sqlmodel",
    "tortoise",
    "websockets",
)
DEV_IMPORT = re.compile(rf"^(?:from|import) ({'|'.join(DEV_MODULES)})\b", re.MULTILINE)


def can_bind(address: str) -> bool:
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True


def own_cgroup() -> Path | None:
    """Return the folder of this process's cgroup in the unified hierarchy, if the process may add one below it."""
    with suppress(OSError, StopIteration):
        mounts = map(str.split, Path("/proc/self/mounts").read_text().splitlines())
        root = next(folder for _, folder, kind, *_ in mounts if kind == "cgroup2")
        folder = Path(root + Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip())
        return folder if os.access(folder, os.W_OK) else None
    return None


FACILITIES = {
    "root": lambda: os.name == "posix" and os.geteuid() == 0,
    "posix": lambda: os.name == "posix",
    "linux": lambda: sys.platform == "linux",
    "/proc": lambda: os.path.exists("/proc/self/fd"),
    "cgroups": lambda: own_cgroup() is not None,
    "OFD locks": lambda: file_locks.HAS_OFD_LOCKS,
    "SQLite extensions": lambda: hasattr(sqlite3.Connection, "load_extension"),
    "127.0.0.2": lambda: can_bind("127.0.0.2"),  # macOS has only one loopback address
}


@cache
def is_available(name: str) -> bool:
    """Return whether this machine has a facility, a module of the `dev` extra, or else a program on PATH."""
    if name in FACILITIES:
        return FACILITIES[name]()
    return (find_spec(name) if name in DEV_MODULES else shutil.which(name)) is not None


@cache
def dev_imports(test_file: Path) -> list[str]:
    """Return the modules of the `dev` extra that a file imports at its top level. All its tests need them."""
    return sorted(set(DEV_IMPORT.findall(test_file.read_text(encoding="utf-8"))))


def missing(names: list[str]) -> str:
    """Return the reason to skip a test with these requirements, or an empty string."""
    absent = [name for name in names if not is_available(name)]
    return f"needs {', '.join(absent)}" if absent else ""
