"""The benchmark of conflicts, history and status completes on a tiny workload."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.needs("posix")]


def test_every_operation_reports_figures():
    command = [sys.executable, Path(__file__).with_name("reviewing.py"), "--scale", "0.1", "--rounds", "1"]
    output = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    measured = [line.rsplit(maxsplit=3)[:2] for line in output.splitlines()]
    operations = [operation for operation, interface in measured if interface == "command"]
    assert operations == ["list conflicts", "decide conflicts", "history", "status", "edit and wait"]
