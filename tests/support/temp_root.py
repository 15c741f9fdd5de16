"""A pytest plugin that gives `tmp_path` a short path, and keeps it and other temporary files in memory if possible.

pytest's default path contains the user name and a run number. If it is too long for a Unix socket, nodes fall back to
a TCP port, and tests that open the control socket or run a node in another network namespace fail.
"""

import os
import shutil
import sys
import tempfile

import pytest

MEMORY = "/dev/shm"
MIN_FREE_BYTES = 4 << 30
BASE = pytest.StashKey[str]()


def memory_is_usable() -> bool:
    """Containers often have a small or noexec /dev/shm, and some tests run scripts from `tmp_path`."""
    if sys.platform != "linux" or not os.access(MEMORY, os.W_OK):
        return False
    return not os.statvfs(MEMORY).f_flag & os.ST_NOEXEC and shutil.disk_usage(MEMORY).free >= MIN_FREE_BYTES


@pytest.hookimpl(tryfirst=True)  # before pytest reads the option
def pytest_configure(config: pytest.Config) -> None:
    folder = "/tmp"
    if memory_is_usable():
        folder = tempfile.tempdir = MEMORY  # `LocalMesh` has its homes there, and would sync every commit to the disk
    if config.option.basetemp is None and os.name == "posix":
        base = tempfile.mkdtemp(prefix="mn", dir=folder)
        config.option.basetemp = config.stash[BASE] = base


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    """Delete the temporary files, unless they may help to explain a failure."""
    if BASE in session.config.stash and not session.testsfailed:
        shutil.rmtree(session.config.stash[BASE], ignore_errors=True)
