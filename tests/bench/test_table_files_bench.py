"""The benchmark of import, export, `check` and startup completes on a tiny workload."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow


def test_every_scenario_reports_figures():
    command = [sys.executable, Path(__file__).with_name("table_files.py"), "--rows", "20", "--rounds", "1"]
    output = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    results = [json.loads(line) for line in output.splitlines()]
    assert [each["scenario"] for each in results] == ["import", "export", "check", "startup"]
    assert all(each["cpu_s"] > 0 and each["peak_mb"] > 0 for each in results)
