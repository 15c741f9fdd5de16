"""The benchmark of `node.database` completes on a tiny workload."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.full


def test_every_part_reports_a_figure():
    command = [sys.executable, str(Path(__file__).with_name("own_database.py")), "--rows", "160"]
    output = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    figures = [each.get("ratio") or each["peak_mb"] for each in map(json.loads, output.splitlines())]
    assert len(figures) == 6
    assert min(figures) > 0
