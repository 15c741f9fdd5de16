"""The benchmark of `node.database` completes on a tiny workload."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow


def test_every_part_reports_a_figure():
    command = [sys.executable, str(Path(__file__).with_name("own_database.py")), "--rows", "160"]
    output = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    parts = [json.loads(line) for line in output.splitlines()]
    assert len(parts) == 7
    assert min(figure for part in parts for key, figure in part.items() if key != "name") > 0
