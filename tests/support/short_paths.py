"""A pytest plugin that keeps temporary paths short enough for a node's Unix control socket.

pytest's default path contains the user name and a run number. If it is too long, nodes fall back to a TCP port, and
tests that open the socket or run a node in another network namespace fail.
"""

from __future__ import annotations

import os
import shutil
import tempfile

import pytest

MAX_ROOT_LENGTH = 16  # leaves room for the worker's folder, the test's folder and a home
BASE = pytest.StashKey[str]()


@pytest.hookimpl(tryfirst=True)  # before pytest reads the option
def pytest_configure(config: pytest.Config) -> None:
    if config.option.basetemp is None and os.name == "posix":
        root = tempfile.gettempdir()
        base = tempfile.mkdtemp(prefix="mn", dir=root if len(root) <= MAX_ROOT_LENGTH else "/tmp")
        config.option.basetemp = config.stash[BASE] = base


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    """Delete the temporary files, unless they may help to explain a failure."""
    if BASE in session.config.stash and not session.testsfailed:
        shutil.rmtree(session.config.stash[BASE], ignore_errors=True)
